"""The permission of an endpoint: which roles may call it, and the check that runs before its handler."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from aiohttp import web
from aiohttp.typedefs import Handler

from common.access.caller import ROOT, Caller, needs_admin
from common.errors import UnauthorizedError
from common.model.access import AccessRole

CALLER: Final = web.RequestKey("caller", Caller)
CLAIMED_NAME: Final = web.RequestKey("claimed_name", str)
"""The name of the credential that a request presents, even if it is refused."""
IS_UP_TO_DATE: Final = web.RequestKey("is_up_to_date", bool)
"""Authentication has already brought this manager's state up to date."""
Guard = Callable[[web.Request, Caller], Awaitable[None]]
"""Raises ``ForbiddenError`` to refuse a request."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Permission:
    """Who may call an endpoint besides ``admin``. With a guard, the role may call it if the guard passes."""

    view: bool | Guard = False
    deploy: bool | Guard = False
    anonymous: bool = False
    """It needs no credential."""


ADMIN_ONLY: Final = Permission()
ANY_ROLE: Final = Permission(view=True, deploy=True)


def caller_of(request: web.Request) -> Caller:
    """The client of a request. Where credentials are accepted, ``guarded`` lets no request in without one."""
    caller: Caller = request.get(CALLER, ROOT)
    return caller


def redacted_json(request: web.Request, data: bytes) -> bytes:
    """JSON text without the parts of error messages that the client's role may not read.

    The application calls it for whole responses; a handler calls it for each part of a stream with such errors.
    """
    caller = request.get(CALLER)
    if caller is None or caller.is_admin:
        return data
    from common.access.error_redaction import error_filter  # noqa: PLC0415 - only with credentials

    return error_filter(caller)(data)


def guarded(handler: Handler, permission: Permission) -> Handler:
    """The handler behind the permission."""

    async def handle(request: web.Request) -> web.StreamResponse:
        caller = request.get(CALLER)
        if caller is None:
            if not permission.anonymous:
                raise UnauthorizedError("this request needs a credential")
        elif not caller.is_admin:
            rule = permission.deploy if caller.rights.role is AccessRole.DEPLOY else permission.view
            if rule is False:
                raise needs_admin(caller, f"{request.method} {request.path}")
            if rule is not True:
                await rule(request, caller)
        return await handler(request)

    return handle
