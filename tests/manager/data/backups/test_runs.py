"""Whole backups in virtual time, with the real loops and runner."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from common.errors import InvalidInputError
from common.model.backup import (
    Backup,
    BackupOutcome,
    BackupPart,
    BackupPhase,
    Consistency,
    ImageBackup,
)
from common.model.container_spec import ContainerSpec
from common.model.node import NodeState
from common.model.placement import Placement
from common.model.policies import UpdateConfig, UpdateOrder
from common.model.service import Global, Replicated, ReplicatedJob, ServiceSpec
from common.model.task import TaskSpec, TaskState
from common.restic.client import Lock
from common.restic.errors import Failure, ResticError
from common.restic.manifest import MANIFEST_TAG, parse_manifest
from manager.data.backups import transitions
from manager.data.backups.last_good import last_good
from manager.data.backups.records import failures_of, snapshots_of
from manager.data.moves import requests
from manager.data.recovery.giving_up import give_up
from manager.data.restores.rolled_back_state import rolled_back_objects
from manager.status.problems.survey import Survey
from manager.store.changes import Delete, Update
from manager.store.snapshot import unpack_snapshot
from tests.stories.volume_commands import mount_of
from tests.support.fake_backups import SPEC, FakeBackups, install_restic, with_backups
from tests.support.protected import SHOP, protect
from tests.support.world import world

DUMP = "swarmd.backup.dump"
STOP = {"swarmd.backup.mode": "stop"}
WEB = ImageBackup(name="docker.io/library/web", digest="sha256:1")


async def create(backups: FakeBackups, name: str, *volumes: str, node: str = "", **fields) -> None:
    container = ContainerSpec(
        image=fields.pop("image", "ok:1"), mounts=tuple(map(mount_of, volumes))
    )
    placement = Placement(constraints=(f"node.id=={node}",) if node else ())
    task = TaskSpec(container_spec=container, placement=placement)
    fields = {"mode": Replicated(replicas=1), **fields}
    await backups.world.create(name, ServiceSpec(name=name, task_template=task, **fields))
    await backups.world.clock.advance(10)


@asynccontextmanager
async def swarm(**labels: str) -> AsyncIterator[FakeBackups]:
    """The service db with the volumes data and wal on n2."""
    async with world(nodes=("n1", "n2")) as cluster:
        await cluster.upgrade()
        async with with_backups(cluster) as backups:
            await create(backups, "db", "data", "wal", node="n2", labels=labels)
            cluster.disks.of("n2")["data"].rows.append("row")
            yield backups


def problems(backups: FakeBackups) -> list[str]:
    survey = Survey(backups.state, {}, backups.world.clock.now(), has_quorum=True)
    list(survey.steps())
    return [one.kind for one in survey.problems() if one.id == "backups" or one.kind == "no-restic"]


def running(backups: FakeBackups) -> list[str]:
    return [
        task.id for task in backups.state.tasks.values() if task.status.state is TaskState.RUNNING
    ]


def assert_only_needed_snapshots(backups: FakeBackups) -> None:
    needed = {
        pair
        for one in backups.state.backups.values()
        if one.is_restorable
        for pair in snapshots_of(one)
    }
    repositories = backups.storage.repositories.items()
    assert {
        (series, one.id) for series, repository in repositories for one in repository.files
    } == needed


async def until_phase(backups: FakeBackups, key: str, phase: BackupPhase) -> Backup:
    for _ in range(1000):
        if backups.state.backups[key].phase is phase:
            return backups.state.backups[key]
        await backups.world.clock.advance(0.1)
    raise AssertionError(backups.state.backups[key])


async def test_a_backup_has_the_state_the_images_and_the_volumes() -> None:
    async with swarm() as backups:
        backups.local_images = {WEB: b"image"}
        tasks, backup = running(backups), await backups.back_up()
        manifest = parse_manifest(backups.storage.repository().content(backup.snapshot_id))
        assert (backup.outcome, running(backups), problems(backups)) == (
            BackupOutcome.COMPLETE,
            tasks,
            [],
        )
        assert [(one.name, one.node_id, backups.rows(one)) for one in manifest.volumes] == [
            ("data", "n2", ["row"]),
            ("wal", "n2", []),
        ]
        assert manifest.keys == {one.series: f"key of {one.series}" for one in manifest.volumes}
        assert backups.storage.repository().content(manifest.images[0].snapshot_id) == b"image"
        assert not backups.state.backup_parts


async def test_retention_removes_old_backups_and_shares_an_unchanged_image() -> None:
    async with swarm() as backups:
        backups.local_images = {WEB: b"image"}
        made = [await backups.back_up() for _ in range(4)]
        assert list(backups.state.backups) == [one.id for one in made[2:]]
        assert len({one.images[0].snapshot_id for one in made}) == 1
        assert_only_needed_snapshots(backups)
        mine = backups.storage.repository().add("notes", b"", ["mine"])
        await backups.back_up()
        assert backups.storage.repository().content(mine) == b""


async def test_the_volumes_of_a_protected_stack_are_saved_in_one_freeze() -> None:
    async with swarm(**SHOP) as backups:
        await create(backups, "app", "files", node="n2", labels=SHOP)
        await create(backups, "other", "cache", node="n2")
        await protect(backups.world)
        key = await backups.start()
        while not (parts := backups.state.backup.parts_of(key)):
            await backups.world.clock.advance(0.5)
        names = sorted(sorted(one.name for one in part.volumes) for part in parts)
        assert names == [["cache"], ["data", "files", "wal"]]


async def test_a_service_is_stopped_on_one_node_at_a_time_and_starts_again() -> None:
    async with swarm() as backups:
        await create(backups, "kv", "kv-SLOT", mode=Replicated(replicas=2), labels=STOP)
        key, fewest = await backups.start(), 3
        while backups.state.backups[key].is_active:
            fewest = min(fewest, len(running(backups)))
            await backups.world.clock.advance(0.5)
        modes = {
            one.name: (one.consistency, one.held_seconds > 0)
            for one in backups.state.backups[key].volumes
        }
        assert modes["kv-1"] == modes["kv-2"] == (Consistency.STOP, True)
        assert (fewest, len(running(backups))) == (2, 3)


async def test_a_job_with_the_labels_of_its_database_is_not_stopped() -> None:
    async with swarm() as backups:
        mode = ReplicatedJob(max_concurrent=1, total_completions=1)
        await create(backups, "migrate", "data", mode=mode, labels=STOP)
        tasks = running(backups)
        assert (await backups.back_up()).outcome is BackupOutcome.COMPLETE
        assert (len(tasks), running(backups)) == (2, tasks)


async def test_a_stop_expires_whatever_the_node_does() -> None:
    async with swarm(**STOP, **{"swarmd.backup.timeout": "5s"}) as backups:
        backups.pass_seconds = 30
        backup = await backups.back_up()
        assert "the stop of its services timed out after 15 s" in backup.volumes[0].error
        assert (backup.outcome, len(running(backups))) == (BackupOutcome.PARTIAL, 1)


async def test_a_dump_needs_a_running_task_unless_the_service_wants_none() -> None:
    async with swarm(**{"swarmd.backup.dump": "pg_dumpall"}) as backups:
        assert [bool(one.dump_snapshot_id) for one in (await backups.back_up()).volumes] == [
            True,
            False,
        ]
        await backups.world.change_spec("db", mode=Replicated(replicas=0))
        await backups.world.clock.advance(5)
        backup = await backups.back_up()
        assert (backup.outcome, backup.volumes[0].dump_snapshot_id) == (BackupOutcome.COMPLETE, "")
        await create(backups, "stuck", "data", image="hang", labels={"swarmd.backup.dump": "x"})
        backup = await backups.back_up()
        assert all(volume.snapshot_id for volume in backup.volumes)
        assert backup.outcome is BackupOutcome.PARTIAL
        assert "the replica is not running" in backup.dumps[0].error


@pytest.mark.parametrize(
    ("fault", "message"),
    [
        ("down", "node n2 is down"),
        ("removed", "its node was removed from the swarm"),
        ("no restic", "restic is not installed on node n2"),
        ("older", "node n2 runs a release without backups"),
        ("error", "node n2: no space left"),
        ("lie", "the leader cannot find the snapshot"),
        ("replay", "the leader cannot find the snapshot"),
    ],
)
async def test_a_missing_volume_is_reported_and_keeps_its_last_backup(
    fault: str, message: str
) -> None:
    async with swarm() as backups:
        good, node = await backups.back_up(), backups.state.nodes["n2"]
        match fault:
            case "down":
                await backups.world.change_node("n2", state=NodeState.DOWN)
            case "removed":
                await backups.world.remove_node("n2")
            case "no restic":
                await install_restic(backups.world, "n2", is_there=False)
            case "older":
                description = replace(node.description, features=("volumes",))
                await backups.world.store.propose(
                    [Update(object=replace(node, description=description))]
                )
            case "error":
                backups.errors["n2"] = "no space left"
            case _:
                backups.lies["n2"] = "f" * 64 if fault == "lie" else good.volumes[0].snapshot_id
        for _ in range(3):
            backup = await backups.back_up()
        assert (backup.outcome, backup.volumes[0].snapshot_id) == (BackupOutcome.PARTIAL, "")
        assert message in failures_of(backup)[0]
        assert problems(backups) == ["no-restic"] * (fault == "no restic") + ["backup-partial"]
        age = last_good(backups.state).volumes[0]
        assert (age.backup_id, age.error) == (good.id, backup.volumes[0].error)
        assert backups.rows(good.volumes[0]) == ["row"]


async def test_a_node_that_cannot_reach_the_storage_does_not_try_each_of_its_volumes() -> None:
    async with swarm() as backups:
        for number in range(5):
            await create(backups, f"s{number}", f"v{number}", node="n2")
        backups.errors["n2"] = str(ResticError(Failure.UNREACHABLE, "/backups/volumes/x"))
        backups.pass_seconds = 45
        backup = await backups.back_up()
        assert ["is unreachable" in one.error for one in backup.volumes] == [True] * 7
        assert backup.ended_at - backup.started_at < 3 * 45


async def test_an_image_that_no_node_delivers_makes_the_backup_partial() -> None:
    async with swarm() as backups:
        backups.local_images = {WEB: None}
        assert failures_of(await backups.back_up()) == [
            f"image {WEB.name}: no node that has it is connected"
        ]
        assert problems(backups) == ["backup-partial"]


@pytest.mark.parametrize("failure", [Failure.WRONG_PASSWORD, Failure.UNREACHABLE, Failure.FULL])
async def test_a_repository_that_fails_stops_no_service_and_loses_no_backup(
    failure: Failure,
) -> None:
    async with swarm(**STOP) as backups:
        good = await backups.back_up()
        tasks, backups.storage.failure = running(backups), failure
        for _ in range(3):
            assert (await backups.back_up()).outcome is BackupOutcome.FAILED
        assert (running(backups), problems(backups)[0]) == (tasks, "backup-failed")
        assert backups.rows(good.volumes[0]) == ["row"]
        backups.storage.failure = None
        await backups.back_up()
        assert (problems(backups), backups.state.backups[good.id].is_restorable) == ([], True)


@pytest.mark.parametrize("seconds", [0.2 + step / 2 for step in range(18)])
async def test_a_new_leader_completes_the_backup(seconds: float) -> None:
    async with swarm(**STOP) as backups:
        key = await backups.start()
        await backups.world.clock.advance(seconds)
        await backups.world.lead()
        backup = await backups.finish(key)
        assert (backup.outcome, backup.retention_error, len(running(backups))) == (
            BackupOutcome.COMPLETE,
            "",
            1,
        )
        assert sum(MANIFEST_TAG in one.tags for one in backups.storage.repository().files) == 1
        assert_only_needed_snapshots(backups)


async def test_a_new_leader_leaves_the_lock_of_another_host() -> None:
    async with swarm() as backups:
        key = await backups.start()
        backup = await until_phase(backups, key, BackupPhase.RETENTION)
        lock = Lock(hostname="laptop", time=backups.world.clock.now(), is_exclusive=True)
        held = backups.storage.repository(backup.volumes[0].series).held
        held.append(lock)
        await backups.world.lead()
        assert "is locked" in (await backups.finish(key)).retention_error
        assert (held, problems(backups)) == ([lock], ["backup-retention"])


async def test_a_cancelled_backup_releases_its_services() -> None:
    async with swarm(**STOP) as backups:
        key = await backups.start()
        while running(backups):
            await backups.world.clock.advance(0.5)
        await backups.world.store.propose(
            transitions.cancel(backups.state.backups[key], backups.world.clock.now())
        )
        await backups.finish(key)
        assert (len(running(backups)), problems(backups)) == (1, ["backup-failed"])
        await backups.back_up()
        assert_only_needed_snapshots(backups)


async def test_a_backup_follows_a_volume_that_is_being_moved() -> None:
    async with swarm() as backups:
        await create(backups, "free", "files")
        first, state = await backups.back_up(), backups.state
        copy = requests.source_of_move(state, "files", None)
        backups.world.disks.of(copy.node_id)["files"].rows.append("moved")
        await backups.world.store.propose(requests.move(state, copy, state.nodes["n2"], "move"))
        second = await backups.back_up()
        assert (second.outcome, backups.rows(second.volumes[1])) == (
            BackupOutcome.COMPLETE,
            ["moved"],
        )
        third = await backups.back_up()
        assert (third.volumes[1].node_id, third.volumes[1].series) == (
            "n2",
            first.volumes[1].series,
        )


async def test_each_copy_of_a_global_service_has_its_own_series_and_labels_exclude() -> None:
    async with swarm(**{"swarmd.backup": "false"}) as backups:
        await create(backups, "agent", "spool", mode=Global())
        volumes = (await backups.back_up()).volumes
        assert [(one.name, one.node_id) for one in volumes] == [("spool", "n1"), ("spool", "n2")]
        assert volumes[0].series != volumes[1].series


async def test_the_volume_of_a_removed_service_keeps_its_last_backup_until_given_up() -> None:
    async with swarm() as backups:
        first = await backups.back_up()
        await backups.world.store.propose([Delete(table="service", id="db")])
        for _ in range(3):
            assert not (await backups.back_up()).volumes
        assert backups.rows(first.volumes[0]) == ["row"]
        backups.world.disks.of("n2").clear()
        await backups.world.poke_disks("n2")
        await backups.back_up()
        assert backups.rows(first.volumes[0]) == ["row"]
        for saved in first.volumes:
            await backups.world.store.propose(
                give_up(backups.state, saved.name, saved.history.id)[0]
            )
        assert first.id in (await backups.back_up()).removed
        assert first.id not in backups.state.backups
        assert_only_needed_snapshots(backups)


async def test_the_repository_is_authoritative() -> None:
    async with swarm() as backups:
        await backups.configure(replace(SPEC, retention=replace(SPEC.retention, last=9)))
        unknown, lost = await backups.back_up(), await backups.back_up()
        await backups.world.store.propose([Delete(table="backup", id=unknown.id)])
        files = backups.storage.repository().files
        del files[next(one for one in files if one.id == lost.snapshot_id)]
        await backups.back_up()
        assert backups.state.backups[unknown.id].volumes == unknown.volumes
        assert backups.state.backups[lost.id].error == "its manifest is no longer in the repository"
        assert (problems(backups), backups.rows(lost.volumes[0])) == (["backup-damaged"], ["row"])


async def test_a_rollback_keeps_the_records_of_the_backups_in_the_repository() -> None:
    async with swarm() as backups:
        await backups.back_up()
        saved = unpack_snapshot(backups.world.store.snapshot()).state
        later = [(await backups.back_up()).id for _ in range(2)]
        await backups.start()
        objects = rolled_back_objects(saved, backups.state, backups.world.clock.now())
        assert [one.id for one in objects["backup"]] == later


@pytest.mark.parametrize(("last", "expected"), [(0, []), (1, ["backup-retention"])])
async def test_append_only_storage_is_a_problem_only_if_backups_are_to_be_removed(
    last: int, expected: list[str]
) -> None:
    async with swarm() as backups:
        await backups.configure(replace(SPEC, retention=replace(SPEC.retention, last=last)))
        backups.storage.is_append_only = True
        for _ in range(2):
            backup = await backups.back_up()
        assert (backup.outcome, problems(backups)) == (BackupOutcome.COMPLETE, expected)


async def test_the_schedule_makes_up_for_missed_instants_once() -> None:
    async with swarm() as backups:
        await backups.configure(replace(SPEC, schedule="*/5 * * * *"))
        await backups.world.clock.advance(320)
        assert [(one.is_scheduled, one.outcome) for one in backups.state.backups.values()] == [
            (True, "complete")
        ]
        await backups.world.abdicate()
        await backups.world.clock.advance(7200)
        assert problems(backups) == ["backup-overdue"]
        await backups.world.lead()
        await backups.world.clock.advance(30)
        assert (len(backups.state.backups), problems(backups)) == (2, [])


async def test_paused_backups_do_not_start_until_they_are_configured_again() -> None:
    async with swarm() as backups:
        await backups.configure(spec := replace(SPEC, schedule="* * * * *"))
        await backups.world.store.propose(
            [Update(object=replace(backups.state.backup.config(), is_paused=True))]
        )
        await backups.world.clock.advance(200)
        assert (len(backups.state.backups), problems(backups)) == (0, ["backup-paused"])
        await backups.configure(spec)
        await backups.world.clock.advance(60)
        assert (len(backups.state.backups), problems(backups)) == (1, [])


async def test_the_password_cannot_be_removed_while_backups_use_it() -> None:
    async with swarm() as backups:
        with pytest.raises(InvalidInputError, match="in use by the backup settings"):
            await backups.world.store.propose([Delete(table="secret", id="key")])


async def assigned_part(backups: FakeBackups) -> BackupPart:
    await until_phase(backups, await backups.start(), BackupPhase.VOLUMES)
    await backups.world.clock.advance(0.5)
    [part] = backups.state.backup.assigned_to("n2")
    return part


async def test_a_new_dump_command_applies_to_a_task_that_needs_no_update() -> None:
    async with swarm() as backups:
        tasks = running(backups)
        await backups.world.change_spec("db", labels={DUMP: "new"})
        dumps = (await assigned_part(backups)).dumps
        assert [(one.task_id, one.command) for one in dumps] == [(*tasks, "new")]


@pytest.mark.parametrize("before", ["old", ""])
async def test_a_task_of_an_earlier_spec_never_runs_the_dump_command_of_a_later_one(
    before: str,
) -> None:
    """The earlier spec may have privileges that the author of the later one was not granted."""
    async with swarm(**{DUMP: before}) as backups:
        tasks, template = running(backups), backups.state.services["db"].spec.task_template
        container = replace(template.container_spec, image="hang")
        await backups.world.change_spec(
            "db",
            labels={DUMP: "new"},
            task_template=replace(template, container_spec=container),
            update_config=UpdateConfig(order=UpdateOrder.START_FIRST),
        )
        await backups.world.clock.advance(5)
        dumps = (await assigned_part(backups)).dumps
        assert running(backups) == tasks
        assert [(one.task_id, one.command) for one in dumps] == [(*tasks, "old")] * bool(before)


async def test_a_part_that_never_ends_does_not_discard_the_other_volumes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(transitions, "BACKUP_SECONDS_MAX", 360.0)
    async with swarm(**STOP, **{"swarmd.backup.timeout": "24h"}) as backups:
        await create(backups, "other", "files", node="n1")
        backups.pass_seconds = 200
        backup = await backups.back_up()
        assert (backup.outcome, len(running(backups))) == (BackupOutcome.PARTIAL, 2)
        assert {one.name: one.error for one in backup.volumes} == {
            "data": "the backup did not finish within 0.1 hours",
            "files": "",
            "wal": "the backup did not finish within 0.1 hours",
        }
