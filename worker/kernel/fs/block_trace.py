"""The completed writes of one disk, from the kernel's block tracepoint in a private trace instance. All calls block."""

import errno
import os
import re
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final, NamedTuple

from common.system.descriptors import closing_fd
from common.system.stopwatch import Stopwatch
from worker.kernel.fs.private_mounts import in_private_mounts
from worker.kernel.fs.ranges import Range, merged
from worker.kernel.syscalls import mount

BUFFER_KIB: Final = 2048
"""For each CPU: about 35,000 writes."""
BUFFERS_KIB_MAX: Final = 32 * 1024
TEXT_BYTES_MAX: Final = 16 * 1024 * 1024
"""Of one drain. It ends even if the disk is faster than this process."""
LATE_EVENT_SECONDS: Final = 0.05
"""How long a write that the disk has counted may take to appear in the trace."""
_TRACEFS: Final = "/sys/kernel/tracing"
_PREFIX: Final = "swarmd-"
_SECTOR_BYTES: Final = 512
_SECTORS_WRITTEN: Final = 6
_EVENT: Final = re.compile(
    rb"^block_\w+_complete: \d+,\d+ (\w+) (?:\(\) )?(\d+) \+ (\d+) ", re.MULTILINE
)


class Disk(NamedTuple):
    """The device that completes the writes of a file system."""

    path: Path
    """In sysfs."""
    first_sector: int
    """Of the file system's partition."""


class EventsLostError(Exception):
    """A drain may lack writes. The next one is complete again."""


class BlockTrace:
    """If the process is killed, the kernel stops the trace and frees its buffer."""

    def __init__(self, disk: Disk) -> None:
        """Raises ``OSError`` if the kernel refuses."""
        self._disk, self._surplus = disk, 0
        remove_unused_instances()
        with ExitStack() as cleanup:
            tracefs = cleanup.enter_context(closing_fd(_open_tracefs()))
            self.instance = Path(
                f"/proc/self/fd/{tracefs}/instances/{_PREFIX}{os.urandom(8).hex()}"
            )
            self.instance.mkdir()
            cleanup.callback(_remove, self.instance)
            self._pipe = os.open(self.instance / "trace_pipe", os.O_RDONLY | os.O_NONBLOCK)
            cleanup.callback(os.close, self._pipe)
            cleanup.callback(os.close, os.open(self.instance / "free_buffer", os.O_WRONLY))
            self._enable()
            self._counted = self._sectors_written()
            self.close = cleanup.pop_all().close

    def _enable(self) -> None:
        major, minor = map(int, (self._disk.path / "dev").read_text().split(":"))
        event = (
            f"events/block/block_{'rq' if (self._disk.path / 'mq').exists() else 'bio'}_complete"
        )
        settings = {
            "options/disable_on_free": 1,
            "options/overwrite": 1,  # only then does the pipe report a loss
            "options/context-info": 0,  # a process chooses its own name, and could forge a line
            "buffer_size_kb": min(BUFFER_KIB, BUFFERS_KIB_MAX // (os.cpu_count() or 1)),
            f"{event}/filter": f'dev == {major << 20 | minor} && nr_sector > 0 && !(rwbs ~ "R*")',
            f"{event}/enable": 1,
        }
        for name, value in settings.items():
            (self.instance / name).write_text(str(value))

    def _sectors_written(self) -> int:
        return int((self._disk.path / "stat").read_bytes().split()[_SECTORS_WRITTEN])

    def drain(self) -> list[Range]:
        """The bytes of the file system's device that were written or discarded since the previous drain.

        Raises:
            EventsLostError: the buffer has overflowed, or the disk has counted more than the trace has.
            OSError: the trace or the disk is gone.
        """
        before, self._counted = self._counted, self._sectors_written()
        expected, self._surplus = self._counted - before - self._surplus, 0
        watch, events = Stopwatch(), self._events()
        deadline = watch.read() + LATE_EVENT_SECONDS
        while (
            traced := sum(int(count) for kind, _, count in events if b"D" not in kind)
        ) < expected:
            if watch.read() > deadline:
                self._counted = self._sectors_written()
                raise EventsLostError(f"the trace lacks {expected - traced} written sectors")
            watch.sleep(LATE_EVENT_SECONDS / 20)
            events += self._events()
        # Writes may have ended during the drain. An older surplus would hide a loss.
        self._surplus = min(traced - expected, traced)
        sectors = ((int(at) - self._disk.first_sector, int(count)) for _, at, count in events)
        return merged((at * _SECTOR_BYTES, (at + count) * _SECTOR_BYTES) for at, count in sectors)

    def _events(self) -> list[tuple[bytes, bytes, bytes]]:
        text = bytearray()
        with suppress(BlockingIOError):
            while len(text) < TEXT_BYTES_MAX and (piece := os.read(self._pipe, 1 << 16)):
                text += piece
        events = _EVENT.findall(bytes(text))
        if len(text) >= TEXT_BYTES_MAX or len(events) != text.count(b"\n"):
            self._counted = self._sectors_written()
            raise EventsLostError("the trace has overflowed, or has an unknown line")
        return events


def _open_tracefs() -> int:
    """It mounts nothing that others see."""

    def opened() -> int:
        if not os.path.ismount(_TRACEFS):
            mount("tracefs", _TRACEFS, "tracefs")
        return os.open(_TRACEFS, os.O_RDONLY | os.O_DIRECTORY)

    return opened() if os.path.ismount(_TRACEFS) else in_private_mounts(opened)


def remove_unused_instances() -> None:
    """Removes those that a killed swarmd has left.

    Raises:
        OSError: the kernel has no tracefs, or refuses it.
    """
    with closing_fd(_open_tracefs()) as tracefs:
        for instance in Path(f"/proc/self/fd/{tracefs}/instances").glob(f"{_PREFIX}*"):
            _remove(instance)


def _remove(instance: Path) -> None:
    try:
        instance.rmdir()
    except OSError as error:
        if error.errno not in (errno.EBUSY, errno.ENOENT, errno.ENODEV):  # in use, or gone
            raise
