"""Runs a command that can write only below one directory. Arguments: the directory, then the command.

restic runs as root and creates whatever the repository lists: a symbolic link or a device node, and then a file of the
same name. Here every other mount is read-only, and the directory neither follows links nor opens devices.
"""

import os
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3]))

from worker.kernel import syscalls

_MOUNT_ATTR_NOSYMFOLLOW = 0x00200000
_INERT = syscalls.MOUNT_ATTR_NODEV | syscalls.MOUNT_ATTR_NOSUID


def confine(directory: str) -> None:
    """Moves this process into a mount namespace in which only the directory is writable."""
    syscalls.unshare(syscalls.CLONE_NEWNS)
    root = os.open("/", os.O_PATH)
    syscalls.set_mount(root, propagation=syscalls.MS_PRIVATE, recursive=True)
    writable = syscalls.open_tree(directory, recursive=False)
    syscalls.set_mount(writable, attributes=_INERT | _MOUNT_ATTR_NOSYMFOLLOW, recursive=False)
    syscalls.set_mount(root, attributes=_INERT | syscalls.MOUNT_ATTR_RDONLY, recursive=True)
    syscalls.move_mount(writable, os.open(directory, os.O_PATH))


def main(directory: str, *command: str) -> str:
    """Replaces this process with the command; returns only with an error message."""
    try:
        confine(directory)
        os.execv(command[0], command)  # noqa: S606 - the daemon's own command
    except OSError as error:
        return f"cannot confine the restore to its directory: {error}"


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
