"""The target's end of a stream: connects to the source, directly or through the leader."""

import logging
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from typing import Any, Final, Protocol

from common.errors import SwarmdError, UnavailableError
from common.protocol.byte_stream import ByteStream
from common.protocol.volume_messages import (
    AssignedArchive,
    AssignedMove,
    AssignedStandby,
    MoveImage,
)
from common.system.clock import Clock
from common.text.connection_errors import reason_of
from worker.volumes.local import LocalVolumes

ARCHIVE_SECONDS_MAX: Final = 2.0
"""How long the copy for an archive may take while services wait for the standby's trees."""
_log = logging.getLogger(__name__)


class SourceLinks(Protocol):
    """Opens streams to the source of a move or a standby (implemented by ``cli.swarmd.node.peer_links``)."""

    async def direct(self, node_id: str, address: str) -> ByteStream:
        """A stream to the node at ``host:port``, whose certificate is verified.

        Raises:
            SwarmdError: it cannot be reached, or its certificate names a different node.
            OSError: the same.
        """
        ...

    async def relayed(self, move_id: str) -> ByteStream:
        """A stream through the leader; raises as ``direct`` does."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class TargetDependencies:
    """What all moves and standbys to this node share."""

    volumes: LocalVolumes
    links: SourceLinks
    pull: Callable[[MoveImage], Coroutine[Any, Any, None]]
    has_image: Callable[[str], bool]
    settle: Callable[[], Coroutine[Any, Any, object]]
    """Stores the assignments, and frees the names of the volumes that failed moves have installed."""
    await_archive: Callable[[str, float], Coroutine[Any, Any, None]]
    """Calls ``ArchiveHolder.wait_for_copy`` for a standby, if that has restore points."""
    clock: Clock
    copying: set[str] = field(default_factory=set)
    """The moves that count towards ``COPYING_MAX``."""


class Dialer:
    """Once the direct connection has failed, all its streams go through the leader."""

    def __init__(self, links: SourceLinks) -> None:
        self._links, self.is_relayed = links, False

    async def dial(self, work: AssignedMove | AssignedStandby | AssignedArchive) -> ByteStream:
        """A stream to the source.

        Raises:
            UnavailableError: it cannot be reached.
        """
        if work.source_address and not self.is_relayed:
            try:
                return await self._links.direct(work.source_id, work.source_address)
            except (SwarmdError, OSError) as error:
                _log.info("transfer %s is relayed by the leader: %s", work.id, reason_of(error))
        self.is_relayed = True
        try:
            return await self._links.relayed(work.id)
        except (SwarmdError, OSError) as error:
            raise UnavailableError(reason_of(error)) from error
