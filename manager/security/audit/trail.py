"""The audit trail of one request: collects its object and outcome, and adds its records to the log."""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Final

from aiohttp import web

from common.access.audit import AUDIT, Action, Kind
from common.access.permissions import CALLER, caller_of
from common.engine_api.application import status_of
from common.engine_api.streaming import is_connected
from common.errors import OutcomeUnknownError, SwarmdError, UnavailableError
from common.model.clone import Clone
from common.system.clock import Clock
from manager.security.audit import names
from manager.security.audit.clients import ANONYMOUS, client_of
from manager.security.audit.forwarded import ForwardedResponse
from manager.security.audit.log import STALL_SECONDS, AuditLog
from manager.security.audit.record import Client, Record, Result, bounded, result_of
from manager.store.changes import Change, Create, Delete, Update
from manager.store.state import State

LOCAL_WAIT_SECONDS: Final = 1.0
"""How long a request on another listener than the API port waits for the record of its start."""
UNKNOWN_ENDPOINT: Final = Action("unknown request", Kind.QUIET)
_IMPORT: Final = Action("image import", Kind.TRANSFER, "repo", ("tag",))
"""``POST /images/create`` without ``fromImage``."""
_EXEC: Final = "container exec"
_STORED_AS: Final = {"swarm": "cluster", "api-port": "cluster", "stack": "release"}
_NOT_RECORDED: Final = (Kind.QUIET, Kind.CHANNEL)


@dataclass(frozen=True, slots=True, kw_only=True)
class Auditor:
    """What the trails of a node share."""

    log: AuditLog
    names: names.Names
    clock: Clock
    state: Callable[[], State | None]
    """None while the node has no manager."""


class Trail:
    """A ``RequestAudit``. ``begin`` is called once the request is authorized, ``end`` in any case."""

    def __init__(
        self, auditor: Auditor, request: web.Request, action: Action, peer: Client
    ) -> None:
        if action.object_parameter == "fromImage" and not request.query.get("fromImage"):
            action = _IMPORT
        self._auditor, self._request, self._action, self._peer = auditor, request, action, peer
        self._name, self._kind = action.name, action.kind
        if "{action}" in action.name:
            verb = request.match_info["action"]
            self._name = action.name.replace("{action}", verb)
            self._kind = Kind.QUIET if verb == "renew" else action.kind
        self._is_on_api_port = peer.who == ANONYMOUS  # until its credential is accepted
        self.body: bytes | bytearray = b""
        self.forwarded: ForwardedResponse | None = None
        """Set by the proxy once it sends the request to another node."""
        self._object = self._id = self._node = self._node_id = self._detail = ""
        self._version = 0
        self._is_resolved = self._has_started = self._has_outcome = self._is_done = False
        self._error: BaseException | None = None

    async def begin(self) -> None:
        """Names the object while it still exists, and records the start of a long request.

        Raises:
            UnavailableError: the request is on the API port, and the log cannot be written.
        """
        if self._kind is Kind.TOKENS or self._kind in _NOT_RECORDED:
            return
        self._resolve()
        if self._kind is Kind.CHANGE:
            self._check(is_written=not self._auditor.log.fault)
        else:
            await self._start()

    async def forward(self, node_id: str, node_name: str) -> None:
        """As ``begin``, for a request to another node."""
        self._node_id, self._node = node_id, bounded(node_name)
        await self.begin()

    def forward_body(self, piece: bytes) -> None:
        """Keeps the small JSON body of a forwarded change."""
        if self._kind is Kind.CHANGE and len(self.body) <= names.BODY_BYTES_MAX:
            self.body = bytes(self.body) + piece

    def set_object(self, name: str, object_id: str = "") -> None:
        """Names the object of the request."""
        self._object, self._id, self._is_resolved = name, object_id, True

    def set_outcome(self, error: BaseException | None) -> None:
        """Reports the end of work whose response has status 200 either way."""
        self._has_outcome, self._error = True, error

    def set_detail(self, detail: str) -> None:
        """Describes the change."""
        self._detail = detail

    def set_done(self, action: str = "") -> None:
        """Reports that the request has done its work, even if its response is an error."""
        self._is_done, self._name = True, action or self._name

    def committed(self, changes: Sequence[Change], index: int) -> None:
        """Takes the new version, and the name and id, of the request's object from a committed proposal."""
        noun = self._name.partition(" ")[0]
        kind = _STORED_AS.get(noun, noun)
        for change in changes:
            if isinstance(change, Delete):
                if change.table == kind and not self._id and noun != "stack":
                    self._id = change.id
            elif isinstance(change, (Create, Update)):
                item = change.object
                if isinstance(change, Create) and isinstance(item, Clone):
                    self.set_detail(names.clone_detail(item))
                is_named = noun != "stack" and self._id in ("", item.id)
                if type(item).__name__.lower() == kind and (is_named or isinstance(change, Create)):
                    self.set_object("" if kind == "cluster" else names.name_of(item), item.id)
                    self._version = index
                    return

    def add_change(self, action: str, name: str, object_id: str) -> None:
        """Records one of several changes that the request has submitted."""
        part = Trail(self._auditor, self._request, Action(action, Kind.CHANGE), self._peer)
        part.set_object(name, object_id)
        part.set_detail("submitted with a release")
        part.end(web.Response(), None)

    @asynccontextmanager
    async def operation(self, action: str, name: str) -> AsyncIterator[None]:
        """Records the start and the end of an operation on an upgraded connection."""
        part = Trail(self._auditor, self._request, Action(action, Kind.TRANSFER), self._peer)
        part.set_object(names.without_user_info(name))
        try:
            await part.begin()
            yield
        except BaseException as error:
            part.end(None, error)
            raise
        part.end(web.Response(), None)

    def end(self, response: web.StreamResponse | None, error: BaseException | None) -> None:
        """Records the outcome, unless the request is of no interest."""
        status, result = self._outcome(response, error)
        if self._is_done:
            result = Result.OK
        if result is not Result.REFUSED:
            if self._kind in _NOT_RECORDED:
                return
            if self._kind is Kind.TOKENS and not caller_of(self._request).is_admin:
                return
            if self._kind is Kind.SESSION and self._has_started and result is not Result.FAILED:
                return
        elif flag := getattr(_cause(error or self._error), "flag", ""):  # a MissingGrantError
            self._detail = f"needs {flag.split()[0]}"
        self._resolve()
        if self._name == _EXEC:
            self._detail = " ".join(filter(None, (names.program_in(self.body), self._detail)))
            if exec_id := self._created_id(response):
                container = bounded(self._object), self._id
                self._auditor.names.add_exec(exec_id, container, bounded(self._detail))
        elif not self._id and self._name.endswith(" create"):
            self._object = self._object or names.name_in(self.body)
            self._id = self._created_id(response)
        self._add(result, status)

    def _outcome(
        self, response: web.StreamResponse | None, error: BaseException | None
    ) -> tuple[int, Result]:
        is_transfer = self._kind is Kind.TRANSFER
        if (forwarded := self.forwarded) is not None and forwarded.status:
            result = Result.FAILED if forwarded.has_error else result_of(forwarded.status)
            is_cut_off = is_transfer and result is Result.OK and not forwarded.is_complete
            return forwarded.status, Result.UNKNOWN if is_cut_off else result
        if forwarded is not None:
            return 0, Result.UNKNOWN
        # A client may disconnect, and so cancel the handler, as soon as it has the last message.
        if self._has_outcome and (error is None or outcome_of(error)[1] is Result.UNKNOWN):
            return 200, Result.OK if self._error is None else outcome_of(self._error)[1]
        if response is None:
            return outcome_of(error)
        if is_transfer and response.prepared and not is_connected(self._request):
            return response.status, Result.UNKNOWN
        return response.status, result_of(response.status)

    async def _start(self) -> None:
        log = self._auditor.log
        self._check(is_written=not log.fault)
        self._add(Result.STARTED, 0)
        seconds = STALL_SECONDS if self._is_on_api_port else LOCAL_WAIT_SECONDS
        self._check(is_written=await log.flush(seconds))
        self._has_started = True

    def _check(self, *, is_written: bool) -> None:
        if not is_written and self._is_on_api_port:
            reason = self._auditor.log.fault or "the disk does not respond"
            raise UnavailableError(
                f"this manager cannot write its audit log ({reason}), so it refuses changes by credentials",
                hint="an administrator must repair the disk of its data root; its socket still works",
            )

    def _resolve(self) -> None:
        if self._is_resolved:
            return
        request, action, known = self._request, self._action, self._auditor.names
        kind, reference = self._name.partition(" ")[0], _reference(request, action)
        self.set_object(names.without_user_info(reference))
        if not reference or self._name.endswith(" create") or not self._may_search():
            return
        if kind == "exec" and (found := known.exec(reference)):
            (self._object, self._id), self._detail = found
        elif named := known.find(self._auditor.state(), kind, reference, self._node_id):
            self._object, self._id = named

    def _may_search(self) -> bool:
        """A client that is not authenticated must not cause a search of the store."""
        return not self._is_on_api_port or CALLER in self._request

    def _created_id(self, response: web.StreamResponse | None) -> str:
        if self.forwarded is not None:
            return names.created_id(self.forwarded.body_start)
        body = response.body if isinstance(response, web.Response) else None
        return names.created_id(body) if isinstance(body, bytes) else ""

    def _add(self, result: Result, status: int) -> None:
        request, detail = self._request, self._detail
        for key in self._action.details:
            if (value := request.query.get(key, "")) not in ("", "false"):
                detail += f" {key}={names.without_user_info(value) if key == 'repo' else value}"
        self._auditor.log.add(
            Record(
                self._auditor.clock.now(),
                client_of(request, self._peer),
                self._name,
                result,
                status,
                bounded(self._object),
                self._id,
                self._version,
                self._node,
                bounded(detail.lstrip()),
            )
        )


def trail_of(request: web.Request) -> Trail | None:
    """The trail of a request that may be recorded."""
    trail = request.get(AUDIT)
    return trail if isinstance(trail, Trail) else None


def outcome_of(error: BaseException | None) -> tuple[int, Result]:
    """The status and the result of a request that has raised an error."""
    match cause := _cause(error):
        case OutcomeUnknownError():
            return status_of(cause), Result.UNKNOWN
        case SwarmdError():
            return status_of(cause), result_of(status_of(cause))
        case web.HTTPException():
            return cause.status, result_of(cause.status)
        case Exception() if not isinstance(cause, ConnectionError):
            return 500, Result.FAILED
        case _:
            return 0, Result.UNKNOWN


def _cause(error: BaseException | None) -> BaseException | None:
    """The error of swarmd that a gRPC error wraps, or the error itself."""
    if error is None or isinstance(error, SwarmdError):
        return error
    return error.__cause__ if isinstance(error.__cause__, SwarmdError) else error


def _reference(request: web.Request, action: Action) -> str:
    if action is UNKNOWN_ENDPOINT:
        return f"{request.method} {request.path}"
    if action.object_parameter:
        return ",".join(request.query.getall(action.object_parameter, ()))
    return request.match_info.get("id") or request.match_info.get("name", "")
