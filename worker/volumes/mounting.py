"""Mounts and unmounts the file system that a volume's options name.

A mount of a network file system can block for as long as the server does not answer. So a process of its own does
it, which can be killed.
"""

import errno
import json
import socket
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import asdict, replace
from pathlib import Path

from common.errors import SystemFailureError
from worker.kernel.fs.mount_points import is_mounted
from worker.kernel.syscalls import MNT_DETACH, UMOUNT_NOFOLLOW, umount
from worker.volumes.options import BIND, MountPlan, plan_of

MOUNT_SECONDS_MAX = 60.0
MOUNT_ERROR_BYTES_MAX = 4096
_PROGRAM = Path(__file__).with_name("mount_main.py")
_FLAGS = ("-S", "-E", "-P")
_SECRET_WORDS = ("password=", "pass=")


class MountOptions:
    """Implements ``worker.volumes.disk.Mounting`` in the calling thread's mount namespace. Its methods block."""

    def mount(self, options: Mapping[str, str], directory: str) -> None:
        """Mounts the options on a directory; does nothing for a volume without options.

        Raises:
            SystemFailureError: the kernel or a server refuses, or takes too long.
        """
        plan = plan_of(options)
        if plan is None or is_mounted(directory):
            return
        reason = _try(_resolved(plan), directory)
        if reason:
            raise SystemFailureError(
                f"failed to mount local volume: mount {plan.device}:{directory}, "
                f"data: {_without_secrets(plan.data)}: {reason}",
                hint=_hint(plan),
            )

    def unmount(self, directory: str) -> None:
        """Unmounts a directory; does nothing if nothing is mounted.

        Raises:
            OSError: the kernel refused.
        """
        while True:  # Mounts can lie on each other.
            try:
                umount(directory, MNT_DETACH | UMOUNT_NOFOLLOW)
            except OSError as error:
                is_done = error.errno in (errno.EINVAL, errno.ENOENT)
                if is_done or (error.errno == errno.EPERM and not is_mounted(directory)):
                    return
                raise


def _resolved(plan: MountPlan) -> MountPlan:
    """Replaces the server's name by its address: the kernel resolves no names."""
    name = plan.address
    if not name:
        return plan
    try:
        address = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)[0][4][0]
    except (OSError, UnicodeError) as error:
        raise SystemFailureError(
            f"error resolving passed in network volume address: lookup {name}: {error}"
        ) from error
    words = (f"addr={address}" if word == f"addr={name}" else word for word in plan.data.split(","))
    return replace(plan, data=",".join(words))


def _try(plan: MountPlan, directory: str) -> str:
    """Mounts; returns an error message or ""."""
    order = json.dumps({**asdict(plan), "directory": directory})
    command = [sys.executable, *_FLAGS, str(_PROGRAM)]
    try:
        done = subprocess.run(
            command,
            input=order.encode(),
            capture_output=True,
            timeout=MOUNT_SECONDS_MAX,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return f"no response within {MOUNT_SECONDS_MAX:.0f} seconds"
    if done.returncode == 0:
        return ""
    output = done.stderr[:MOUNT_ERROR_BYTES_MAX].decode(errors="replace").strip()
    return output.splitlines()[-1] if output else f"mount exited with code {done.returncode}"


def _without_secrets(data: str) -> str:
    return ",".join(
        f"{word.partition('=')[0]}=********" if word.startswith(_SECRET_WORDS) else word
        for word in data.split(",")
    )


def _hint(plan: MountPlan) -> str | None:
    known = Path("/proc/filesystems").read_text().split()
    if not plan.flags & BIND and plan.kind not in known:
        return f'the kernel does not support the file system type "{plan.kind}"'
    return None
