"""The audit action of an endpoint, and what its handler reports to the audit log beyond the status."""

from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final, Protocol

from aiohttp import web


class Kind(Enum):
    """When a request is recorded. A refusal always is."""

    QUIET = auto()
    """An ordinary read, a lease renewal or a resize: only if it is refused."""
    TOKENS = auto()
    """A read that shows secrets to ``admin`` only: if that is the caller's role."""
    CHANGE = auto()
    """When it ends."""
    TRANSFER = auto()
    """When it starts and when it ends."""
    SESSION = auto()
    """When it starts, and again only if it fails to start."""
    CHANNEL = auto()
    """A connection whose handler records each operation itself."""


@dataclass(frozen=True, slots=True)
class Action:
    """The audit action of an endpoint. The first word of ``name`` is the type of the object in the path."""

    name: str
    """``{action}`` stands for the variable of the path with that name."""
    kind: Kind
    object_parameter: str = ""
    """The query parameter that names the object, if the path does not."""
    details: tuple[str, ...] = ()
    """Query parameters that are recorded. No other is."""


def quiet(name: str) -> Action:
    """An action of ``Kind.QUIET``."""
    return Action(name, Kind.QUIET)


def change(name: str, object_parameter: str = "", details: tuple[str, ...] = ()) -> Action:
    """An action of ``Kind.CHANGE``."""
    return Action(name, Kind.CHANGE, object_parameter, details)


def transfer(name: str, object_parameter: str = "", details: tuple[str, ...] = ()) -> Action:
    """An action of ``Kind.TRANSFER``."""
    return Action(name, Kind.TRANSFER, object_parameter, details)


class RequestAudit(Protocol):
    """The audit record of one request (``manager.security.audit.trail``)."""

    body: bytes | bytearray
    """The request's JSON. Only a name, or the program of an exec, is taken from it."""

    def set_object(self, name: str, object_id: str = "") -> None:
        """Names the object of the request."""
        ...

    def set_outcome(self, error: BaseException | None) -> None:
        """Reports the end of work whose response has status 200 either way."""
        ...

    def set_detail(self, detail: str) -> None:
        """Describes the change. The text must not hold anything secret."""
        ...

    def set_done(self, action: str = "") -> None:
        """Reports that the request has done its work, even if its response is an error.

        ``action`` replaces the name of the endpoint's action.
        """
        ...

    def operation(self, action: str, name: str) -> AbstractAsyncContextManager[None]:
        """Records the start and the end of an operation on an upgraded connection."""
        ...


AUDIT: Final = web.RequestKey("audit", RequestAudit)
"""Absent from requests that are not recorded."""


def audit_object(request: web.Request, name: str, object_id: str = "") -> None:
    """As ``RequestAudit.set_object``."""
    if (audit := request.get(AUDIT)) is not None:
        audit.set_object(name, object_id)


def audit_outcome(request: web.Request, error: BaseException | None) -> None:
    """As ``RequestAudit.set_outcome``."""
    if (audit := request.get(AUDIT)) is not None:
        audit.set_outcome(error)


def audit_detail(request: web.Request, detail: str) -> None:
    """As ``RequestAudit.set_detail``."""
    if (audit := request.get(AUDIT)) is not None:
        audit.set_detail(detail)


def audit_done(request: web.Request, action: str = "") -> None:
    """As ``RequestAudit.set_done``."""
    if (audit := request.get(AUDIT)) is not None:
        audit.set_done(action)


def audited(request: web.Request, action: str, name: str = "") -> AbstractAsyncContextManager[None]:
    """As ``RequestAudit.operation``."""
    audit = request.get(AUDIT)
    return nullcontext() if audit is None else audit.operation(action, name)
