"""A node remembers the lineage of a volume for as long as it has the volume."""

from dataclasses import replace

import pytest

from common.model.history import REPLACED_MAX, History, Lineage, merge_lineage
from tests.support.volume_nodes import volume_nodes
from tests.worker.agent.test_volume_sync import CLAIMED, STALE
from tests.worker.volumes.test_install import install
from worker.volumes.inventory import Inventory


def lineage(name, began_at=0.0, created_at=1.0, **replaced):
    history = History(id=name, began_at=began_at)
    return Lineage(created_at=created_at, history=history, replaced=replaced)


FULL = {f"k{number}": number + 10 for number in range(REPLACED_MAX)}


@pytest.mark.parametrize(
    ("remembered", "assigned", "merged"),
    [
        (None, lineage("b", created_at=2.0), None),
        (lineage("a", 9, created_at=2.0, x=1), lineage("b"), lineage("b")),
        (lineage("a"), lineage("b"), lineage("b")),
        (lineage("a", 2, x=1, y=4), lineage("b", 1, x=3, y=2), lineage("a", 2, x=3, y=4)),
        (lineage("a", **FULL), lineage("a", k0=1, x=2), lineage("a", **FULL)),
    ],
)
def test_the_merge_keeps_the_latest(remembered, assigned, merged):
    assert merge_lineage(remembered, assigned, 1.0, is_stale=False) == merged


async def reported(node):
    return (await Inventory(node.volumes).take(recheck=True)).volumes[0].lineage


async def assign_lineage(node):
    known = lineage("a", created_at=(await node.volumes.create("db")).created_at, x=5.0)
    node.assign(replace(CLAIMED, restated_at=20.0, lineage=known))
    return known


async def test_it_outlasts_assignments_and_the_membership_but_not_the_volume(tmp_path):
    async with volume_nodes(tmp_path) as (a, *_):
        known = await assign_lineage(a)
        a.assign(CLAIMED)
        a.assign()
        await a.volumes.membership.leave(is_removed=True)
        await a.restart()
        assert await reported(a) == known

        await install(a.volumes, a.volumes.get("db"))  # a move back keeps the creation time
        assert await reported(a) is None
        await assign_lineage(a)
        await a.volumes.remove("db")
        assert a.volumes.assigned.lineage("db", known.created_at) is None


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
        known = await assign_lineage(a)
        a.assign(assigned)
        assert await reported(a) == replace(known, replaced=replaced)
