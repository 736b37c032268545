"""When responses fail a release, pass it, or are too few."""

import random

import pytest

from manager.autoscaling.view import Interval, Responses
from manager.orchestrator.error_rate import compare

LIMIT = 0.02


def at(old=(0, 0), new=(0, 0)):
    return Interval(Responses(*old), Responses(*new))


CASES = {
    "no responses": ([at((900, 0))], "open"),
    "one error in three": ([at((900, 0), (3, 1))], "open"),
    "ten errors in ten": ([at((900, 0), (10, 10))], "fails"),
    "a fifth fails": ([at((900, 9), (100, 20))], "fails"),
    "above the limit, but within chance": ([at((900, 9), (200, 9))], "open"),
    "within the limit": ([at((90_000, 900), (10_000, 290))], "passes"),
    "the baseline outlasts the old tasks": ([at((900, 270)), at(new=(900, 270))], "passes"),
    "and convicts new ones": ([at((900, 9)), at(new=(900, 270))], "fails"),
    "without a baseline the limit is absolute": ([at(new=(100, 20))], "fails"),
    "a tiny baseline proves little": ([at((3, 0), (900, 270))], "open"),
    "an outage when most tasks are new": ([at((900, 0), (100, 0)), at((100, 50), (900, 450))], "passes"),
    "an outage in the old tasks' last moment": ([at((9000, 0)), at((20, 20)), at(new=(900, 900))], "passes"),
    "an outage that has ended": ([at((200, 200)), at((20, 0)), at(new=(900, 600))], "fails"),
    "a short lull in an outage": ([at((200, 100)), at((3, 0)), at(new=(900, 450))], "passes"),
}  # fmt: skip


@pytest.mark.parametrize(("intervals", "expected"), CASES.values(), ids=CASES)
def test_result(intervals, expected):
    found = compare(intervals)
    assert (found.fails(LIMIT), found.passes(LIMIT)) == (expected == "fails", expected == "passes")


@pytest.mark.parametrize("rate", [0.01, 0.1, 0.5])
def test_repeated_looks_at_equal_rates_rarely_raise_an_alarm(rate):
    rng = random.Random(1)

    def draw(most):
        total = rng.randrange(most)
        return total, sum(rng.random() < rate for _ in range(total))

    alarms = 0
    for _ in range(100):
        intervals = [at(draw(60), draw(10)) for _ in range(60)]
        alarms += any(compare(intervals[:end]).fails(LIMIT) for end in range(60))
    assert alarms <= 1
