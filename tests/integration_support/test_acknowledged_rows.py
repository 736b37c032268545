"""The judge of ``chaos --only standby`` accepts a reported loss, and nothing else."""

import pytest

from integration.support.acknowledged_rows import Failover, Row, Session, check_sessions


def session(node, opened_at, found, inserted=()):
    """Row N is inserted at time N."""
    rows = [Row(id=one, sent_at=one, acknowledged_at=one + 0.1) for one in inserted]
    return Session(node=node, opened_at=opened_at, found=frozenset(found), inserted=rows)


def failover(target="w2", loss_seconds=5):
    return Failover(target=target, data_at=2.5, loss_seconds=loss_seconds)


FIRST = session("w1", 0, (), (1, 2, 3, 4))
VIOLATIONS = {
    "a gap": ([session("w2", 9, (1, 2, 4))], [failover()], "has later ones"),
    "an old row is lost": ([session("w2", 9, (1,))], [failover()], "is older than"),
    "the loss is understated": ([session("w2", 9, (1, 2))], [failover(loss_seconds=1)], "is newer"),
    "two writers": ([session("w2", 3.5, (1, 2))], [failover()], "after w2 had started"),
    "a restart loses a row": ([session("w1", 9, (1, 2, 3))], [], "no failover to w1"),
    "a move without a report": ([session("w2", 9, (1, 2, 3, 4))], [], "no failover to w2"),
    "the old copy runs again": (
        [session("w2", 9, (1, 2)), session("w1", 10, (1, 2, 3, 4))],
        [failover(), failover("w1")],
        "a history that has ended",
    ),
}


def test_a_failover_may_lose_the_rows_after_its_time():
    later = [session("w2", 9, (1, 2, 3), (10,)), session("w2", 12, (1, 2, 3, 10, 11))]
    assert check_sessions([FIRST, *later], [failover()]) == [1]


@pytest.mark.parametrize(("later", "failovers", "message"), VIOLATIONS.values(), ids=VIOLATIONS)
def test_violations_are_found(later, failovers, message):
    with pytest.raises(AssertionError, match=message):
        check_sessions([FIRST, *later], failovers)
