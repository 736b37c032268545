"""The one way in which a node deletes a copy of a volume by itself, and how it marks the data that it keeps instead.

The rule: a node deletes a copy only after newer data has been read. Either the managers' order says that another node
has read it (``manager.volumes.deletion`` explains why that is safe), or this node is about to install that data and
finds files in it. A missing assignment is no order, since the managers may have lost the record in a rollback.
The managers also order the deletion of a standby that a user has asked for.
"""

import logging
from collections.abc import Awaitable, Callable, Container, Mapping
from datetime import UTC, datetime
from itertools import count
from typing import Final

from common.errors import SwarmdError
from common.model.clone import CLONE_LABEL
from common.model.stack import STACK_LABEL
from common.model.volume import SET_ASIDE_LABEL
from worker.volumes.records import on_disk
from worker.volumes.volume import NAME_LENGTH_MAX

OWNER_LABELS: Final = ("com.docker.stack.", "com.docker.compose.", CLONE_LABEL)
_log = logging.getLogger(__name__)


async def delete_copy(
    what: str,
    delete: Callable[[], Awaitable[None]],
    *,
    is_confirmed: bool = False,
    newer_data: str = "",
) -> bool:
    """Calls ``delete`` only if the holder of newer data has read that since the decision; returns whether it has.

    Args:
        what: Names the copy in the log.
        delete: Deletes it.
        is_confirmed: The managers' order says that a holder has confirmed.
        newer_data: If this node is the holder, the directory to read now.
    """
    if not (is_confirmed or (newer_data and await _can_read(newer_data))):
        return False
    await delete()
    _log.info(
        "deleted %s: %s",
        what,
        "the managers have ordered it" if is_confirmed else "newer data is confirmed",
    )
    return True


async def _can_read(path: str) -> bool:
    from worker.volumes.read_check import has_files  # noqa: PLC0415 - rarely needed

    try:
        return await on_disk(has_files, path)
    except SwarmdError as error:
        _log.warning("cannot read %s: %s", path, error)
        return False


def kept_suffix(kind: str, data_at: float) -> str:
    """What is appended to the name of a volume that is kept. The managers recognize it."""
    return f"-{kind}-{datetime.fromtimestamp(data_at, UTC):%Y%m%d-%H%M%S}"


def kept_name(name: str, kind: str, data_at: float, taken: Container[str]) -> str:
    """An unused name for data that is kept."""
    suffix = kept_suffix(kind, data_at)
    suffixes = (f"{suffix}-{number}" if number > 1 else suffix for number in count(1))
    names = (name[: NAME_LENGTH_MAX - len(one)] + one for one in suffixes)
    return next(one for one in names if one not in taken)


def kept_labels(labels: Mapping[str, str]) -> dict[str, str]:
    """The stack's label keeps other stacks' credentials out. The removal of a stack or project spares the volume."""
    kept = (key for key in labels if key == STACK_LABEL or not key.startswith(OWNER_LABELS))
    return {key: labels[key] for key in kept} | {SET_ASIDE_LABEL: "true"}
