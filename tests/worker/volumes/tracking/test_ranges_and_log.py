"""The pure parts of change tracking, beside sets of numbers."""

import json
import random
from collections import Counter
from itertools import pairwise

import pytest

from worker.kernel.fs.extent_map import remapped
from worker.kernel.fs.ranges import common, merged
from worker.volumes.tracking import write_log
from worker.volumes.tracking.comparison import PAIR_SLICES_MAX, SLICES, UNIT_BYTES, Schedule, Slices
from worker.volumes.tracking.write_log import Excerpt, WriteLog

DAY = 86400


def numbers(ranges):
    return {number for start, end in ranges for number in range(start, end)}


def some_ranges(rng):
    return [(start, start + rng.randrange(8)) for start in rng.sample(range(60), rng.randrange(8))]


def test_unions_and_intersections():
    for rng in map(random.Random, range(500)):
        first, second = some_ranges(rng), some_ranges(rng)
        assert all(left[1] < right[0] for left, right in pairwise(merged(first, 4)))
        assert numbers(merged(first, 4)) == {
            n // 4 * 4 + k for n in numbers(first) for k in range(4)
        }
        assert numbers(common(merged(first), merged(second))) == numbers(first) & numbers(second)


def test_a_range_is_remapped_if_its_place_differs():
    def some_map(rng):
        cuts = sorted(rng.sample(range(12), 6))
        return [(*part, rng.randrange(2)) for part in pairwise(cuts) if rng.random() < 0.8]

    def places(extents):
        return {(at, shift) for start, end, shift in extents for at in range(start, end)}

    for rng in map(random.Random, range(500)):
        old, new = some_map(rng), some_map(rng)
        assert numbers(remapped(old, new)) == {at for at, _ in places(old) ^ places(new)}


def test_a_copy_of_the_log_has_every_write_or_says_that_it_has_not(monkeypatch):
    monkeypatch.setattr(write_log, "BYTES_MAX", 2000)
    answers = Counter()
    for rng in map(random.Random, range(50)):
        log, copy, drains = WriteLog(0), WriteLog(0), [[]]
        for cursor in range(1, 40):
            drains.append(merged(some_ranges(rng)))
            if rng.random() < 0.03:
                log.forget(cursor)
            else:
                log.add(cursor, drains[-1])
            if rng.random() < 0.3:
                copy.extend(Excerpt(*json.loads(json.dumps(log.excerpt(copy.cursor)))))
                after, span = rng.randint(0, cursor), sorted(rng.sample(range(70), 2))
                found = copy.written_after(after, span)
                answers[found is None] += 1
                written = set().union(*map(numbers, drains[after + 1 :]))
                assert found is None or written & numbers([span]) <= numbers(found) <= written
    assert min(answers[True], answers[False]) > 100


@pytest.mark.parametrize("size", [1, UNIT_BYTES, 3000 * UNIT_BYTES + 5])
@pytest.mark.parametrize("interval", [40, 1200, DAY])
def test_a_day_compares_each_byte_once(size, interval):
    schedule, ranges = Schedule(0), []
    for now in range(0, DAY + 1, interval):
        schedule.note_done(due := schedule.due(now, is_pair=interval < DAY))
        ranges += due.ranges(7, size)
    assert (merged(ranges), sum(end - start for start, end in ranges)) == ([(0, size)], size)


def test_after_an_outage_a_pair_compares_little_at_a_time_and_skips_nothing():
    due = Schedule(0).due(9 * DAY, is_pair=True)
    assert due == Slices(8 * SLICES, PAIR_SLICES_MAX)
