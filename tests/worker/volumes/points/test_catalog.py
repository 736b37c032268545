"""The retention rules of restore points."""

from dataclasses import replace
from itertools import pairwise

import pytest

from common.model.rewind import POINTS_MAX, PointTerms, RestorePoint
from worker.volumes.points.catalog import (
    Catalog,
    Entry,
    advanced,
    condensed,
    merge_runs,
    retained,
    without_inner,
)

HOUR, DAY = 3600, 86400
TERMS = PointTerms(keep_seconds=1000 * DAY)


def synced(catalog, at, terms=TERMS, **digests):
    point = RestorePoint(id=str(at), began_at=at, read_at=at + 1)
    entry = Entry(point=point, digests=digests or {"db": at})
    entries = retained(advanced(catalog.entries, entry, at - 2, terms.pinned), terms, at + 1)
    catalog = Catalog(entries=entries)
    for run in merge_runs(entries):
        catalog = without_inner(run, catalog)
    return catalog


def times(catalog):
    return [point.began_at for point in catalog.points(())]


@pytest.mark.parametrize("interval", [5, 10, 45, 70])
def test_busy_data_has_a_point_a_minute_and_at_most_two_reports(interval):
    catalog, reports = Catalog(), set()
    for at in range(0, 2 * HOUR, interval):
        reports.add((catalog := synced(catalog, at)).points(()))
    recent = [at for at in times(catalog) if at >= HOUR]
    assert all(45 <= later - at <= 70 for at, later in pairwise(recent))
    assert len(reports) <= 2 * 120
    assert len(catalog.entries) < 125


def test_older_points_are_hourly_and_then_daily_unless_they_are_pinned():
    catalog, terms = Catalog(), replace(TERMS, pinned=("1200",))
    for at in range(0, 4 * DAY + 1, 1200):
        catalog = synced(catalog, at, terms)
    daily, hourly = range(DAY, 3 * DAY, DAY), range(3 * DAY, 4 * DAY, HOUR)
    assert times(catalog)[:-3] == [0, 1200, *(at - 1200 for at in (*daily, *hourly))]


def test_the_number_of_points_is_limited():
    catalog, terms = Catalog(), replace(TERMS, pinned=("0",))
    for day in range(200):
        catalog = synced(catalog, day * DAY, terms)
    assert (len(times(catalog)), times(catalog)[0]) == (POINTS_MAX, 0)


def test_unchanged_data_has_one_point_that_does_not_expire():
    terms = PointTerms(keep_seconds=HOUR)
    catalog = synced(synced(Catalog(), 0), 10, db="same")
    assert times(catalog) == [0]
    catalog = synced(catalog, 70, terms, db="same")
    assert [point.unchanged_until for point in catalog.points(())] == [8, None]
    assert synced(catalog, HOUR, terms, db="same") == catalog
    assert times(synced(catalog, DAY, terms, db="same")) == [10]


def test_pinned_syncs_are_points_without_a_change():
    catalog, terms = Catalog(), replace(TERMS, pinned=("5", "10"))
    for at in (0, 5, 10, 10, 15):
        catalog = synced(catalog, at, terms, db="same")
    assert times(catalog) == [0, 5, 10]
    assert {point.unchanged_until for point in synced(catalog, 20, terms).points(())} == {18}


def test_a_point_lacks_a_volume_that_has_joined_or_returned_later():
    catalog = synced(synced(Catalog(), 0, db=1, wal=1), 10, db=1)
    (point,) = synced(catalog, 20, db=1, wal=1, new=1).points(("db", "wal", "new"))
    assert point.lacks == ("new", "wal")


@pytest.mark.parametrize(
    ("sizes", "pinned", "left"),
    [
        ((1, 900, 1000), (), [0, 1, 3]),
        ((1, 900, 1000), ("2",), [0, 1, 2, 3]),
        ((1, 1, 1000), (), [0, 1, 2, 3]),
        ((1000, 100, 1), (), [0, 1, 2, 3]),
        ((0, 0, 0), (), [0, 1, 2, 3]),
    ],
)
def test_only_a_point_from_the_middle_of_a_large_change_is_given_up(sizes, pinned, left):
    points = (RestorePoint(id=str(at), began_at=at, read_at=at) for at in range(4))
    entries = [Entry(point=point, digests={"db": point.id}, is_listed=True) for point in points]
    assert times(Catalog(entries=condensed(entries, sizes, pinned))) == left


def test_a_change_of_the_services_gets_a_point_at_once():
    catalog = synced(synced(Catalog(), 100), 110)
    for at in (120, 130, 140):
        catalog = synced(catalog, at, replace(TERMS, since=115))
    assert times(catalog) == [100, 120]
