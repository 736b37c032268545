"""The source's end of a stream: finds the move or standby that a request names, and checks the permission."""

import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Final, Protocol

from common.aio.isolated_task import run_isolated
from common.errors import ForbiddenError, SwarmdError, UnavailableError
from common.protocol.byte_stream import ByteStream
from worker.volumes.local import LocalVolumes
from worker.volumes.peers.messages import (
    Request,
    SourceStatus,
    receive,
    send,
)

ASSIGNMENT_SECONDS_MAX: Final = 5.0
"""How long a request waits for its move or sync: the target may get its assignments first."""
IDLE_SECONDS_MAX: Final = 3600.0
"""Between two requests on one stream."""
_log = logging.getLogger(__name__)


class Source(Protocol):
    """The source of a move or a standby."""

    def permits(self, request: Request, node_id: str | None) -> bool:
        """Whether a node may make this request; None: the leader has verified that it is the target."""
        ...

    async def serve(self, stream: ByteStream, request: Request) -> bool | None:
        """Serves a permitted request. True: another may follow on this stream."""
        ...


def why_nothing_to_send(volumes: LocalVolumes, name: str) -> str:
    """Why this node has no data of the volume to send; "" if it has."""
    if failure := volumes.failures.get(name):
        return f"the disk of volume {name} has failed: {failure}"
    if volumes.find(name) is None:
        return f"volume {name} does not exist on the source node"
    if volumes.options(name):
        return f"volume {name} has driver options: its data is not stored on the node"
    return ""


async def serve_stream(
    stream: ByteStream,
    find: Callable[[str], Source | None],
    volumes: LocalVolumes,
    *,
    node_id: str | None,
    move_id: str | None,
) -> None:
    """Serves a stream of the node ``node_id``, or one that the leader relays for the target of ``move_id``."""
    try:
        request = await receive(stream, Request)
        await volumes.changed.until(
            lambda: find(request.move_id) is not None, ASSIGNMENT_SECONDS_MAX
        )
        source = find(request.move_id)
        if source and move_id in (None, request.move_id) and source.permits(request, node_id):
            while await run_isolated(source.serve(stream, request)) and node_id:
                request = await receive(stream, Request, IDLE_SECONDS_MAX)
                if find(request.move_id) is not source or not source.permits(request, node_id):
                    return
        else:
            refusal = "the source node has no active move or standby of this volume to this node"
            with suppress(UnavailableError):
                await send(stream, SourceStatus(error=refusal))
            raise ForbiddenError(
                f"refused a request from node {node_id or 'unknown (relayed by the leader)'}"
            )
    except (SwarmdError, OSError) as error:
        _log.info("a volume stream ended: %s", error)
    finally:
        stream.close()
