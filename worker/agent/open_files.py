"""Finds out whether a container has files of a volume open for writing, as a database does."""

import asyncio
import logging
import os
import stat
from collections.abc import Collection, Iterator, Sequence

from common.errors import SwarmdError
from worker.agent.interfaces import Containers

DESCRIPTORS_MAX = 100_000
"""A container with more open files counts as a writer."""
_log = logging.getLogger(__name__)


async def is_writing(containers: Containers, container_id: str, volumes: Collection[str]) -> bool:
    """Whether a process of the container has a file of these volumes open for writing; True if that is unknown."""
    container = containers.get(container_id)
    if container is None or not container.is_active:
        return False
    below = tuple(
        f"{point.destination.rstrip('/')}/" for point in container.mounts if point.name in volumes
    )
    try:
        return await asyncio.to_thread(
            writes_below, await containers.processes(container_id), below
        )
    except (SwarmdError, OSError) as error:
        _log.info("cannot list the open files of container %s: %s", container_id, error)
        return True


def writes_below(pids: Sequence[int], directories: tuple[str, ...]) -> bool:
    """Whether one of the processes has a regular file open for writing below these directories of its own root."""
    for count, link in enumerate(_descriptors(pids)):
        if count >= DESCRIPTORS_MAX:
            return True
        try:
            # The mode of the link is the mode in which the file was opened.
            is_writable = os.lstat(link).st_mode & stat.S_IWUSR
            is_below = is_writable and os.readlink(link).startswith(directories)  # noqa: PTH115 - the link's text
            if is_below and stat.S_ISREG(os.stat(link).st_mode):  # noqa: PTH116 - a plain string
                return True
        except (FileNotFoundError, ProcessLookupError):  # closed meanwhile
            continue
    return False


def _descriptors(pids: Sequence[int]) -> Iterator[str]:
    for pid in pids:
        try:
            with os.scandir(f"/proc/{pid}/fd") as entries:
                yield from (entry.path for entry in entries)
        except (FileNotFoundError, ProcessLookupError):  # it has exited
            continue
