"""Resolves paths with an API version before them, such as ``/v1.41/services``."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Never, cast

from aiohttp import web
from aiohttp.web_urldispatcher import UrlMappingMatchInfo
from typing_extensions import override
from yarl import URL

VERSION = "api_version"
_VERSION = re.compile(r"/v(\d+\.\d+)(?=/)")


@dataclass(frozen=True, slots=True)
class _Unversioned:
    """What the router needs of a request."""

    method: str
    rel_url: URL


class VersionedPaths(web.AbstractResource):
    """Finds the route of the path behind the version; ``match_info`` gets the version.

    Registering each route a second time would have the router try hundreds of regular expressions, one after the
    other, for most requests. The routes must have been registered before.
    """

    def __init__(self, router: web.UrlDispatcher) -> None:
        super().__init__()
        self._router = router
        self._plain = {
            (route.method, resource.canonical): route
            for resource in router.resources()
            if isinstance(resource, web.PlainResource) and not resource.canonical.endswith("/")
            for route in resource
        }
        """Routes without variables, which the router prefers to all others."""

    @override
    async def resolve(self, request: web.Request) -> tuple[UrlMappingMatchInfo | None, set[str]]:
        """The route and, if only the method does not match, the methods that would."""
        path = request.rel_url.raw_path
        version = _VERSION.match(path)
        if version is None or isinstance(request, _Unversioned):
            return None, set()
        path = path[version.end() :]
        if (route := self._plain.get((request.method, path))) is not None:
            return UrlMappingMatchInfo({VERSION: version[1]}, route), set()
        rest = _Unversioned(request.method, URL.build(path=path, encoded=True))
        found = await self._router.resolve(cast("web.Request", rest))
        if isinstance(found.http_exception, web.HTTPMethodNotAllowed):
            return None, set(found.http_exception.allowed_methods)
        if found.http_exception is not None:
            return None, set()
        found[VERSION] = version[1]
        return found, set()

    @property
    @override
    def canonical(self) -> str:
        """Where the router looks for it: below every path."""
        return "/"

    @override
    def url_for(self, **_kwargs: str) -> Never:
        raise NotImplementedError

    @override
    def add_prefix(self, prefix: str) -> Never:
        raise NotImplementedError

    @override
    def get_info(self) -> Any:
        return {"pattern": _VERSION}

    @override
    def raw_match(self, path: str) -> bool:
        return False

    @override
    def __len__(self) -> int:
        return 0

    @override
    def __iter__(self) -> Iterator[web.AbstractRoute]:
        return iter(())
