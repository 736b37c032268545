"""Login at a registry, and search on Docker Hub."""

import json
import re
from collections.abc import Sequence
from dataclasses import replace
from http import HTTPStatus
from typing import Any, Final

from yarl import URL

from common.errors import InvalidInputError, NotImplementedHereError
from common.images.reference import DEFAULT_DOMAIN
from common.images.registry_auth import ANONYMOUS, Credentials
from worker.images.registry.authorization import Access, TokenRefusedError, basic
from worker.images.registry.challenge import choose, parse_challenges
from worker.images.registry.errors import InvalidAnswerError
from worker.images.registry.hosts import HUB
from worker.images.registry.requests import Requests
from worker.images.registry.response_body import read_answer
from worker.images.registry.responses import other_error, readable
from worker.images.registry.transport import Request

HUB_SEARCH: Final = URL("https://index.docker.io/v1/search")
SEARCH_BYTES_MAX: Final = 4 * 1024 * 1024
HUB_NAMES: Final = frozenset({"", "docker.io", "index.docker.io", "registry-1.docker.io"})
"""How clients call the hub."""
_HOST: Final = re.compile(r"(?:\[[0-9a-f:]+\]|[a-z0-9][a-z0-9.-]*)(?::\d{1,5})?")


def registry_of(server_address: str) -> str:
    """The registry that credentials are for: ``https://index.docker.io/v1/`` is ``docker.io``.

    Raises:
        InvalidInputError: it names none.
    """
    address = server_address.strip()
    host = address.partition("://")[2] if "://" in address else address
    host = host.partition("/")[0].lower()
    if host in HUB_NAMES:
        return DEFAULT_DOMAIN
    if not _HOST.fullmatch(host):
        raise InvalidInputError(f"invalid registry address {readable(server_address)!r}")
    return host


def credentials_for(registry: str, credentials: Credentials) -> Credentials:
    """The credentials, unless they are for another registry: a service keeps its credentials when its image changes."""
    try:
        address = (
            registry_of(credentials.server_address) if credentials.server_address else registry
        )
    except InvalidInputError:
        return credentials
    is_same = address.removesuffix(":443") == registry.lower().removesuffix(":443")
    return credentials if is_same else ANONYMOUS


class Accounts:
    """Requests that concern no repository."""

    def __init__(self, requests: Requests) -> None:
        self._requests = requests

    async def log_in(self, credentials: Credentials) -> str:
        """Whether a registry takes credentials; gives the identity token that stands for them, or nothing.

        Raises:
            LoginRequiredError: it does not, in its own words.
        """
        registry = registry_of(credentials.server_address)
        transport = self._requests.transport
        host = await transport.settle((await transport.hosts(registry))[-1])
        access = Access(credentials=credentials)
        async with await transport.send(host, Request(url=host.url / "")) as response:
            if response.status == HTTPStatus.OK:
                return ""
            challenges = parse_challenges(response.headers.getall("WWW-Authenticate", ()))
            challenge = choose(challenges)
            if response.status != HTTPStatus.UNAUTHORIZED or challenge is None:
                raise other_error(await self._requests.refusal(response, access), registry)
        identity, header = "", basic(credentials)
        if challenge.scheme == "bearer":
            try:
                token = await self._requests.authorization.token(
                    host, access, challenge, is_login=True
                )
            except TokenRefusedError as error:
                raise other_error(error.refusal, registry) from None
            identity, header = token.identity_token, f"Bearer {token.token}"
        private = {"Authorization": header} if header else {}
        ping = Request(url=host.url / "", private_headers=private)
        async with await transport.send(host, ping) as response:
            if response.status != HTTPStatus.OK:
                raise other_error(await self._requests.refusal(response, access), registry)
        return identity

    async def search(
        self, term: str, *, limit: int, credentials: Credentials = ANONYMOUS
    ) -> Sequence[dict[str, Any]]:
        """Images of the hub, as it describes them.

        Raises:
            NotImplementedHereError: the term names another registry: the protocol has no search.
        """
        first, slash, rest = term.partition("/")
        if slash and ("." in first or ":" in first or first == "localhost"):
            if first not in HUB_NAMES:
                raise NotImplementedHereError(
                    f"registry {first} cannot be searched: only Docker Hub can",
                    hint=f"search for {rest!r} there, or list the tags of a repository",
                )
            term = rest
        transport = self._requests.transport
        hub = (await transport.hosts(DEFAULT_DOMAIN))[-1]
        url = HUB_SEARCH if hub.url == HUB else hub.url.origin() / "v1/search"
        host = await transport.settle(replace(hub, url=url))
        header = basic(credentials)
        request = Request(
            url=host.url.with_query(q=term.removeprefix("library/"), n=str(limit)),
            private_headers={"Authorization": header} if header else {},
        )
        async with await transport.send(host, request) as response:
            if response.status != HTTPStatus.OK:
                access = Access(credentials=credentials)
                raise other_error(await self._requests.refusal(response, access), DEFAULT_DOMAIN)
            return _results(await read_answer(response, SEARCH_BYTES_MAX))[:limit]


def _results(body: bytes) -> Sequence[dict[str, Any]]:
    try:
        raw = json.loads(body)
        listed = raw["results"] or []
        return [
            {
                "name": str(item["name"]),
                "description": str(item.get("description") or ""),
                "star_count": int(item.get("star_count") or 0),
                "is_official": item.get("is_official") is True,
                "is_automated": item.get("is_automated") is True,
            }
            for item in listed
        ]
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError):
        raise InvalidAnswerError("invalid search response") from None
