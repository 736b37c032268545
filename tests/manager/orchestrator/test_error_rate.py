"""When responses fail a release, pass it, or are too few."""

import random

import pytest

from manager.autoscaling.view import Interval, Responses
from manager.orchestrator.error_rate import compare, start_of_recovery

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
    "an error after an outage has ended": ([at((200, 200)), at((20, 0)), at((20, 1)), at(new=(900, 600))], "fails"),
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


RECOVERIES = {
    "no periods": ([], 0),
    "no errors": ([(100, 0), (100, 0)], 0),
    "an outage that lasts": ([(100, 0), (100, 100), (100, 100)], 0),
    "an outage that has ended": ([(100, 0), (100, 100), (10, 0), (10, 0)], 2),
    "six answers are a lull": ([(200, 200), (6, 0)], 0),
    "eight are a recovery": ([(200, 200), (8, 0)], 1),
    "the usual errors after an outage": ([(100, 100), (50, 2), (50, 3)], 2),
    "a period without requests": ([(100, 100), (0, 0)], 0),
    "a rising rate": ([(100, 1), (100, 90)], 0),
    "an outage before the last baseline": ([(100, 100), (200, 0), (200, 0)], 0),
}


@pytest.mark.parametrize(("periods", "expected"), RECOVERIES.values(), ids=RECOVERIES)
def test_start_of_recovery(periods, expected):
    assert start_of_recovery([Responses(*period) for period in periods]) == expected


@pytest.mark.parametrize("rate", [0.01, 0.1, 0.5, 0.9])
def test_a_steady_rate_rarely_looks_like_a_recovery(rate):
    rng = random.Random(1)

    def draw():
        total = rng.randrange(1, 20)
        return Responses(total, sum(rng.random() < rate for _ in range(total)))

    assert sum(start_of_recovery([draw() for _ in range(60)]) > 0 for _ in range(300)) <= 3
