"""Backups of volumes that are named after their node."""

import pytest

from common.model.backup import BackupOutcome, Consistency
from common.model.service import Global, Replicated
from tests.manager.data.backups.test_runs import STOP, create, running, swarm


@pytest.mark.parametrize(
    ("labels", "mode"),
    [
        ({}, Consistency.FREEZE),
        (STOP, Consistency.STOP),
        ({"swarmd.backup.dump": "x"}, Consistency.DUMP),
    ],
)
async def test_each_node_saves_its_own_in_the_mode_of_the_service(labels, mode) -> None:
    async with swarm() as backups:
        await create(backups, "agent", "own-{{.Node.ID}}", mode=Global(), labels=labels)
        before = set(running(backups))
        backup = await backups.back_up()
        await backups.world.clock.advance(10)
        saved = {(one.name, one.node_id, one.consistency) for one in backup.volumes}
        assert backup.outcome is BackupOutcome.COMPLETE
        assert saved >= {("own-n1", "n1", mode), ("own-n2", "n2", mode)}
        assert len(running(backups)) == 3
        assert len(before - set(running(backups))) == (2 if labels == STOP else 0)


async def test_one_without_tasks_is_saved_and_an_excluded_one_is_not() -> None:
    async with swarm() as backups:
        await create(backups, "idle", "idle-{{.Node.ID}}", node="n1")
        await create(backups, "off", "off-{{.Node.ID}}", labels={"swarmd.backup": "false"})
        await backups.world.change_spec("idle", mode=Replicated(replicas=0))
        await backups.world.clock.advance(30)
        assert [one.name for one in (await backups.back_up()).volumes] == ["data", "idle-n1", "wal"]
