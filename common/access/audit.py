"""What handlers report to the audit log about a request, beyond its route and status."""

from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Final, Protocol

from aiohttp import web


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

        ``action`` replaces the name of the route's action.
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
