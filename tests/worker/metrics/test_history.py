"""The history keeps two hours of each container in bounded memory."""

import math
import random

import pytest

from common.metrics.series import INTERVALS_MAX
from worker.metrics.history import ENDED_MAX, History, Subject, Track

HOST = (0.0,) * 4


def values(series):
    return [None if math.isnan(value) else value for value in series]


@pytest.mark.parametrize("seed", range(10))
def test_a_window_has_each_sample_at_its_interval(seed):
    rng, track, recorded, interval = random.Random(seed), Track(Subject()), {}, 10**8
    for number in range(rng.randrange(1, 700)):
        interval += rng.choices((1, 3, 10**7), (300, 20, 1))[0]
        recorded[interval] = number
        track.append(interval, (number, 0, 0, -1))
    assert len(track.values) <= 4 * INTERVALS_MAX
    for lag, length in ((0, INTERVALS_MAX), (0, 1), (5, 20), (20, 20), (1000, 7)):
        last = interval + lag
        expected = [recorded.get(at) for at in range(last - length + 1, last + 1)]
        assert values(track.window(last, length)[0]) == expected


def test_an_ended_container_is_kept_for_two_hours():
    history = History()
    history.record(1, HOST, {Subject(id="a"): HOST})
    history.record(INTERVALS_MAX, HOST, {})
    assert list(history.containers) == ["a"]
    history.record(INTERVALS_MAX + 1, HOST, {})
    assert list(history.containers) == []


def test_short_lived_containers_displace_only_ended_ones():
    history = History()
    for interval in range(1, 11):
        jobs = {Subject(id=f"{interval}.{number}"): HOST for number in range(100)}
        history.record(interval, HOST, {Subject(id="db"): HOST, **jobs})
    assert len(history.containers) == 1 + 100 + ENDED_MAX
    assert {"db", "9.0", "8.99"} <= history.containers.keys()
