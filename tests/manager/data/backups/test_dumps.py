"""Every dump command runs, or the backup says that it did not."""

from dataclasses import replace

import pytest

from common.features import RECOVERY
from common.model.backup import BackupOutcome, PartProgress, PartStage, SavedVolume
from common.model.engine_json import rfc3339
from common.model.node import NodeState
from common.model.policies import RestartCondition, RestartPolicy, UpdateConfig, UpdateOrder
from common.model.service import Global, Replicated, ReplicatedJob
from common.model.task import TaskState, may_run
from common.restic.manifest import backup_tag, parse_manifest
from manager.api.render import backups as render
from manager.data.backups import dumps
from manager.data.backups.check import check_storage
from manager.data.backups.records import failures_of
from manager.status.progress.backups import backup_status
from manager.status.progress.kind import Query
from manager.store.changes import Delete, Update
from tests.manager.data.backups.test_runs import DUMP, assert_only_needed_snapshots, create, swarm
from tests.support.fake_backups import FakeBackups


@pytest.fixture(autouse=True)
def agents_run_dumps(monkeypatch):
    """A dump without a volume contains its command; the command ``false`` fails."""
    save_volumes = FakeBackups._progress

    def progress(self, part):
        if any(dump.command == "false" for dump in part.dumps):
            return PartProgress(error="exited with status 1")
        if not any(dump.is_alone for dump in part.dumps) or part.progress.stage is PartStage.SAVED:
            return save_volumes(self, part)
        [dump], tags = part.dumps, [backup_tag(part.backup_id)]
        assert self.state.tasks[dump.task_id].node_id == part.node_id
        key = self.storage.repository(dump.series).add("dump", dump.command.encode(), tags)
        saved = SavedVolume(name=dump.volume, snapshot_id=self.lies.get(part.node_id, key))
        return PartProgress(stage=PartStage.SAVED, volumes=(saved,))

    monkeypatch.setattr(FakeBackups, "_progress", progress)


def outputs(backups, backup):
    return {
        f"{one.service}.{one.slot}": backups.storage.repository(one.series).content(one.snapshot_id)
        for one in backup.dumps
        if not one.error
    }


def notes(backups, backup):
    return backup_status(backups.state, Query(backup.id, 0.0), 0.0).notes


async def test_every_replica_is_dumped_whatever_it_mounts():
    async with swarm(**{DUMP: "x"}) as backups:
        await create(backups, "shares", "data", labels={DUMP: "a"})
        await create(backups, "excluded", "cache", labels={DUMP: "b", "swarmd.backup": "false"})
        await create(backups, "bare", labels={DUMP: "c"}, mode=Replicated(replicas=2))
        await create(backups, "each", labels={DUMP: "d"}, mode=Global())
        made = [await backups.back_up() for _ in range(3)]
        manifest = parse_manifest(backups.storage.repository().content(made[-1].snapshot_id))
        assert manifest.outcome is BackupOutcome.COMPLETE
        assert outputs(backups, manifest) == {
            "db.1": b"dump",
            "shares.1": b"a",
            "excluded.1": b"b",
            "bare.1": b"c",
            "bare.2": b"c",
            "each.n1": b"d",
            "each.n2": b"d",
        }
        assert [one.name for one in manifest.volumes] == ["data", "wal"]
        assert {one.series for one in manifest.dumps} < manifest.keys.keys()
        assert [one.source for one in manifest.excluded] == ["cache"]
        assert notes(backups, made[-1])[-1] == f"Removed 1 old backup: {made[0].id[:12]}"
        assert_only_needed_snapshots(backups)


async def test_a_failing_command_does_not_keep_another_from_running():
    async with swarm(**{DUMP: "false"}) as backups:
        await create(backups, "shares", "wal", labels={DUMP: "a"})
        backup = await backups.back_up()
        assert outputs(backups, backup) == {"shares.1": b"a"}
        assert failures_of(backup)[-1] == "dump of db.1: node n2: exited with status 1"


async def test_a_failing_command_costs_neither_the_volumes_nor_the_last_good_dump():
    async with swarm(**{DUMP: "x"}) as backups:
        await create(backups, "broken", labels={DUMP: "false"})  # no backup is kept as complete
        good = await backups.back_up()
        await backups.world.change_spec("db", labels={DUMP: "false"})
        for _ in range(3):
            backup = await backups.back_up()
        assert [volume.name for volume in backup.volumes if volume.snapshot_id] == ["data", "wal"]
        assert backup.outcome is BackupOutcome.PARTIAL
        assert failures_of(backup)[1:] == ["dump of db.1: node n2: exited with status 1"]
        assert render.status(backups.state)["Dumps"][1]["BackupID"] == good.id
        assert outputs(backups, good) == {"db.1": b"dump"}
        assert_only_needed_snapshots(backups)


async def test_a_command_that_no_task_should_run_is_named():
    async with swarm() as backups:
        await create(backups, "idle", labels={DUMP: "a"}, mode=Replicated(replicas=0))
        job = ReplicatedJob(max_concurrent=1, total_completions=1)
        await create(backups, "job", labels={DUMP: "a"}, mode=job)
        backup = await backups.back_up()
        assert backup.outcome is BackupOutcome.COMPLETE
        assert notes(backups, backup) == (
            "Not included: dump command of service idle (the service has no task to run it)",
            "Not included: dump command of service job (it does not run in a job)",
        )


@pytest.mark.parametrize("mode", [Replicated(replicas=1), Global()])
@pytest.mark.parametrize(
    ("end", "outcome"), [(TaskState.COMPLETE, "complete"), (TaskState.FAILED, "partial")]
)
async def test_a_task_that_is_not_restarted_is_missed_only_if_it_failed(mode, end, outcome):
    async with swarm() as backups:
        await create(backups, "app", node="n1", labels={DUMP: "a"}, mode=mode)
        never = RestartPolicy(condition=RestartCondition.NONE)
        template = replace(backups.state.services["app"].spec.task_template, restart_policy=never)
        await backups.world.change_spec("app", task_template=template)
        await backups.world.clock.advance(60)
        [task] = filter(may_run, backups.state.tasks_of_service("app"))
        await backups.world.end(task, end)
        assert (await backups.back_up()).outcome == outcome


@pytest.mark.parametrize(
    ("fault", "message"),
    [
        ("down", "the replica is not running"),
        ("older", "needs swarmd 0.3.0 or later on node n1"),
        ("replay", "the leader cannot find the snapshot"),
    ],
)
async def test_a_missing_dump_makes_the_backup_partial(fault, message):
    async with swarm() as backups:
        await create(backups, "app", node="n1", labels={DUMP: "a"})
        good, node = await backups.back_up(), backups.state.nodes["n1"]
        if fault == "down":
            await backups.world.change_node("n1", state=NodeState.DOWN)
        elif fault == "older":
            description = replace(node.description, features=("volumes", "backups"))
            await backups.world.store.propose(
                [Update(object=replace(node, description=description))]
            )
        else:
            backups.lies["n1"] = good.dumps[0].snapshot_id
        backup = await backups.back_up()
        [failure] = failures_of(backup)
        assert backup.outcome is BackupOutcome.PARTIAL
        assert failure.startswith("dump of app.1: ")
        assert message in failure
        [shown] = render.status(backups.state)["Dumps"]
        assert (shown["BackupID"], shown["Error"]) == (good.id, backup.dumps[0].error)


async def test_older_managers_never_see_a_part_without_a_volume(monkeypatch):
    monkeypatch.setattr(
        "manager.data.backups.dump_parts.is_enabled", lambda _, name: name != RECOVERY
    )
    async with swarm(**{DUMP: "x"}) as backups:
        await create(backups, "app", labels={DUMP: "a"})
        backup = await backups.back_up()
        assert outputs(backups, backup) == {"db.1": b"dump"}
        assert failures_of(backup)[0].endswith("on every manager")


@pytest.mark.parametrize(("before", "expected"), [("old", {"app.1": b"old"}), ("", {})])
async def test_an_outdated_task_never_runs_the_command_of_a_later_spec(before, expected):
    async with swarm() as backups:
        await create(backups, "app", labels={DUMP: before})
        template = backups.state.services["app"].spec.task_template
        container = replace(template.container_spec, image="hang")
        await backups.world.change_spec(
            "app",
            labels={DUMP: "new"},
            task_template=replace(template, container_spec=container),
            update_config=UpdateConfig(order=UpdateOrder.START_FIRST),
        )
        assert outputs(backups, await backups.back_up()) == expected


@pytest.mark.parametrize("event", ["scaled to 0", "removed", "restarted elsewhere"])
async def test_the_last_dump_stays_until_the_command_is_removed(event):
    async with swarm() as backups:
        await create(backups, "app", labels={DUMP: "a"})
        first = await backups.back_up()
        if event == "removed":
            await backups.world.store.propose([Delete(table="service", id="app")])
        elif event == "scaled to 0":
            await backups.world.change_spec("app", mode=Replicated(replicas=0))
        else:
            await backups.world.remove_node(first.dumps[0].node_id)
        for _ in range(3):
            assert (await backups.back_up()).outcome is BackupOutcome.COMPLETE
        assert outputs(backups, first) == {"app.1": b"a"}
        if event == "removed":
            await create(backups, "app", mode=Replicated(replicas=0))
        await backups.world.change_spec("app", labels={})
        await backups.back_up()
        assert first.id not in backups.state.backups
        assert_only_needed_snapshots(backups)


async def test_a_large_service_does_not_displace_the_dumps_of_others(monkeypatch):
    monkeypatch.setattr(dumps, "DUMPS_MAX", 2)
    async with swarm(**{DUMP: "x"}) as backups:
        await create(backups, "app", labels={DUMP: "a"}, mode=Replicated(replicas=4))
        backup = await backups.back_up()
        assert outputs(backups, backup).keys() == {"app.1", "db.1"}
        assert failures_of(backup) == [
            "dump of app.2: a backup can have at most 2 dumps, so it lacks 3"
        ]


@pytest.mark.parametrize("seconds", range(2, 8))
async def test_a_new_leader_completes_the_dumps(seconds):
    async with swarm() as backups:
        await create(backups, "app", labels={DUMP: "a"})
        key = await backups.start()
        await backups.world.clock.advance(seconds)
        await backups.world.lead()
        assert outputs(backups, await backups.finish(key)) == {"app.1": b"a"}


async def test_a_check_finds_a_deleted_dump():
    async def nothing(*_):
        return None

    async with swarm() as backups:
        await create(backups, "app", labels={DUMP: "a"})
        backup = await backups.back_up()
        series, backups.storage.delay = backup.dumps[0].series, nothing
        backups.storage.repository(series).files.clear()
        results = await check_storage(backups.storage, [backup], nothing, read_data=False)
        assert [one.name for one in results if one.error] == [f"volume-{series}"]


async def test_a_backup_shows_the_time_of_its_volumes_and_those_that_it_leaves_out():
    async with swarm() as backups:
        first = await backups.back_up()
        shown, saved = render.details(backups.state, first)["Volumes"][0], first.volumes[0]
        assert (shown["History"], shown["DataAt"]) == (saved.history.id, rfc3339(saved.data_at))
        await backups.world.store.propose([Delete(table="service", id="db")])
        await backups.world.poke_disks("n2")
        left_out = render.details(backups.state, await backups.back_up())["Excluded"]
        assert left_out[0]["Source"] == "data on n2"
