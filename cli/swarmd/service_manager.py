"""The service manager that started swarmd: notifications, sockets and shutdowns (``sd_notify``, ``sd_listen_fds``)."""

import asyncio
import logging
import os
import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from common.errors import SystemFailureError
from worker.shim.scope import ask_systemd

READY: Final = "READY=1"
STOPPING: Final = "STOPPING=1"
FIRST_DESCRIPTOR: Final = 3
"""SD_LISTEN_FDS_START."""
OPENRC_RUNLEVEL: Final = Path("/run/openrc/softlevel")
"""OpenRC enters the runlevel "shutdown" before it stops any service, also for a reboot."""

log = logging.getLogger("swarmd")


class ServiceManager:
    """The service manager's notification socket (``NOTIFY_SOCKET``), if any."""

    def __init__(
        self, environment: Mapping[str, str] = os.environ, runlevel: Path = OPENRC_RUNLEVEL
    ) -> None:
        self._address = environment.get("NOTIFY_SOCKET", "")
        self._runlevel = runlevel if "RC_SVCNAME" in environment else None

    async def is_host_shutting_down(self) -> bool | None:
        """Whether swarmd is stopped for a shutdown or reboot of the host; None if no service manager can tell."""
        try:
            if self._address:
                command = ("systemctl", "show", "--property=SystemState", "--value")
                return await ask_systemd(command) == "stopping"
            if self._runlevel is not None:
                return (await asyncio.to_thread(self._runlevel.read_text)).strip() == "shutdown"
        except (SystemFailureError, OSError) as error:
            log.warning("cannot tell whether the host shuts down", extra={"reason": error})
        return None

    def extend_timeout(self, seconds: float) -> None:
        """Keeps systemd from killing swarmd for so long from now, whatever ``TimeoutStopSec`` says."""
        self.notify(f"EXTEND_TIMEOUT_USEC={int(seconds * 1_000_000)}")

    def notify(self, state: str) -> None:
        """Sends a state without blocking; a failure is only logged."""
        if not self._address:
            return
        address = self._address
        if address.startswith("@"):
            address = "\0" + address[1:]  # a name of the kernel's abstract namespace, unix(7)
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sender:
                sender.settimeout(0)
                sender.sendto(state.encode(), address)
        except OSError as error:
            log.warning(
                "cannot notify the service manager", extra={"state": state, "reason": error}
            )


def unix_sockets(
    environment: Mapping[str, str] = os.environ, first: int = FIRST_DESCRIPTOR
) -> dict[Path, socket.socket]:
    """The unix sockets that the service manager passed to swarmd (socket activation), by path.

    They belong to the service manager: their files stay when swarmd exits, and clients wait for the next one.
    """
    if environment.get("LISTEN_PID") != str(os.getpid()):
        return {}
    found = {}
    for descriptor in range(first, first + int(environment.get("LISTEN_FDS", "0"))):
        os.set_inheritable(descriptor, False)  # noqa: FBT003 - the signature is Python's
        one = socket.socket(fileno=descriptor)
        if one.family != socket.AF_UNIX or one.type != socket.SOCK_STREAM:
            log.warning(
                "ignoring a socket from the service manager: not a Unix stream socket",
                extra={"socket": one},
            )
            one.close()
            continue
        found[Path(one.getsockname())] = one
    return found
