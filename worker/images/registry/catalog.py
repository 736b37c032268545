"""Lists a repository's tags."""

import json
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from http import HTTPStatus
from typing import Final

from common.images.reference import Reference
from worker.images.registry.authorization import Access
from worker.images.registry.errors import InvalidAnswerError
from worker.images.registry.hosts import Host
from worker.images.registry.requests import Requests, api_url
from worker.images.registry.response_body import read_answer
from worker.images.registry.responses import next_page, pull_error
from worker.images.registry.transport import Request

PAGE_BYTES_MAX: Final = 4 * 1024 * 1024
PAGES_MAX: Final = 1000
"""Of one list."""
TAGS_MAX: Final = 100_000
_PAGE_TAGS: Final = "1000"


class Catalog:
    """List requests for one repository at one host."""

    def __init__(self, requests: Requests, host: Host, name: Reference, access: Access) -> None:
        self._requests, self._host, self._name, self._access = requests, host, name, access

    async def tags(self) -> Sequence[str]:
        """All tags, in the registry's order."""
        found: dict[str, None] = {}
        url = api_url(self._host, self._name, "tags", "list").update_query(n=_PAGE_TAGS)
        async with aclosing(self._pages(Request(url=url))) as pages:
            async for page in pages:
                found |= dict.fromkeys(_tags(page))
                if len(found) > TAGS_MAX:
                    raise InvalidAnswerError(
                        f"{self._name.familiar_name} has more than {TAGS_MAX} tags"
                    )
        return tuple(found)

    async def _pages(self, request: Request) -> AsyncGenerator[bytes, None]:
        for _ in range(PAGES_MAX):
            async with await self._requests.ask(self._host, self._access, request) as response:
                if response.status != HTTPStatus.OK:
                    refusal = await self._requests.refusal(response, self._access)
                    raise pull_error(refusal, self._name)
                body = await read_answer(response, PAGE_BYTES_MAX)
                link = next_page(", ".join(response.headers.getall("Link", ())))
            yield body
            if not link:
                return
            request = Request(url=self._requests.transport.target(self._host, response.url, link))
        raise InvalidAnswerError(f"registry {self._name.domain}: the list has too many pages")


def _tags(page: bytes) -> Sequence[str]:
    try:
        listed = json.loads(page)["tags"] or []
    except (ValueError, TypeError, LookupError, RecursionError):
        listed = None
    if not isinstance(listed, list) or not all(isinstance(tag, str) for tag in listed):
        raise InvalidAnswerError("invalid list of tags")
    return listed
