"""Whatever a snapshot contains, restoring it writes only to the staging directory."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from common.errors import InvalidInputError
from common.model.restore import AssignedRestore, RestoreSource
from common.restic.client import Restic
from common.restic.layout import volume_repository
from worker.volumes.restores import confine_main
from worker.volumes.restores.fetch import fetch

STEPS = {
    "a path outside": "echo new > {outside}/file",
    "a relative path": "echo new > ../outside/file",
    "a symbolic link": "ln -s {outside} link && echo new > link/file",
    "a link into another mount namespace": "ln -s /proc/{pid}/root{outside} link && echo new > link/file",
    "the mode behind a link": "ln -s {outside}/file link && chmod 777 link",
    "a hard link": "ln {outside}/file link && echo new > link",
    "a device node": "mknod null c 1 3 && echo new > null",
}
"""What restic would do for a tree that lists the same name twice, or a name with a slash."""


@pytest.mark.parametrize("case", STEPS)
def test_the_confined_process_cannot_write_elsewhere(tmp_path: Path, case: str) -> None:
    staged, outside = tmp_path / "staged", tmp_path / "outside"
    for directory in (staged, outside):
        directory.mkdir()
    (outside / "file").write_text("old")
    before = (outside / "file").stat()
    script = (
        f"cd {staged} && echo ok > inside && {STEPS[case].format(outside=outside, pid=os.getpid())}"
    )
    command = [sys.executable, "-I", "-S", confine_main.__file__, staged, "/bin/sh", "-c", script]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode != 0, (staged / "inside").read_text()) == (True, "ok\n"), done.stderr
    assert (outside / "file").stat() == before


async def test_only_a_real_data_directory_becomes_the_volume(tmp_path: Path) -> None:
    location = str(tmp_path / "repository")
    restic = Restic(volume_repository(location, "db", "key", {}), tmp_path / "cache")
    await restic.init()
    (outside := tmp_path / "outside").mkdir()

    async def restored(name: str) -> Path:
        names = [path.name for path in (tmp_path / name).iterdir()]
        snapshot_id = (await restic.backup(tmp_path / name, names)).snapshot_id
        source = RestoreSource(
            backup_id="b",
            volume="db",
            series="db",
            snapshot_id=snapshot_id,
            key="key",
            size_bytes=2**50,  # as with sparse files: it fits all the same
        )
        assigned = AssignedRestore(
            id="r.1", volume_restore_id="r", name="db", source=source, repository=location
        )
        (staged := tmp_path / f"staging-{name}/_data").mkdir(parents=True)
        await fetch(assigned, str(staged), lambda _: None)
        return staged

    (data := tmp_path / "good/_data").mkdir(mode=0o710, parents=True)
    os.chown(data, 70, 71)
    (data / "file").write_text("rows")
    os.setxattr(data / "file", "user.colour", b"blue")
    (data / "hard").hardlink_to(data / "file")
    (data / "link").symlink_to(outside)
    (data.parent / "record.new").symlink_to(outside / "record")
    staged = await restored("good")
    assert [path.name for path in staged.parent.iterdir()] == ["_data"]
    assert (staged.stat().st_uid, staged.stat().st_mode & 0o777) == (70, 0o710)
    assert ((staged / "hard").samefile(staged / "file"), (staged / "link").readlink()) == (
        True,
        outside,
    )
    assert os.getxattr(staged / "file", "user.colour") == b"blue"

    (tmp_path / "bad").mkdir()
    (tmp_path / "bad/_data").symlink_to(outside)
    with pytest.raises(InvalidInputError, match="no directory _data"):
        await restored("bad")
    assert not list(outside.iterdir())
