from manager.dispatcher.drain_rounds import (
    DRAIN_SECONDS_MAX,
    UNKNOWN_NODE_SECONDS_MAX,
    DrainRounds,
)


def test_tasks_are_draining_until_the_last_node_that_used_them_knows() -> None:
    withdrawals = DrainRounds()
    withdrawals.begin(["t1", "t2"], ["a", "b"], now=0.0)
    assert withdrawals.acknowledge("a", 1) == []
    assert withdrawals.is_draining("t1")
    assert withdrawals.acknowledge("b", 1) == ["t1", "t2"]
    assert not withdrawals.is_draining("t1")
    assert withdrawals.next_at() is None


def test_who_knows_of_one_round_may_not_know_of_the_next() -> None:
    withdrawals = DrainRounds()
    withdrawals.begin(["t1"], ["a"], now=0.0)
    withdrawals.begin(["t2"], ["a"], now=0.0)
    withdrawals.begin(["t3"], ["a"], now=0.0)
    assert withdrawals.acknowledge("a", 2) == ["t1", "t2"]
    assert withdrawals.acknowledge("a", 2) == []
    assert withdrawals.acknowledge("a", withdrawals.last_round) == ["t3"]


def test_nobody_to_wait_for_delays_nothing() -> None:
    withdrawals = DrainRounds()
    withdrawals.begin(["t1"], [], now=0.0)
    assert not withdrawals.is_draining("t1")
    assert withdrawals.next_at() is None


def test_who_is_gone_is_not_waited_for() -> None:
    withdrawals = DrainRounds()
    withdrawals.begin(["t1"], ["a", "b"], now=0.0)
    withdrawals.begin(["t2"], ["a"], now=0.0)
    assert withdrawals.acknowledge("a") == ["t2"]
    assert withdrawals.acknowledge("b") == ["t1"]
    assert withdrawals.acknowledge("b") == []


def test_nobody_is_waited_for_longer_than_the_bound() -> None:
    withdrawals = DrainRounds()
    withdrawals.begin(["t1"], ["a"], now=0.0)
    withdrawals.begin(["t2"], ["a"], now=0.5)
    assert withdrawals.next_at() == DRAIN_SECONDS_MAX
    assert withdrawals.overdue(DRAIN_SECONDS_MAX - 0.1, lambda _: False) == []
    assert withdrawals.overdue(DRAIN_SECONDS_MAX, lambda _: False) == ["t1"]
    assert withdrawals.acknowledge("a", 1) == []
    assert withdrawals.is_draining("t2")


def test_a_task_that_served_again_waits_for_those_who_were_told_so() -> None:
    withdrawals = DrainRounds()
    withdrawals.begin(["t1", "t2"], ["a", "b"], now=0.0)
    withdrawals.begin(["t1"], ["a"], now=1.0)
    assert withdrawals.acknowledge("a", 1) == []
    assert withdrawals.acknowledge("b", 1) == ["t2"]
    assert withdrawals.acknowledge("a", 2) == ["t1"]


def test_a_task_that_has_ended_is_forgotten() -> None:
    withdrawals = DrainRounds()
    withdrawals.begin(["t1", "t2"], ["a"], now=0.0)
    withdrawals.forget("t1")
    withdrawals.forget("unknown")
    assert not withdrawals.is_draining("t1")
    assert withdrawals.acknowledge("a") == ["t2"]
    withdrawals.begin(["t3"], ["a"], now=0.0)
    withdrawals.forget("t3")
    assert withdrawals.acknowledge("a") == []


def test_in_a_new_reign_tasks_wait_for_nodes_that_were_not_met_yet() -> None:
    withdrawals = DrainRounds()
    withdrawals.expect(["a", "b", "c"], now=0.0)
    withdrawals.begin(["t1"], [], now=0.0)
    assert withdrawals.node_in_sync("a") == []
    withdrawals.begin(["t2"], ["a"], now=0.0)
    assert withdrawals.acknowledge("b") == []
    assert withdrawals.node_in_sync("c") == ["t1"]
    assert withdrawals.node_in_sync("c") == []
    assert withdrawals.acknowledge("a", 2) == ["t2"]
    withdrawals.begin(["t3"], [], now=0.0)
    assert not withdrawals.is_draining("t3")


def test_nor_do_they_wait_for_those_for_longer() -> None:
    withdrawals = DrainRounds()
    withdrawals.expect(["a"], now=0.0)
    withdrawals.begin(["t1"], [], now=0.0)
    assert withdrawals.overdue(DRAIN_SECONDS_MAX, lambda _: False) == ["t1"]
    assert withdrawals.node_in_sync("a") == []


def test_who_never_says_what_it_uses_holds_up_the_first_minute_alone() -> None:
    withdrawals = DrainRounds()
    withdrawals.expect(["a"], now=0.0)
    withdrawals.begin(["t1"], [], now=UNKNOWN_NODE_SECONDS_MAX - 1)
    assert withdrawals.is_draining("t1")
    withdrawals.begin(["t2"], [], now=UNKNOWN_NODE_SECONDS_MAX)
    assert not withdrawals.is_draining("t2")
    withdrawals.begin(["t3"], ["b"], now=UNKNOWN_NODE_SECONDS_MAX)
    assert withdrawals.acknowledge("b", withdrawals.last_round) == ["t3"]


def test_tasks_with_routes_wait_a_minute_for_a_router_however_often_it_leaves() -> None:
    rounds = DrainRounds()
    rounds.await_return("router", now=0.0)
    rounds.begin(["routed"], [], now=0.0, has_routes=True)
    rounds.begin(["other"], [], now=0.0)
    assert rounds.overdue(DRAIN_SECONDS_MAX, "router".__eq__) == ["other"]
    rounds.await_return("router", now=50.0)
    assert rounds.overdue(UNKNOWN_NODE_SECONDS_MAX - 1, "router".__eq__) == []
    assert rounds.overdue(UNKNOWN_NODE_SECONDS_MAX, "router".__eq__) == ["routed"]


def test_tasks_with_routes_wait_no_longer_for_other_nodes_or_a_connected_router() -> None:
    rounds = DrainRounds()
    rounds.expect(["worker"], now=0.0)
    rounds.begin(["routed"], ["router"], now=0.0, has_routes=True)
    assert rounds.overdue(DRAIN_SECONDS_MAX, "router".__eq__) == ["routed"]


def test_a_router_without_a_session_is_waited_for_until_it_returns_or_is_down() -> None:
    rounds = DrainRounds()
    rounds.begin(["t1"], ["a", "router"], now=0.0)
    rounds.await_return("router", now=0.1)
    rounds.begin(["t2"], ["a"], now=0.2)
    assert rounds.acknowledge("a", 2) == []
    assert rounds.node_in_sync("router") == ["t1", "t2"]

    rounds.await_return("router", now=1.0)
    rounds.begin(["t3"], [], now=1.0)
    assert rounds.acknowledge("router") == ["t3"]
