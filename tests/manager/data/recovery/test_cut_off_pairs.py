"""A source and its standby that are both down may still serve, so no other copy starts without the user."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from common.errors import ConflictError
from common.model.node import NodeState
from manager.data.moves.requests import use
from manager.data.recovery.giving_up import give_up
from manager.status.progress.kind import Query
from manager.status.progress.recoveries import recovery_status
from manager.store.changes import Update
from manager.volumes.histories import history_id
from tests.manager.data.recovery.test_failback import recovery
from tests.manager.data.recovery.test_node_recovery import OLD
from tests.support.protected import SHOP, protect
from tests.support.standby_site import site

MAY_SERVE = "node w1 may still run service db and accept writes"


@asynccontextmanager
async def without(*hosts):
    async with site(SHOP, others=("w2", "w3")) as swarm:
        await protect(swarm.world)
        await swarm.back_up()
        await swarm.advance(15)
        for host in hosts:
            await swarm.lose(host)
        yield swarm


async def use_empty_volumes(swarm):
    for name in ("data", "wal"):
        node, now = swarm.state.find_node("w3"), swarm.made.clock.now()
        changes, warnings = use(swarm.state, name, node, now, may_be_empty=True)
        await swarm.world.store.propose(changes)
    return " ".join(warnings)


async def test_starting_the_plan_confirms_that_the_source_is_off():
    async with without("w1", "w2") as swarm:
        [warning] = [text for text in swarm.plan().warnings if MAY_SERVE in text]
        assert "you confirm that w1 is off" in warning
        assert await swarm.recover() == ""
        assert swarm.rows() == {"1@w3": OLD}


async def test_a_recovery_that_was_planned_without_that_fails_and_can_be_repeated():
    async with without("w1") as swarm:
        [backup] = swarm.state.backups.values()
        shown = swarm.plan(backup=backup, to="w3")
        assert MAY_SERVE not in " ".join(shown.warnings)
        await swarm.start(backup=backup, to="w3")
        await swarm.lose("w2")
        error = await swarm.finish()
        assert MAY_SERVE in error
        assert "make sure that w1 is off" in error
        assert swarm.rows() == {}
        assert swarm.plan(backup=backup, to="w3").digest != shown.digest
        assert await swarm.recover() == ""


async def test_a_further_sync_keeps_the_plan_and_dates_the_recovered_data():
    async with without("w1") as swarm:
        shown = swarm.plan()

        async def sync():
            [standby] = swarm.state.standbys.values()
            later = replace(standby, data_at=standby.data_at + 0.25)
            await swarm.world.store.propose([Update(object=later)])
            return later.data_at

        await sync()
        assert swarm.plan().digest == shown.digest
        await swarm.start()
        data_at = await sync()
        status = recovery_status(swarm.state, Query(recovery(swarm).id, 0.0), data_at)
        assert "until its standby has stopped renewing its lease" in str(status.rows[0])
        assert await swarm.finish() == ""
        assert recovery(swarm).groups[0].volumes[0].data_at == data_at


async def test_volume_use_waits_for_the_revocation():
    async with without("w1", "w2") as swarm:
        assert "`swarmctl node rm --force w1`" in await use_empty_volumes(swarm)
        await swarm.advance(60)
        assert swarm.rows() == {}
        [standby] = swarm.state.standbys_by_source.of(swarm.ids["w1"])
        assert standby.pair.terms.is_revoked
        old = history_id(swarm.state.volumes.copy("data", swarm.ids["w1"]))
        with pytest.raises(ConflictError, match="node w1 may still write to volume data"):
            give_up(swarm.state, "data", old)
        await swarm.set_state("w2", NodeState.READY)
        await swarm.advance(45)
        assert swarm.rows() == {"1@w3": []}


async def test_volume_use_keeps_the_standby_until_the_old_task_has_ended():
    async with without("w1") as swarm:
        assert MAY_SERVE not in await use_empty_volumes(swarm)
        await swarm.advance(45)
        assert swarm.rows() == {"1@w3": []}
        assert swarm.kept("w2") == OLD
