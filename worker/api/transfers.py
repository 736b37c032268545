"""Handlers that access registries: pull, push, login, search, and inspect a remote image."""

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from aiohttp import web

from common.engine_api.filters import Filters
from common.engine_api.http import filters, integer, json_response, read_json
from common.errors import (
    ForbiddenError,
    InvalidInputError,
    NotFoundError,
    SwarmdError,
    UnauthorizedError,
)
from common.images.oci import Platform, parse_oci_platform, parse_platform
from common.images.reference import Reference, is_digest, parse_reference
from common.images.registry_auth import (
    ANONYMOUS,
    AUTH_HEADER,
    Credentials,
    credentials_of,
    decode_credentials,
)
from common.system.clock import Clock
from worker.api.policy import policy_of
from worker.api.progress import respond_with_progress
from worker.api.render.image import render_platform
from worker.images.manifest import own_platform
from worker.images.named_images import NamedImages
from worker.images.progress import ProgressCallback, status
from worker.images.push import Pusher
from worker.images.registry.errors import RegistryError

SEARCH_LIMIT, SEARCH_LIMIT_MAX = 25, 100
_IMPORT_PARAMETERS = ("fromSrc", "repo", "message", "changes")


class Registries(Protocol):
    """The registry client, as the handlers use it (``worker.images.registry.client`` is it)."""

    async def log_in(self, credentials: Credentials) -> str:
        """Whether a registry takes credentials; gives the token that stands for them, if it has one."""
        ...

    async def search(
        self, term: str, *, limit: int, credentials: Credentials = ANONYMOUS
    ) -> Sequence[dict[str, Any]]:
        """Images that match."""
        ...

    async def tags(self, name: Reference, credentials: Credentials = ANONYMOUS) -> Sequence[str]:
        """All tags of a repository."""
        ...


class Transfers:
    """Handlers that access registries."""

    def __init__(
        self,
        registries: Registries,
        pusher: Pusher,
        images: NamedImages,
        clock: Clock,
    ) -> None:
        self._registries, self._pusher = registries, pusher
        self._images, self._clock = images, clock

    async def pull(self, request: web.Request) -> web.StreamResponse:
        """``POST /images/create?fromImage=…``."""
        name = pulled_name(request.query["fromImage"], request.query.get("tag", ""))
        text = request.query.get("platform", "")
        platform = parse_platform(text, own_platform()) if text else own_platform()
        ignored = [key for key in _IMPORT_PARAMETERS if request.query.get(key)]
        credentials, confined = _given(request), policy_of(request).images

        async def work(tell: ProgressCallback) -> None:
            names = [name]
            if not name.tag and not name.digest:
                tags = await (confined or self._registries).tags(name, credentials)
                names = [parse_reference(f"{name}:{tag}") for tag in tags]
            for one in names:
                try:
                    await (confined or self._images).pull(
                        one,
                        platform=platform,
                        credentials=credentials,
                        tell=tell,
                        is_platform_required=bool(text),
                    )
                except (
                    UnauthorizedError,
                    ForbiddenError,
                ) as error:  # Docker's 404: clients know it
                    if confined and not isinstance(error, RegistryError):
                        raise
                    raise NotFoundError(error.message, hint=error.hint) from error
            if ignored:
                tell(status(f"Warning: a pull ignores {', '.join(ignored)}"))

        return await respond_with_progress(request, self._clock, work)

    async def push(self, request: web.Request) -> web.StreamResponse:
        """``POST /images/{name}/push``."""
        name, tag = parse_reference(request.match_info["name"]), request.query.get("tag", "")
        if tag:
            name = parse_reference(f"{name.domain}/{name.path}:{tag}")
        pusher = policy_of(request).images or self._pusher
        names = pusher.names(name, all_tags=not name.tag, platforms=requested_platforms(request))
        credentials = _given(request)

        async def work(tell: ProgressCallback) -> None:
            await pusher.push(names, credentials, tell)

        return await respond_with_progress(request, self._clock, work)

    async def log_in(self, request: web.Request) -> web.Response:
        """``POST /auth``."""
        credentials = credentials_of(await read_json(request))
        token = await (policy_of(request).images or self._registries).log_in(credentials)
        return json_response({"Status": "Login Succeeded", "IdentityToken": token})

    async def distribution(self, request: web.Request) -> web.Response:
        """``GET /distribution/{name}/json``."""
        name = parse_reference(request.match_info["name"])
        found = await (policy_of(request).images or self._images).distribution(
            name, _given(request)
        )
        descriptor = {
            "mediaType": found.descriptor.media_type,
            "digest": found.descriptor.digest,
            "size": found.descriptor.size,
        }
        platforms = [render_platform(platform) for platform in found.platforms]
        warnings = {"SwarmdWarnings": [found.warning]} if found.warning else {}
        return json_response({"Descriptor": descriptor, "Platforms": platforms, **warnings})

    async def search(self, request: web.Request) -> web.Response:
        """``GET /images/search``."""
        wanted = filters(request, "is-official", "is-automated", "stars")
        limit = integer(request, "limit", default=SEARCH_LIMIT) or SEARCH_LIMIT
        if not 1 <= limit <= SEARCH_LIMIT_MAX:
            raise InvalidInputError(
                f"limit {limit} is outside the range of [1, {SEARCH_LIMIT_MAX}]"
            )
        matches = _search_filter(wanted)
        term = request.query.get("term", "")
        found = await self._registries.search(term, limit=limit, credentials=_given(request))
        return json_response(list(filter(matches, found)))


def pulled_name(image: str, tag: str) -> Reference:
    """Joins ``fromImage`` and ``tag``, which may be a digest.

    Without any the whole repository is meant, as ``docker pull -a`` says it.
    """
    name = parse_reference(image.removesuffix(":"))
    if is_digest(tag):
        return name.with_digest(tag)
    if not tag or name.digest:
        return name
    return parse_reference(f"{name.domain}/{name.path}:{tag}")


def _given(request: web.Request) -> Credentials:
    """The credentials of a request; invalid ones are ignored, as in Docker."""
    try:
        return decode_credentials(request.headers.get(AUTH_HEADER, ""))
    except SwarmdError:
        return ANONYMOUS


def requested_platforms(request: web.Request, parameter: str = "platform") -> Sequence[Platform]:
    """The platforms in JSON that a request names.

    Raises:
        InvalidInputError: one is invalid.
    """
    return [parse_oci_platform(text) for text in request.query.getall(parameter, []) if text]


def _search_filter(wanted: Filters) -> Callable[[dict[str, Any]], bool]:
    stars = max(map(_number, wanted.get("stars")), default=0)
    from worker.api.image_list import boolean_filter  # noqa: PLC0415 - only for this request

    flags = {name: boolean_filter(wanted, f"is-{name}") for name in ("official", "automated")}
    return lambda item: (
        int(item.get("star_count") or 0) >= stars
        and all(value in (None, bool(item.get(f"is_{name}"))) for name, value in flags.items())
    )


def _number(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 20):  # noqa: PLR2004 - digits of an int64
        raise InvalidInputError(f"invalid filter 'stars={text}'")
    return int(text)
