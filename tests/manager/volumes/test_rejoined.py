"""Which copies of a host that joins again are stale, although the managers have no record of them."""

from dataclasses import replace

import pytest

from common.model.history import History, Origin
from tests.manager.volumes.test_hostile_reports import claiming, report
from tests.support.volume_builders import DB, TRACKING, copy, mounting, new_node, tracking

OLD = History(id="a" * 12, origin=Origin.EMPTY, began_at=10.0)
LATER = History(id="b" * 12, origin=Origin.EMPTY, began_at=50.0)
RECOVERED = replace(LATER, origin=Origin.RESTORE, parent_id=OLD.id, branched_at=20.0)
SPLIT = replace(RECOVERED, origin=Origin.COPY, branched_at=LATER.began_at)
JOINED = replace(new_node("n1"), created_at=100.0)
ONE, SEVERAL = mounting("data"), mounting("data", replicas=2)

CASES = {
    "recovered": ([ONE, copy("n2", DB, history=RECOVERED)], True),
    "recovered, and its service was removed": ([copy("n2", DB, history=RECOVERED)], True),
    "one of several replicas was recovered": ([SEVERAL, copy("n2", DB, history=RECOVERED)], True),
    "the service has started empty": ([ONE, copy("n2", DB, history=LATER)], True),
    "another replica has its own copy": ([SEVERAL, copy("n2", DB, history=LATER)], False),
    "a move has left it to others": ([SEVERAL, copy("n2", DB, history=SPLIT)], False),
    "it is the only copy": ([ONE], False),
    "the other copy is unused": ([ONE, copy("n2", history=RECOVERED)], False),
    "the other copy is older": ([ONE, copy("n2", DB, history=replace(LATER, began_at=5.0))], False),
    "its old record is still current": (
        [ONE, copy("gone", history=OLD), copy("n2", DB, history=RECOVERED)],
        False,
    ),
    "a rollback has lost its record": (
        [ONE, replace(TRACKING, rolled_back_at=200.0), copy("n2", DB, history=LATER)],
        False,
    ),
}


@pytest.mark.parametrize(("objects", "is_stale"), CASES.values(), ids=CASES)
def test_it_is_stale_if_services_have_continued_without_it(objects, is_stale):
    state = tracking(JOINED, *objects)
    report(state, claiming(OLD))
    found = state.copies["data@n1"]
    assert (found.stale and found.history) == (OLD if is_stale else None)


def test_its_node_cannot_give_the_history_a_parent():
    state = tracking(JOINED, ONE, copy("n2", DB, history=RECOVERED))
    report(state, claiming(replace(OLD, parent_id="c" * 12, branched_at=5.0)))
    assert state.copies["data@n1"].history == OLD
