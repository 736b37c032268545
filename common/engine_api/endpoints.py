"""The rows of the endpoint tables (``manager.api.endpoints``, ``worker.api.endpoints``), and lazily loaded handlers."""

import re
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from functools import cache
from typing import Final, TypeVar, cast

from aiohttp import web
from aiohttp.typedefs import Handler
from typing_extensions import override

from common.access.audit import Action
from common.access.permissions import Permission, guarded

T = TypeVar("T")


class ReadConsistency(Enum):
    """How recent the swarm's state is when the handler starts."""

    LOCAL = auto()
    """As this node has it: the handler does not need the state, or brings it up to date itself."""
    CURRENT = auto()
    """It has everything that was committed before the request, unless a GET asks for a stale read."""


LOCAL: Final = ReadConsistency.LOCAL
CURRENT: Final = ReadConsistency.CURRENT


@dataclass(frozen=True, slots=True)
class Endpoint(web.AbstractRouteDef):
    """An endpoint, who may call it, how it is audited, and what its handler reads."""

    pattern: str
    """The method and the path without an API version, such as ``GET /images/{name:.+}/json``."""
    handler: Handler
    permission: Permission
    action: Action
    consistency: ReadConsistency
    allow_head: bool = field(default=False, kw_only=True)
    """Whether a GET endpoint also serves HEAD, with the same permission and action."""

    @property
    def method(self) -> str:
        """The HTTP method."""
        return self.pattern.partition(" ")[0]

    @property
    def path(self) -> str:
        """The path, in aiohttp's syntax."""
        return self.pattern.partition(" ")[2]

    @property
    def method_paths(self) -> list[tuple[str, str]]:
        """Each method that it serves, with the path as a middleware sees it in ``resource.canonical``."""
        canonical = re.sub(r":[^}]*\}", "}", self.path)
        methods = ("HEAD", "GET") if self.allow_head and self.method == "GET" else (self.method,)
        return [(method, canonical) for method in methods]

    @override
    def register(self, router: web.UrlDispatcher) -> list[web.AbstractRoute]:
        return [
            router.add_route(method, self.path, self.handler) for method, _ in self.method_paths
        ]


def restricted(endpoints: Iterable[Endpoint]) -> list[Endpoint]:
    """The endpoints behind their permissions, for a listener that accepts credentials."""
    return [
        replace(endpoint, handler=guarded(endpoint.handler, endpoint.permission))
        for endpoint in endpoints
    ]


def lazily(create: Callable[[], T]) -> T:
    """A proxy for the async methods of an object, which is created by the first call of any of them.

    ``create`` takes the object's class from a ``LazyPackage``, so that a feature that is not in use costs no memory.
    The proxy has the object's type, so that mypy checks the methods that a table names.
    """
    return cast("T", _LazyProxy(create))


class _LazyProxy:
    def __init__(self, create: Callable[[], object]) -> None:
        self._target = cache(create)

    def __getattr__(self, name: str) -> Callable[..., Awaitable[object]]:
        async def call(*arguments: object) -> object:
            return await getattr(self._target(), name)(*arguments)

        return call
