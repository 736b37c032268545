"""The API's GET endpoints that a page may call. Pages that ask for the same thing share one response."""

import asyncio
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from cli.swarmctl.client import ApiError, Client
from cli.swarmctl.dashboard.upstream import in_thread
from common.cache import BoundedCache
from common.engine_client.client import STALE_HEADER
from common.system.clock import Clock

NAME: Final = r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,254}"
"""Of an object in a path; it cannot lead to another endpoint."""
READ_SECONDS_MAX: Final = 30.0
READS_AT_ONCE_MAX: Final = 8
SHARED_MAX: Final = 64
"""Responses that are kept."""
SHARED_SECONDS_MAX: Final = 300.0
FORBIDDEN: Final = 403


class Read(NamedTuple):
    """An allowed endpoint."""

    pattern: str
    parameters: tuple[str, ...] = ()
    shared_seconds: float = 2.0
    rest_factor: float = 0
    """A slow response is shared for this many times its duration, up to ``SHARED_SECONDS_MAX``."""


READS: Final = (
    Read(f"/tasks/{NAME}", ("history",)),
    Read(f"/swarmd/services/{NAME}/failures"),
    Read(f"/swarmd/services/{NAME}/revisions", ("spec",)),
    Read(f"/swarmd/services/{NAME}/runs"),
    Read(f"/swarmd/stacks/{NAME}"),
    Read("/swarmd/routes", rest_factor=10),
    Read("/swarmd/routes/certificates"),
    Read("/swarmd/routes/logs", ("host", "service", "stack", "status", "slower-than", "tail")),
    Read("/swarmd/volumes", ("node",)),
    Read("/swarmd/networks/verify", ("node",), 5.0, rest_factor=10),
    Read("/swarmd/backups/status"),
    Read(f"/swarmd/operations/recovery/{NAME}", ("since",), 0.5),
    Read("/swarmd/usage", shared_seconds=1.0),
    Read(f"/swarmd/usage/(nodes|services|stacks)/{NAME}", ("seconds", "points"), 5.0),
    Read("/system/df", ("type", "node"), 10.0, rest_factor=50),
)


@dataclass(slots=True)
class _Shared:
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    body: bytes = b""
    expires_at: float = float("-inf")


class Reads:
    """Reads the manager's local state, which also works without a quorum."""

    def __init__(self, client: Client, clock: Clock) -> None:
        self._client = client.with_timeout(READ_SECONDS_MAX).with_headers(**{STALE_HEADER: "true"})
        self._clock = clock
        self._shared = BoundedCache[object, _Shared](SHARED_MAX)
        self._room = asyncio.Semaphore(READS_AT_ONCE_MAX)

    async def get(self, path: str, query: Mapping[str, str], version: str) -> bytes:
        """The body of the response. A page that has seen an object change names a new ``version`` of it.

        Raises:
            ApiError: the endpoint is not allowed, or swarmd returned an error.
            CannotConnectError: swarmd cannot be reached.
        """
        read = next((one for one in READS if re.fullmatch(one.pattern, path)), None)
        if read is None or not query.keys() <= {*read.parameters}:
            raise ApiError(FORBIDDEN, "the dashboard does not relay this request")
        key = path, version, *sorted(query.items())
        shared = self._shared.use(key) or self._shared.put(key, _Shared())
        async with shared.lock:
            if self._clock.monotonic() >= shared.expires_at:
                async with self._room:
                    started = self._clock.monotonic()
                    shared.body = await in_thread(lambda: self._fetch(path, dict(query)))
                ended = self._clock.monotonic()
                rest = min(read.rest_factor * (ended - started), SHARED_SECONDS_MAX)
                shared.expires_at = ended + max(read.shared_seconds, rest)
            return shared.body

    def _fetch(self, path: str, query: dict[str, str]) -> bytes:
        client = self._client
        if path == "/system/df":  # each node has its own
            client = client.on_node(query.pop("node", ""))
        return b"".join(client.stream(path, **query))
