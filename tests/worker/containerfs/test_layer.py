"""The layer writer of ``build`` and ``commit``: it writes nothing that an unpacker refuses."""

import io
import os
import stat
import tarfile
from pathlib import Path
from typing import Any

import pytest

from common.errors import InvalidInputError, SystemFailureError
from tests.support.privileges import IS_ROOT
from worker.build.layer_archive import make_archive
from worker.build.mount_points import LowerLayers
from worker.containerfs.diff import write_layer
from worker.containerfs.layer import LayerRules, pack_layer
from worker.images.limits import DEFAULT_LIMITS, Limits
from worker.images.unpack import unpack


@pytest.fixture
def upper(tmp_path: Path) -> Path:
    made = tmp_path / "upper"
    (made / "d" / ("long" * 40)).mkdir(parents=True)
    (made / "d/file").write_text("text")
    (made / "d/twin").hardlink_to(made / "d/file")
    (made / "link").symlink_to("d/file")
    os.mkfifo(made / "fifo")
    (tmp_path / "lower").mkdir()
    return made


def committed(upper: Path) -> bytes:
    out = io.BytesIO()
    held = [os.open(path, os.O_RDONLY) for path in (upper, upper.with_name("lower"))]
    try:
        write_layer(held[0], held[1], out.write)
    finally:
        for one in held:
            os.close(one)
    return out.getvalue()


def packed(upper: Path, **rules: Any) -> bytes:
    out, held = io.BytesIO(), os.open(upper, os.O_RDONLY)
    try:
        given = LayerRules(exists_below=lambda _: False, leave_out=lambda *_: None, **rules)
        pack_layer(held, out.write, given)
    finally:
        os.close(held)
    return out.getvalue()


def test_build_and_commit_give_the_same_layer_and_it_unpacks(upper: Path, tmp_path: Path) -> None:
    os.utime(upper / "d/file", (0, 2**33 + 5))
    (upper / "d/up").symlink_to("../../../etc")
    if IS_ROOT:
        os.mknod(upper / ("x" * 255), stat.S_IFCHR, 0)  # a whiteout
    built = make_archive(upper, tmp_path / "blob", LowerLayers([]))
    (tmp_path / "out").mkdir()
    archive = io.BytesIO(committed(upper))
    found = unpack(archive, str(tmp_path / "out"), DEFAULT_LIMITS, marked_end=True)
    assert (found.diff_id, found.size_bytes) == (built.diff_id, built.size_bytes)
    assert (tmp_path / "out/link").samefile(tmp_path / "out/d/twin")


def test_a_file_with_the_name_of_a_whiteout_does_not_become_one(
    upper: Path, tmp_path: Path
) -> None:
    (upper / ".wh.etc/inner").mkdir(parents=True)
    with pytest.raises(SystemFailureError, match="is named like a whiteout"):
        committed(upper)
    built = make_archive(upper, tmp_path / "blob", LowerLayers([]))
    assert built.left_out == ("/.wh.etc is named like a whiteout and cannot be stored in an image",)
    assert not (upper / ".wh.etc").exists()
    with tarfile.open(tmp_path / "blob") as archive:
        assert not [name for name in archive.getnames() if ".wh." in name]


@pytest.mark.parametrize("limits", [Limits(layer_entries=3), Limits(layer_bytes=2048)])
def test_a_layer_that_no_node_would_unpack_is_refused(upper: Path, limits: Limits) -> None:
    with pytest.raises(InvalidInputError, match="the layer has more than"):
        packed(upper, limits=limits)
