"""``GET /swarmd/audit``: the audit logs of all managers and former managers, merged by time.

The response is JSON lines: records with their ``Manager``, then ``{"Manager", "Error"}`` for each log that is
incomplete, and ``{"Manager", "Warning"}``. With ``local=true`` a node sends only its own lines, without ``Manager``.
An empty line ends the response, so that a manager notices if that of another is cut off.
"""

import asyncio
import heapq
import json
from collections import deque
from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, aclosing
from itertools import islice
from typing import Final
from urllib.parse import urlencode

from aiohttp import web

from common.aio.gather import gather_all
from common.engine_api.http import filters, flag, integer, moment_of
from common.errors import InvalidInputError, SwarmdError, UnavailableError
from common.features import ACCESS, supports
from common.model.engine_json import rfc3339
from common.model.node import Node, Role, is_down_or_disconnected, node_name
from common.protocol.byte_stream import ByteStream
from common.system.clock import Clock
from manager.api.interfaces import RunningManager, SwarmNode
from manager.api.manager_access import manager_of
from manager.security.audit.log import AuditLog
from manager.security.audit.reading import FILTERS, LINE_BYTES_MAX, Reader, Selection, time_of
from manager.security.audit.record import LINE_START, Result

TAIL_MAX: Final = 10_000
BATCH_LINES: Final = 256
ANSWER_SECONDS_MAX: Final = 30.0
"""How long another node may send nothing."""
NOTICES_MAX: Final = 8
"""Errors and warnings of one node."""
_LAST_MOMENT: Final = 253402300799.0
"""The end of the year 9999."""
Lines = AsyncGenerator[bytes, None]


class AuditReader:
    """The handler of the endpoint."""

    def __init__(self, node: SwarmNode, log: AuditLog, clock: Clock) -> None:
        self._node, self._log, self._clock = node, log, clock

    async def read(self, request: web.Request) -> web.StreamResponse:
        """Needs no quorum: without a leader, the other managers are reported as unreadable."""
        now = self._clock.now()
        since, until = (
            _moment(request, "since", now, 1.0),
            _moment(request, "until", now, _LAST_MOMENT),
        )
        selection = _selection(request, since, until)
        lines = _local_lines(self._log, selection)
        if not flag(request, "local"):
            manager = manager_of(self._node)
            query = {key: request.query.get(key, "") for key in ("tail", "filters")}
            query |= {"since": f"{since:.9f}", "until": f"{until:.9f}", "local": "true"}
            own = manager.store.state.nodes.get(self._node.node_id)
            sources = [_Source(node_name(own) if own else self._node.node_id, lines)]
            sources += [
                _Source(node_name(other), _remote_lines(manager, other, urlencode(query)))
                for other in _nodes_with_logs(manager)
                if other.id != self._node.node_id
            ]
            lines = _merged(sources, selection.tail)
        response = web.StreamResponse(headers={"Content-Type": "application/x-ndjson"})
        await response.prepare(request)
        batch: list[bytes] = []
        async with aclosing(lines):
            async for line in lines:
                batch.append(line + b"\n")
                if len(batch) >= BATCH_LINES:
                    await response.write(b"".join(batch))
                    await asyncio.sleep(0)
                    batch.clear()
        await response.write_eof(b"".join(batch) + b"\n")
        return response


def _moment(request: web.Request, name: str, now: float, default: float) -> float:
    text = request.query.get(name)
    return min(max(moment_of(text, now=now), 1.0), _LAST_MOMENT) if text else default


def _selection(request: web.Request, since: float, until: float) -> Selection:
    wanted = filters(request, *FILTERS)
    wanted.check_values("result", [result.value for result in Result])
    tail = integer(request, "tail") if request.query.get("tail") else None
    if tail is not None and not 0 <= tail <= TAIL_MAX:
        raise InvalidInputError(
            f"invalid value {tail} for parameter tail", hint=f"use 0 to {TAIL_MAX}, or since"
        )
    return Selection(
        since=rfc3339(since).encode(), until=rfc3339(until).encode(), tail=tail, filters=wanted
    )


def _nodes_with_logs(manager: RunningManager) -> list[Node]:
    members = manager.managers()
    return [
        node
        for node in manager.store.state.nodes.values()
        if node.spec.role is Role.MANAGER or node.was_manager or node.id in members
    ]


def _notice(kind: str, text: str) -> bytes:
    return json.dumps({kind: text}, separators=(",", ":")).encode()


async def _local_lines(log: AuditLog, selection: Selection) -> Lines:
    if not await log.flush():
        reason = log.fault or "the disk does not respond"
        yield _notice("Error", f"its latest records cannot be written: {reason}")
    reader = Reader(log.directory, selection)
    lines = reader.lines()
    try:
        while batch := await asyncio.to_thread(lambda: list(islice(lines, BATCH_LINES))):
            for line in batch:
                yield line
    except OSError as error:
        yield _notice("Error", f"cannot read {log.directory}: {error.strerror}")
    if reader.damaged:
        yield _notice("Warning", f"damaged lines were skipped: {reader.damaged}")


async def _remote_lines(manager: RunningManager, node: Node, query: str) -> Lines:
    try:
        if is_down_or_disconnected(node):
            yield _notice("Error", f"the node is {node.status.state.value}")
        elif not supports(node, ACCESS):
            yield _notice("Error", "it runs a release that keeps no audit log")
        else:
            async with asyncio.timeout(ANSWER_SECONDS_MAX):
                stream = await manager.tunnels.open(node.id)
            try:
                await stream.write(f"GET /swarmd/audit?{query} HTTP/1.0\r\n\r\n".encode())
                async for line in _body_lines(stream):
                    yield line
            finally:
                stream.close()
    except TimeoutError:
        yield _notice("Error", "the node does not respond")
    except SwarmdError as error:
        yield _notice("Error", str(error))


async def _body_lines(stream: ByteStream) -> Lines:
    """The lines of an HTTP/1.0 response, which is not chunked."""
    pending, is_in_body = b"", False
    while len(pending) <= LINE_BYTES_MAX:
        async with asyncio.timeout(ANSWER_SECONDS_MAX):
            piece = await stream.read()
        if not piece:
            break
        pending += piece
        if not is_in_body:
            if b"\r\n\r\n" not in pending:
                continue
            head, _, pending = pending.partition(b"\r\n\r\n")
            if (status := head[9:12]) != b"200":
                raise UnavailableError(f"it responds with status {status.decode(errors='replace')}")
            is_in_body = True
        *lines, pending = pending.split(b"\n")
        for line in lines:
            if not line:
                return
            yield line
    raise UnavailableError("its response is incomplete")


class _Source:
    """The lines of one node. A former manager is a worker, so nothing that it sends is trusted."""

    def __init__(self, name: str, lines: Lines) -> None:
        self._name, self.lines = name, lines
        self.notices: list[bytes] = []

    async def next_record(self) -> bytes | None:
        """The next record with its ``Manager``; None at the end."""
        async for line in self.lines:
            try:
                fields = json.loads(line)
            except (ValueError, RecursionError):
                fields = None
            is_object = isinstance(fields, dict)
            if is_object and line.startswith(LINE_START):
                return self._line(fields)
            if is_object and fields.keys() in ({"Error"}, {"Warning"}):
                self.notices.append(self._line(fields))
                if len(self.notices) < NOTICES_MAX:
                    continue
            self.notices.append(self._line({"Error": "its response is invalid"}))
            break
        return None

    def _line(self, fields: dict[str, object]) -> bytes:
        return json.dumps(fields | {"Manager": self._name}, separators=(",", ":")).encode()


async def _merged(sources: Sequence[_Source], tail: int | None) -> Lines:
    last: deque[bytes] = deque(maxlen=tail)
    async with AsyncExitStack() as stack:
        for source in sources:
            stack.push_async_callback(source.lines.aclose)
        firsts = await gather_all(source.next_record() for source in sources)
        heap = sorted((time_of(line), index, line) for index, line in enumerate(firsts) if line)
        while heap:
            _, index, line = heapq.heappop(heap)
            if tail is None:
                yield line
            else:
                last.append(line)
            if following := await sources[index].next_record():
                heapq.heappush(heap, (time_of(following), index, following))
    for line in (*last, *(notice for source in sources for notice in source.notices)):
        yield line
