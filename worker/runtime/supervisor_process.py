"""Starts, finds and upgrades the supervisor, a shim (``worker.shim.process``). Containers outlive the connection."""

import socket
import sys
from pathlib import Path

from typing_extensions import override

from common.errors import ConflictError
from common.system.clock import Clock
from common.system.process_limits import INITIAL_NOFILE_LIMIT
from worker.runtime import wire
from worker.shim import frames
from worker.shim.client import Link, ProcessLostError, check_root
from worker.shim.process import (
    AGAIN_SECONDS,
    SHIM_SOURCES,
    START_SECONDS,
    ShimProcess,
    code_stamp,
)

PROGRAM = Path(__file__).resolve().parent / "supervisor" / "main.py"
SOURCES = (
    "runtime/supervisor/**/*.py",
    "runtime/init/*.py",
    "runtime/capabilities.py",
    "runtime/wire.py",
    *SHIM_SOURCES,
    "kernel/cgroup/d*.py",
    "kernel/cgroup/interface.py",
    "kernel/cgroup/parent.py",
    "kernel/cgroup/v[12]*.py",
    "kernel/fs/overlay.py",
    "kernel/fs/overlay_features.py",
    "kernel/syscalls.py",
    "kernel/user_namespaces.py",
    "kernel/vfork.py",
)
"""What the supervisor runs, containers' first processes included: a change of any of it replaces the program."""


class SupervisorProcess(ShimProcess):
    """The supervisor of one exec root, and the connection to it."""

    name = title = wire.NAME
    protocol = wire.PROTOCOL
    handover = wire.HANDOVER
    unpacks_archives = True
    """False for one of release 0.3.0 whose upgrade has failed: it would mount an empty file."""

    def __init__(self, exec_root: Path, cgroup_parent: str, clock: Clock) -> None:
        super().__init__(exec_root, clock, supervisor_stamp())
        self._cgroup_parent = cgroup_parent

    @override
    def command(self) -> list[str]:
        descriptors = str(INITIAL_NOFILE_LIMIT[0])
        arguments = (str(self._exec_root), self._cgroup_parent, self.stamp, descriptors)
        return [sys.executable, *frames.FLAGS, str(PROGRAM), *arguments]

    async def dial(self) -> socket.socket:
        """Opens a further connection; retries while the supervisor's backlog is full."""
        deadline = self._clock.monotonic() + START_SECONDS
        peer = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            peer.setblocking(False)  # noqa: FBT003 - the signature is Python's
            while True:
                try:
                    peer.connect(str(self.socket))
                except BlockingIOError:
                    if self._clock.monotonic() > deadline:
                        raise
                    await self._clock.sleep(AGAIN_SECONDS)
                else:
                    check_root(peer, self.socket)
                    return peer
        except OSError as error:
            peer.close()
            raise ProcessLostError(wire.NAME) from error
        except BaseException:
            peer.close()
            raise

    @override
    async def _greeted(self, found: Link, hello: dict[str, object]) -> Link:
        """Replaces a supervisor with another cgroup parent, if it runs no containers."""
        parent = hello["parent"]
        if parent == self._cgroup_parent:
            linked = await super()._greeted(found, hello)
            self.unpacks_archives = linked is not found or "archives" in hello
            return linked
        message = f"the supervisor on {self._exec_root} runs containers in {parent}"
        hint = f"start with --cgroup-parent {parent}, or stop those containers first"
        return await self._begin_anew(found, ConflictError(message, hint=hint))

    @override
    def _successor(self, protocol: int) -> object:
        is_told = protocol >= wire.PROTOCOL_WITH_HANDOVER
        return super()._successor(protocol) if is_told else self.command()


def supervisor_stamp() -> str:
    """A checksum of the supervisor's code."""
    return code_stamp(SOURCES)
