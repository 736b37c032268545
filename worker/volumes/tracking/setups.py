"""The set-ups on which change tracking is used, and its self-test. All calls block."""

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from common.errors import ConflictError
from common.system.descriptors import closing_fd
from worker.kernel.fs.block_trace import BlockTrace, Disk, EventsLostError
from worker.kernel.fs.extent_map import read_map
from worker.kernel.fs.file_ranges import flush, open_unlinked
from worker.kernel.fs.filesystems import EXT4, XFS, magic_of
from worker.kernel.fs.ranges import common, merged

_DISKS: Final = re.compile(r"loop\d+|[vs]d[a-z]+|nvme\d+n\d+")
_OPTIONS: Final = re.compile(r"\b(data=journal|rtdev|max_open_zones)\b")
_TEST_BYTES: Final = 64 * 1024


def disk_of(directory: int) -> Disk:
    """The disk to trace for a directory.

    Raises:
        ConflictError: change tracking is not known to work there.
        OSError: sysfs cannot be read.
    """
    if magic_of(directory) not in (EXT4, XFS):
        raise ConflictError("the file system is neither ext4 nor XFS")
    device = os.fstat(directory).st_dev
    number = f"{os.major(device)}:{os.minor(device)}"
    path = Path("/sys/dev/block", number).resolve(strict=True)
    mounts = Path("/proc/self/mountinfo").read_text(encoding="ascii", errors="replace")
    options = [line.split()[-1] for line in mounts.splitlines() if line.split()[2] == number]
    if magic_of(directory) == EXT4:  # mountinfo lacks the defaults from the superblock
        options.append(Path("/proc/fs/ext4", path.name, "options").read_text(encoding="ascii"))
    if option := _OPTIONS.search(" ".join(options)):
        raise ConflictError(f"the file system is mounted with {option[0]}")
    is_partition = (path / "partition").exists()
    disk = Disk(path.parent, int((path / "start").read_text())) if is_partition else Disk(path, 0)
    if not is_tested(disk.path):
        raise ConflictError(f"it is not tested on devices like {disk.path.name}")
    return disk


def is_tested(disk: Path) -> bool:
    """Whether ``./test.sh vm observing`` has a device like this one in sysfs."""

    def has(pattern: str, *prefixes: str) -> bool:
        return any(path.read_text().startswith(prefixes) for path in disk.glob(pattern))

    if has("queue/dax", "1") or has("queue/zoned", "host-"):
        return False
    if (disk / "mq").exists():  # NVMe multipath lacks it
        return bool(_DISKS.fullmatch(disk.name))
    if has("dm/uuid", "LVM-"):  # thin, cached and RAID volumes consist of other volumes
        return not has("slaves/*/dm/uuid", "LVM-")
    return has("dm/uuid", "CRYPT-LUKS") or has("md/level", "raid1\n")


def self_test(trace: BlockTrace, directory: int) -> None:
    """Overwrites an unlinked file, and looks for its sectors in a new trace.

    Raises:
        ConflictError: they are missing.
        EventsLostError: as the trace does.
        OSError: the disk is full or failed.
    """
    with closing_fd(open_unlinked(directory)) as file:
        for _ in range(2):
            with suppress(EventsLostError):  # of writes that began before the trace
                trace.drain()
            os.pwrite(file, os.urandom(_TEST_BYTES), 0)
            flush(file)
        found = read_map(file, _TEST_BYTES)
        placed = found.placed if found else ()
        sectors = merged((start + shift, end + shift) for start, end, shift in placed)
        if sum(end - start for start, end in common(sectors, trace.drain())) != _TEST_BYTES:
            raise ConflictError("the self-test has failed: the trace lacks a write")
