"""Who gets the restore points of an ended standby, with all control loops in virtual time."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from common.errors import ForbiddenError
from common.model.node import NodeState
from common.model.protection import Protection
from common.model.rewind import RestorePoint
from common.model.standby import StandbyProgress
from manager.cluster.forwarding.volume_relay import _source_for
from manager.data.rewinds.points import why_unavailable
from manager.data.standbys import idle
from manager.data.standbys.archives import archive_assignments, missing_points
from manager.dispatcher.progress_reports import standby_updates
from manager.status.progress.kind import Query
from manager.status.progress.reboots import reboot_status
from manager.store.changes import Delete
from tests.manager.data.standbys.test_local import protected
from tests.support import fake_standbys
from tests.support.protected import protect

PROTECTION = Protection(points_seconds=300.0)
POINT = RestorePoint(id="p", began_at=1.0, read_at=1.0)


@pytest.fixture(autouse=True)
def _points_without_transfers(monkeypatch):
    def updates(state, node_id, reports, local):
        changed = {
            key: replace(report, points=(POINT,) * report.has_data)
            for key, report in reports.items()
            if key in state.standbys
        }
        return standby_updates(state, node_id, changed, local)

    monkeypatch.setattr(fake_standbys, "standby_updates", updates)


@asynccontextmanager
async def handed_over():
    async with protected(("w2",), PROTECTION) as site:
        [assigned] = archive_assignments(site.state, site.ids["w2"])
        assert (assigned.needs_copy, kinds(site)) == (False, [])
        await site.move("w2")
        assert kinds(site) == ["transferring"]
        yield site, site.state.archives[assigned.id]


def kinds(site):
    return [missing.kind for missing in missing_points(site.state, "shop")]


def reboot(site):
    status = reboot_status(site.state, Query(site.ids["w1"], 0, {"points": "1"}), 0)
    return status.waits_for or status.warnings


async def report(site, host, archive, **fields):
    updates = standby_updates(site.state, site.ids[host], {archive.id: StandbyProgress(**fields)})
    for update in updates:
        await site.world.store.propose([update.change(site.state)])
    await site.advance(5)


async def test_only_the_successor_reads_an_archive_and_confirms_it():
    async with handed_over() as (site, archive):
        await site.join("w3")
        assert _source_for(site.state, site.ids["w1"], archive.id) == site.ids["w2"]
        with pytest.raises(ForbiddenError):
            _source_for(site.state, site.ids["w3"], archive.id)
        await report(site, "w3", archive, error="no")
        await report(site, "w2", archive, ended_id=archive.successor_id)
        assert reboot(site) == ("the transfer of restore points",)
        await report(site, "w1", archive, ended_id=archive.successor_id)
        assert (kinds(site), reboot(site)) == ([], ())


async def test_a_loss_is_reported_until_the_points_would_have_expired():
    async with handed_over() as (site, archive):
        await report(site, "w2", archive, error="the disk\x1b is full")
        assert reboot(site)[0].endswith("were lost: on node w2, the disk is full")
        assert not any(archive_assignments(site.state, site.ids["w2"]))
        await site.advance(300)
        assert kinds(site) == []


async def test_archives_follow_a_failover_and_the_newest_is_transferred_first():
    async with handed_over() as (site, archive):
        await site.join("w3")
        await site.lose("w2")
        await site.advance(90)
        assert kinds(site) == ["transferring", "waiting"]
        await site.set_state("w2", NodeState.READY)
        await site.advance(10)
        [newer] = (item for item in site.state.archives.values() if item.successor_id)
        assert newer.node_id == site.ids["w1"]
        await report(site, "w3", newer, ended_id=newer.successor_id)
        assert site.state.archives[archive.id].successor_id == newer.successor_id


async def test_new_points_are_usable_while_the_earlier_ones_are_on_a_node_that_is_down():
    async with protected(("w2",), PROTECTION) as site:
        await site.join("w3")
        await site.lose("w2")
        await site.advance(90)
        assert (kinds(site), why_unavailable(site.state, "shop")) == (["waiting"], "")
        await site.set_state("w2", NodeState.READY)
        await site.advance(30)
        assert kinds(site) == ["transferring"]


@pytest.mark.parametrize("protection", [None, Protection(points_seconds=0.0)])
async def test_archives_end_when_points_are_turned_off(protection):
    async with handed_over() as (site, _):
        await protect(site.world, protection=protection)
        await site.advance(5)
        assert not site.state.archives


async def test_archives_outlast_the_services_and_are_deleted_with_the_volumes():
    async with handed_over() as (site, _):
        await site.world.store.propose([Delete(table="service", id="db")])
        await site.advance(30)
        assert kinds(site) == ["transferring"]
        await site.world.store.propose(idle.delete(site.state, site.state.copies.values())[0])
        await site.advance(5)
        assert not site.state.archives
