"""Staged directories become volumes atomically, and never replace data."""

from pathlib import Path

import pytest

from common.errors import ConflictError, InvalidInputError
from tests.worker.volumes.test_local import content, mount, names_in, volumes_in, write
from worker.volumes.volume import Volume

RECORD = Volume(name="db", created_at=7.0, labels={"a": "1"})


async def install(volumes, record=RECORD, data=b"new"):
    async with volumes.staging.directory("key") as staged:
        write(staged, "file", data)
        await volumes.staging.install(staged, record)


async def test_an_installed_volume_survives_a_restart(tmp_path):
    await install(await volumes_in(tmp_path))

    assert names_in(tmp_path) == ["db"]
    again = await volumes_in(tmp_path)
    assert (again.get("db"), content(again.path("db"))) == (RECORD, ["new"])


async def test_it_replaces_an_empty_volume_unless_a_container_runs_with_it(tmp_path):
    volumes = await volumes_in(tmp_path)
    await volumes.acquire(mount("db"), "c1", layers=())
    await volumes.begin("db", "c1", destination="/data", read_only=False)
    with pytest.raises(ConflictError, match="in use"):
        await install(volumes)

    await volumes.end("c1")
    await install(volumes)

    assert (content(volumes.path("db")), volumes.users("db")) == (["new"], {"c1"})
    assert names_in(tmp_path) == ["db"]


async def test_it_refuses_to_replace_data_or_to_leave_the_root(tmp_path):
    volumes = await volumes_in(tmp_path)
    await install(volumes, data=b"old")

    with pytest.raises(ConflictError, match="not empty"):
        await install(volumes)
    with pytest.raises(InvalidInputError):
        await install(volumes, Volume(name="../db", created_at=1.0))

    assert (content(volumes.path("db")), names_in(tmp_path)) == (["old"], ["db"])


class PowerCut(BaseException):
    pass


@pytest.mark.parametrize(("renames", "created_at"), [(1, None), (2, None), (3, 7.0)])
async def test_a_crash_at_any_rename_leaves_one_whole_volume(
    tmp_path, monkeypatch, renames, created_at
):
    volumes = await volumes_in(tmp_path)
    old = await volumes.create("db")
    staged = volumes._disk.stage("key")
    write(staged, "file", b"new")
    rename, done = Path.rename, []

    def rename_until_the_cut(path, target):
        if len(done) == renames:
            raise PowerCut
        done.append(rename(path, target))

    with monkeypatch.context() as patched, pytest.raises(PowerCut):  # noqa: PT012
        patched.setattr(Path, "rename", rename_until_the_cut)
        volumes._disk.install(staged, RECORD)

    again = await volumes_in(tmp_path)
    expected = (RECORD, ["new"]) if created_at else (old, [])
    assert (again.get("db"), content(again.path("db"))) == expected
    assert names_in(tmp_path) == ["db"]
