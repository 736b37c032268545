"""The agent's part in a restore: nothing changes before the leader permits it, and an error changes nothing."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from common.errors import SystemFailureError
from common.model.restore import AssignedRestore, RestoreSource, RestoreStage
from common.system.clock import SystemClock
from tests.support.volume_nodes import eventually
from tests.worker.volumes.test_local import content, mount, names_in, volumes_in, write
from worker.volumes.local import LocalVolumes
from worker.volumes.restores.target import RestoreTarget

SOURCE = RestoreSource(
    backup_id="b", volume="db", series="db", snapshot_id="0" * 64, labels={"a": "1"}
)
ASSIGNED = AssignedRestore(
    id="r.1", volume_restore_id="r", name="db", source=SOURCE, repository="/r", replaces=True
)


async def fetch(_: AssignedRestore, staged: str, on_bytes: Callable[[int], None]) -> None:
    write(staged, "file", b"restored")
    on_bytes(8)


async def fail(assigned: AssignedRestore, staged: str, on_bytes: Callable[[int], None]) -> None:
    await fetch(assigned, staged, on_bytes)
    raise SystemFailureError("the repository is damaged")


async def in_use(root: Path, *, is_task: bool = True) -> LocalVolumes:
    volumes = await volumes_in(root)
    await volumes.acquire(mount("db"), "c1", layers=(), is_task=is_task)
    await volumes.begin("db", "c1", destination="/data", read_only=False)
    write(volumes.path("db"), "file", b"present")
    return volumes


async def test_it_installs_after_the_leader_permits_it_and_the_task_has_ended(tmp_path) -> None:
    volumes = await in_use(tmp_path)
    target = RestoreTarget(ASSIGNED, volumes, SystemClock(), fetch)
    async with asyncio.TaskGroup() as group:
        group.create_task(target.run())
        await eventually(lambda: target.progress.stage is RestoreStage.STAGED)
        target.assigned = replace(ASSIGNED, may_install=True)
        volumes.changed.notify()
        await asyncio.sleep(0.01)
        assert content(volumes.path("db")) == ["present"]
        await volumes.end("c1")
    assert (target.progress.stage, target.progress.error) == (RestoreStage.INSTALLED, "")
    assert (content(volumes.path("db")), names_in(tmp_path)) == (["restored"], ["db"])
    assert volumes.get("db").labels == {"a": "1"}


async def test_a_restarted_agent_does_not_install_it_again(tmp_path) -> None:
    assigned = replace(ASSIGNED, may_install=True)
    await RestoreTarget(assigned, await volumes_in(tmp_path), SystemClock(), fetch).run()
    again = RestoreTarget(
        replace(assigned, id="r.2"), await volumes_in(tmp_path), SystemClock(), fail
    )
    await again.run()
    assert (again.progress.stage, again.progress.error) == (RestoreStage.INSTALLED, "")


async def test_cancelling_leaves_the_volume_and_no_staging_directory(tmp_path) -> None:
    volumes = await in_use(tmp_path)
    target = RestoreTarget(ASSIGNED, volumes, SystemClock(), fetch)
    async with asyncio.TaskGroup() as group:
        task = group.create_task(target.run())
        await eventually(lambda: target.progress.stage is RestoreStage.STAGED)
        task.cancel()
    assert (content(volumes.path("db")), names_in(tmp_path)) == (["present"], ["db"])


@pytest.mark.parametrize(
    ("case", "error"),
    [("damaged", "damaged"), ("standalone", "standalone container c1"), ("exists", "--replace")],
)
async def test_an_error_leaves_the_volume_unchanged(tmp_path, case: str, error: str) -> None:
    volumes = await in_use(tmp_path, is_task=case != "standalone")
    assigned = replace(ASSIGNED, may_install=True, replaces=case != "exists")
    target = RestoreTarget(assigned, volumes, SystemClock(), fail if case == "damaged" else fetch)
    await target.run()
    assert error in target.progress.error
    assert (content(volumes.path("db")), names_in(tmp_path)) == (["present"], ["db"])
