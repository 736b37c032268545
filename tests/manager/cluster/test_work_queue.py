from manager.cluster.work_queue import WorkQueue


def test_keys_come_in_the_order_in_which_they_became_dirty_and_once() -> None:
    agenda: WorkQueue[str] = WorkQueue()
    agenda.mark(["b", "a", "b"])
    assert [agenda.pop(), agenda.pop()] == ["b", "a"]
    assert not agenda.has_dirty


def test_a_reminder_makes_its_key_dirty_when_it_is_due() -> None:
    agenda: WorkQueue[str] = WorkQueue()
    agenda.schedule("a", 10.0)
    agenda.mark_due(9.9)
    assert not agenda.has_dirty
    agenda.mark_due(10.0)
    assert agenda.pop() == "a"
    assert agenda.next_at is None


def test_the_last_reminder_of_a_key_counts() -> None:
    agenda: WorkQueue[str] = WorkQueue()
    agenda.schedule("a", 10.0)
    agenda.schedule("a", 20.0)
    agenda.schedule("b", 30.0)
    agenda.schedule("b", None)
    agenda.mark_due(15.0)
    assert not agenda.has_dirty
    assert agenda.next_at == 20.0


def test_a_reminder_put_off_and_back_rings_once() -> None:
    agenda: WorkQueue[str] = WorkQueue()
    for at in (10.0, 20.0, 10.0):
        agenda.schedule("a", at)
    agenda.mark_due(30.0)
    assert agenda.pop() == "a"
    assert not agenda.has_dirty
    assert agenda.next_at is None
