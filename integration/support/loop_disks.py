"""Scratch file systems on loop devices."""

import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from cli.lab.programs import run

MKFS = {
    "ext4": ("mkfs.ext4", "-b4096", "-Elazy_itable_init=0,lazy_journal_init=0"),
    "xfs": ("mkfs.xfs",),
    "xfs-without-reflink": ("mkfs.xfs", "-mreflink=0"),
    "btrfs": ("mkfs.btrfs",),
}


@contextmanager
def loop_disk(
    kind: str, megabytes: int, image: Path, path: Path, *, is_sparse: bool = True
) -> Iterator[Path]:
    """Mounts a new file system at ``path``. Skips the test if its tools are missing."""
    mkfs, *options = MKFS[kind]
    if not shutil.which(mkfs):
        pytest.skip(f"{mkfs} is not installed")
    with ExitStack() as cleanup:
        with image.open("wb") as file:
            cleanup.callback(image.unlink)
            file.truncate(megabytes * 1024**2)
            run(mkfs, "-q", *options, image)
            if not is_sparse:
                os.posix_fallocate(file.fileno(), 0, megabytes * 1024**2)
        path.mkdir(exist_ok=True)
        run("mount", "-o", "loop", image, path)
        cleanup.callback(run, "umount", "-l", path)
        yield path
