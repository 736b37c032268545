"""A node remembers the history note of a volume for as long as it has the volume."""

from dataclasses import replace

import pytest

from common.model.history import REPLACED_MAX, History, HistoryNote, merge_history_note
from tests.support.volume_nodes import volume_nodes
from tests.worker.agent.test_volume_sync import CLAIMED, STALE
from tests.worker.volumes.test_install import install
from worker.volumes.inventory import Inventory


def history_note(name, began_at=0.0, created_at=1.0, **replaced):
    history = History(id=name, began_at=began_at)
    return HistoryNote(created_at=created_at, history=history, replaced=replaced)


FULL = {f"k{number}": number + 10 for number in range(REPLACED_MAX)}


@pytest.mark.parametrize(
    ("remembered", "assigned", "merged"),
    [
        (None, history_note("b", created_at=2.0), None),
        (history_note("a", 9, created_at=2.0, x=1), history_note("b"), history_note("b")),
        (history_note("a"), history_note("b"), history_note("b")),
        (
            history_note("a", 2, x=1, y=4),
            history_note("b", 1, x=3, y=2),
            history_note("a", 2, x=3, y=4),
        ),
        (history_note("a", **FULL), history_note("a", k0=1, x=2), history_note("a", **FULL)),
    ],
)
def test_the_merge_keeps_the_latest(remembered, assigned, merged):
    assert merge_history_note(remembered, assigned, 1.0, is_stale=False) == merged


async def reported(node):
    return (await Inventory(node.volumes).take(recheck=True)).volumes[0].history_note


async def assign_history_note(node):
    known = history_note("a", created_at=(await node.volumes.create("db")).created_at, x=5.0)
    node.assign(replace(CLAIMED, restated_at=20.0, history_note=known))
    return known


async def test_it_outlasts_assignments_and_the_membership_but_not_the_volume(tmp_path):
    async with volume_nodes(tmp_path) as (a, *_):
        known = await assign_history_note(a)
        a.assign(CLAIMED)
        a.assign()
        await a.volumes.membership.leave(is_removed=True)
        await a.restart()
        assert await reported(a) == known

        await install(a.volumes, a.volumes.get("db"))  # a move back keeps the creation time
        assert await reported(a) is None
        await assign_history_note(a)
        await a.volumes.remove("db")
        assert a.volumes.assigned.history_note("db", known.created_at) is None


@pytest.mark.parametrize(
    ("assigned", "replaced"),
    [
        (replace(STALE, restated_at=30.0), {}),
        (replace(STALE, restated_at=10.0), {"x": 5.0}),
        (replace(CLAIMED, is_outdated=True), {"x": 5.0}),
    ],
)
async def test_only_a_later_stale_record_clears_what_it_replaced(tmp_path, assigned, replaced):
    async with volume_nodes(tmp_path) as (a, *_):
        known = await assign_history_note(a)
        a.assign(assigned)
        assert await reported(a) == replace(known, replaced=replaced)
