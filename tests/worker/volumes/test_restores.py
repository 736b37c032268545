"""The agent's part in a restore: nothing changes before the leader permits it, and an error changes nothing."""

import asyncio
import errno
import itertools
import os
import shutil
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from common.errors import SystemFailureError
from common.model.restore import AssignedRestore, RestoreSource, RestoreStage
from common.restic.client import Restic
from common.system.clock import SystemClock
from tests.support.fake_clock import FakeClock
from tests.support.volume_nodes import eventually, volume_nodes
from tests.worker.agent.test_volume_sync import CLAIMED, EXPIRED, STALE, pruned
from tests.worker.volumes.test_local import content, mount, names_in, volumes_in, write
from worker.volumes import disk
from worker.volumes.local import LocalVolumes, Volume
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


KEEPING = replace(ASSIGNED, may_install=True, keeps_as="db-old")
BEFORE, AFTER = {"db": ["present"]}, {"db": ["restored"], "db-old": ["present"]}


async def restore(volumes: LocalVolumes, assigned: AssignedRestore = KEEPING) -> str:
    target = RestoreTarget(assigned, volumes, SystemClock(), fetch)
    await target.run()
    return target.progress.error


async def with_data(root: Path) -> LocalVolumes:
    volumes = await in_use(root)
    await volumes.end("c1")
    return volumes


def data(volumes: LocalVolumes) -> dict[str, list[str]]:
    return {one.name: content(volumes.path(one.name)) for one in volumes.all()}


async def test_replaced_data_is_kept_with_its_stack_label_and_is_not_pruned(tmp_path) -> None:
    labels = {"com.docker.stack.namespace": "shop", "com.docker.compose.project": "shop", "b": "2"}
    async with volume_nodes(tmp_path) as (a, *_):
        old = await a.volumes.create("db", labels=labels)
        a.write("db", "present")
        a.assign(CLAIMED)
        assert await restore(a.volumes) == ""
        await eventually(lambda: "db-old" in a.inventory())
        assert (a.inventory()["db"].restore_id, a.inventory()["db-old"].was_stale) == ("r", False)
        await a.restart()

        assert (await pruned(a), data(a.volumes)) == ((), AFTER)
        assert a.volumes.get("db").labels == labels
        kept = {"com.docker.stack.namespace": "shop", "b": "2", "swarmd-set-aside": "true"}
        assert a.volumes.get("db-old") == Volume(
            name="db-old", created_at=old.created_at, labels=kept, is_kept=True
        )


async def test_an_empty_volume_is_not_kept(tmp_path) -> None:
    volumes = await volumes_in(tmp_path)
    await volumes.create("db")
    assert (await restore(volumes), names_in(tmp_path)) == ("", ["db"])


@pytest.mark.parametrize(
    ("name", "error"), [("other", "already exists"), ("db", "already exists"), ("../x", "invalid")]
)
async def test_kept_data_overwrites_nothing(tmp_path, name: str, error: str) -> None:
    volumes = await with_data(tmp_path / "volumes")
    await volumes.create("other")
    assert error in await restore(volumes, replace(KEEPING, keeps_as=name))
    assert data(volumes) == {**BEFORE, "other": []}


class FailingDisk:
    """Fails some of the renames and flushes. Before each, it copies the volumes as a crash would leave them."""

    def __init__(self, root: Path, failing: range, patch: pytest.MonkeyPatch) -> None:
        self._root, self._failing = root, failing
        self.crashes: list[Path] = []
        patch.setattr(Path, "rename", self._step(Path.rename))
        patch.setattr(os, "fsync", self._step(lambda _: None))
        patch.setattr(disk, "sync_filesystem", self._step(lambda _: None))

    def _step(self, work):
        def step(*arguments):
            number = len(self.crashes)
            self.crashes.append(shutil.copytree(self._root, self._root.with_suffix(f".{number}")))
            if number in self._failing:
                raise OSError(errno.EIO, "Input/output error")
            return work(*arguments)

        return step


@pytest.mark.parametrize("keeps_as", ["db-old", ""])
@pytest.mark.parametrize("failures", [1, 100])
async def test_no_error_or_crash_loses_a_version(tmp_path, monkeypatch, keeps_as, failures) -> None:
    monkeypatch.setattr(disk, "sync_filesystem", lambda _: None)
    monkeypatch.setattr(os, "fsync", lambda _: None)
    assigned = replace(KEEPING, keeps_as=keeps_as)
    after = AFTER if keeps_as else {"db": ["restored"]}
    for first in itertools.count():
        root = tmp_path / str(first)
        volumes = await with_data(root)
        with monkeypatch.context() as patch:
            crashes = FailingDisk(root, range(first, first + failures), patch).crashes
            expected = BEFORE if await restore(volumes, assigned) else after
        if failures > 1:
            volumes = await volumes_in(root)
        assert data(volumes) == expected
        for one in (volumes, *[await volumes_in(crash) for crash in crashes[first:]]):
            assert data(one) in (BEFORE, after)
            assert (await restore(one, assigned), data(one)) == ("", after)
        if first == len(crashes):
            break


@pytest.mark.parametrize("crashes", [False, True])
async def test_a_restore_replaces_a_stale_copy_and_does_not_expire_with_it(
    tmp_path, crashes
) -> None:
    async with volume_nodes(tmp_path) as (a, *_):
        await a.volumes.create("db")
        a.write("db", "present")
        a.assign(replace(STALE, restated_at=10.0))
        await a.volumes.membership.save()
        file = a.directory / "agent" / "volumes"
        stored = file.read_bytes()
        assert await restore(a.volumes) == ""
        if crashes:
            await a.stop()
            file.write_bytes(stored)
            await a.start()

        a.assign(replace(EXPIRED, restated_at=10.0))
        assert a.volumes.assigned.expired() == []
        a.assign(replace(CLAIMED, restated_at=20.0))
        await a.run_container("c1", "db", is_task=True)
        assert data(a.volumes) == AFTER


async def test_a_snapshot_that_cannot_fit_is_not_downloaded(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(Restic, "stored_bytes", AsyncMock(return_value=2**49))
    monkeypatch.setattr(Restic, "restore", download := AsyncMock())
    assigned = replace(KEEPING, source=replace(SOURCE, size_bytes=2**50))
    target = RestoreTarget(assigned, await volumes_in(tmp_path), SystemClock())
    await target.run()
    assert f"not enough space: {2**30} MiB more are needed" in target.progress.error
    assert (download.called, names_in(tmp_path)) == (False, [])


@pytest.mark.parametrize("error", [OSError(), KeyError("secret"), SystemFailureError("x" * 10**6)])
async def test_counts_are_throttled_and_any_error_is_reported(tmp_path, error: Exception) -> None:
    seen = []

    async def count(_: AssignedRestore, _staged: str, on_bytes: Callable[[int], None]) -> None:
        for done in (1, 2, 3):
            on_bytes(done)
            seen.append(target.progress.bytes_done)
        raise error

    target = RestoreTarget(ASSIGNED, await volumes_in(tmp_path), FakeClock(), count)
    await target.run()
    assert (seen, target.progress.bytes_done) == ([1, 1, 1], 3)
    assert 0 < len(target.progress.error) < 10**4
    assert "secret" not in target.progress.error
