"""The judge of ``./test.sh chaos --only twin``."""

import pytest

from integration.chaos.twin.rule import Allowance, Outcome, outcome_of, violations


def test_each_series_of_lost_rows_has_its_own_span():
    acknowledged = {1: 0.0, 2: 50.0, 3: 54.0, 4: 80.0, 5: 81.0, 6: 83.0, 7: 90.0}
    assert outcome_of(acknowledged, {1, 4, 7, 8}, since=53.0) == Outcome(26.0, 4, 4.0)


@pytest.mark.parametrize(
    ("protected", "allowed", "count"),
    [
        (Outcome(12), Allowance(), 0),
        (Outcome(14), Allowance(), 1),
        (Outcome(0, 1), Allowance(), 1),
        (Outcome(30, 9, 10), Allowance(down_seconds=40, lost_seconds=10), 0),
        (Outcome(41, 9, 11), Allowance(down_seconds=40, lost_seconds=10), 2),
    ],
)
def test_downtime_and_loss_are_limited(protected, allowed, count):
    assert len(list(violations(protected, Outcome(10), allowed))) == count
