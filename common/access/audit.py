"""What handlers report to the audit log about a request, beyond its route and status."""

from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Final, Protocol

from aiohttp import web


class RequestAudit(Protocol):
    """The audit record of one request (``manager.audit.trail``)."""

    body: bytes | bytearray
    """The request's JSON. Only a name, or the program of an exec, is taken from it."""

    def set_object(self, name: str, object_id: str = "") -> None:
        """Names the object of the request."""
        ...

    def set_error(self, error: BaseException) -> None:
        """Marks a response with status 200 as a failure."""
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


def audit_error(request: web.Request, error: BaseException) -> None:
    """As ``RequestAudit.set_error``."""
    if (audit := request.get(AUDIT)) is not None:
        audit.set_error(error)


def audited(request: web.Request, action: str, name: str = "") -> AbstractAsyncContextManager[None]:
    """As ``RequestAudit.operation``."""
    audit = request.get(AUDIT)
    return nullcontext() if audit is None else audit.operation(action, name)
