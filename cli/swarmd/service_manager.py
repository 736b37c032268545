"""The service manager that started swarmd: notifications and sockets (``sd_notify(3)``, ``sd_listen_fds(3)``)."""

import logging
import os
import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Final

READY: Final = "READY=1"
STOPPING: Final = "STOPPING=1"
FIRST_DESCRIPTOR: Final = 3
"""SD_LISTEN_FDS_START."""

log = logging.getLogger("swarmd")


class ServiceManager:
    """The service manager's notification socket (``NOTIFY_SOCKET``), if any."""

    def __init__(self, environment: Mapping[str, str] = os.environ) -> None:
        self._address = environment.get("NOTIFY_SOCKET", "")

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
