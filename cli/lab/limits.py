"""A host's memory and disk rate: limits of the cgroup that contains its containers and, in a leaf, its swarmd."""

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path

from cli.lab.emulators import throttle
from cli.lab.programs import Emulator
from common.errors import ConflictError, SystemFailureError

_LEAF = "daemon"
_JOINS = 'echo $$ >"$0" && exec "$@"'


class Limits:
    """The limits of one host, in cgroup v1 or v2. Zero removes a limit."""

    def __init__(self, parent: str, namespace: str, root: Path = Path("/sys/fs/cgroup")) -> None:
        self._root, self._is_v2 = root, (root / "cgroup.controllers").exists()
        self._memory, self._io = (
            root / ("" if self._is_v2 else controller) / parent.lstrip("/")
            for controller in ("memory", "blkio")
        )
        self._leaves = sorted({self._memory / _LEAF, self._io / _LEAF})
        self._copier = Emulator("throttle.py", namespace, str(self._io))

    def check(self) -> None:
        """Raises ``SystemFailureError`` unless the machine has both controllers."""
        if self._is_v2:
            controllers = (self._root / "cgroup.controllers").read_text().split()
            has_both = "memory" in controllers and "io" in controllers
        else:
            files = ("memory/memory.limit_in_bytes", f"blkio/{throttle.FILES[0]}")
            has_both = all((self._root / name).exists() for name in files)
        if not has_both:
            raise SystemFailureError(
                f"--memory and --disk-rate need the cgroup controllers memory and io (v1: blkio) in {self._root}"
            )

    def enclose(self, pids: Iterable[int]) -> None:
        """Creates the cgroups, and moves these processes there."""
        if self._is_v2:
            (self._root / "cgroup.subtree_control").write_text("+memory +io")
        for leaf in self._leaves:
            leaf.mkdir(parents=True, exist_ok=True)
        for pid in pids:
            for leaf in self._leaves:
                with contextlib.suppress(ProcessLookupError):
                    (leaf / "cgroup.procs").write_text(str(pid))

    def command_prefix(self) -> list[str]:
        """Runs a program in the cgroups."""
        return [
            word for leaf in self._leaves for word in ("sh", "-c", _JOINS, f"{leaf}/cgroup.procs")
        ]

    def set_memory(self, size_bytes: int) -> None:
        """Limits the memory, without swap.

        Raises:
            ConflictError: the host uses more; cgroup v2 kills processes instead.
        """
        if self._is_v2:
            (self._memory / "memory.max").write_text(str(size_bytes or "max"))
            self._set_swap("memory.swap.max", 0 if size_bytes else "max")
            return
        self._set_swap("memory.memsw.limit_in_bytes", -1)  # it can never be the lower one
        try:
            (self._memory / "memory.limit_in_bytes").write_text(str(size_bytes or -1))
        except OSError as error:
            raise ConflictError(
                f"cannot limit the memory of {self._memory.name}: {error.strerror}",
                hint="if the host uses more than that, stop its tasks or kill it first",
            ) from error
        self._set_swap("memory.memsw.limit_in_bytes", size_bytes or -1)

    def _set_swap(self, name: str, value: int | str) -> None:
        if (self._memory / name).exists():  # only with swap accounting
            (self._memory / name).write_text(str(value))

    def set_disk_rate(self, device: int, bytes_per_second: int) -> None:
        """Limits reads and writes of the host's own loop device, each to this rate."""
        number = f"{os.major(device)}:{os.minor(device)}"
        if self._is_v2:
            rate = bytes_per_second or "max"
            (self._io / "io.max").write_text(f"{number} rbps={rate} wbps={rate}")
            return
        rule = f"{number} {bytes_per_second}"
        self._copier.stop()
        for name in throttle.FILES:
            (self._io / name).write_text(rule)
        throttle.write_rule(self._io, rule)
        self._writeback.write_text(rule)
        if bytes_per_second:
            self._copier.start()

    def release_disk(self, device: int) -> None:
        """Removes the only rule that outlives the cgroup, and would slow down the loop device's next user."""
        if (self._io / _LEAF).exists() and self._writeback.exists():
            self._writeback.write_text(f"{os.major(device)}:{os.minor(device)} 0")

    @property
    def _writeback(self) -> Path:
        """In cgroup v1, the root cgroup writes dirty pages back."""
        return self._root / "blkio" / throttle.FILES[1]
