"""HTTPS requests to other managers: joining, certificates."""

import ssl
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final, TypeVar

import aiohttp

from common.error_codes import CODE_HEADER, ErrorCode, received_code
from common.errors import (
    ForbiddenError,
    InvalidInputError,
    SwarmdError,
    UnavailableError,
)
from common.pki.identity import MANAGER_NAME
from common.protocol.upgrade import fields_of
from common.system.clock import Clock
from common.system.streams import read_up_to
from common.text.connection_errors import reason_of

ANSWER_BYTES_MAX: Final = 256 * 1024
OK: Final = 200
MISDIRECTED: Final = 421
"""The status of a manager that is not the leader."""
REDIRECTS_MAX: Final = 4
NO_MANAGER: Final = "could not reach any manager of the swarm"
ELECTION_SECONDS_MAX: Final = 10.0
ELECTION_PAUSE_SECONDS: Final = 0.25
_TRY_AGAIN: Final = frozenset({429, 500, 502, 503, 504})

T = TypeVar("T")


class RefusedError(SwarmdError):
    """A manager refused the request for good."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class LeaderlessError(UnavailableError):
    """No manager could answer, and one of them has no leader."""


class MisdirectedError(UnavailableError):
    """The manager is not the leader; that is at ``leader`` ("" if unknown)."""

    def __init__(self, leader: str) -> None:
        super().__init__(f"not the leader; the leader is {leader or 'not known'}")
        self.leader = leader


async def ask(  # noqa: PLR0913 - the parts of a request
    address: str,
    path: str,
    context: ssl.SSLContext,
    body: Mapping[str, Any] | None = None,
    *,
    seconds_max: float,
    server_name: str = MANAGER_NAME,
    new_socket: aiohttp.SocketFactoryType | None = None,
) -> bytes:
    """Sends a request to the manager at ``host:port`` and returns the response body; POST if there is a body.

    With a node ID as ``server_name``, the request goes to that node, whatever its role.

    Raises:
        RefusedError: the manager refuses.
        MisdirectedError: the manager is not the leader.
        UnavailableError: the manager cannot be reached, or cannot answer now.
    """
    try:
        async with (
            aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(socket_factory=new_socket),
                timeout=aiohttp.ClientTimeout(total=seconds_max),
            ) as session,
            session.request(
                "GET" if body is None else "POST",
                f"https://{address}{path}",
                json=body,
                ssl=context,
                server_hostname=server_name if context.check_hostname else None,
                allow_redirects=False,
            ) as response,
        ):
            answer = await read_up_to(response.content, ANSWER_BYTES_MAX + 1)
            status, code = response.status, response.headers.get(CODE_HEADER)
    except TimeoutError:
        raise UnavailableError(f"manager {address} did not respond in time") from None
    except aiohttp.ClientConnectorCertificateError as error:
        raise UnavailableError(
            f"{address} is not a manager of this swarm: {reason_of(error)}"
        ) from None
    except (aiohttp.ClientError, OSError, ValueError) as error:
        raise UnavailableError(f"manager {address} cannot be reached: {reason_of(error)}") from None
    if len(answer) > ANSWER_BYTES_MAX:
        raise UnavailableError(
            f"the response of manager {address} exceeds {ANSWER_BYTES_MAX} bytes"
        )
    if status == OK:
        return answer
    fields = fields_of(answer)
    if status == MISDIRECTED:
        raise MisdirectedError(fields.get("leader", ""))
    message = fields.get("message", "") or f"manager {address} returned status {status}"
    if status in _TRY_AGAIN:
        raise UnavailableError(message, code=received_code(code, message))
    raise RefusedError(status, message)


async def ask_any(managers: Sequence[str], request: Callable[[str], Awaitable[T]]) -> T:
    """Sends a request to one manager after the other until one answers; follows redirects to the leader.

    Raises:
        ForbiddenError, InvalidInputError: the first manager that was reached refuses.
        UnavailableError: no manager can be reached.
    """
    left, reasons, redirects = list(managers), [], 0
    kind = UnavailableError
    while left:
        manager = left.pop(0)
        try:
            return await request(manager)
        except MisdirectedError as error:
            redirects += 1
            reasons.append(str(error))
            if error.leader and redirects <= REDIRECTS_MAX:
                left.insert(0, error.leader)
        except UnavailableError as error:
            reasons.append(str(error))
            if error.code is ErrorCode.NO_LEADER:
                kind = LeaderlessError
        except RefusedError as error:
            raise (ForbiddenError if error.status in (401, 403) else InvalidInputError)(
                error.message
            ) from error
    raise kind(f"{NO_MANAGER}: {'; '.join(dict.fromkeys(reasons))}")


async def ask_after_election(
    managers: Sequence[str], request: Callable[[str], Awaitable[T]], clock: Clock
) -> T:
    """As ``ask_any``, but waits up to ``ELECTION_SECONDS_MAX`` for the managers to elect a leader."""
    deadline = clock.monotonic() + ELECTION_SECONDS_MAX
    while clock.monotonic() < deadline:
        try:
            return await ask_any(managers, request)
        except LeaderlessError:
            await clock.sleep(ELECTION_PAUSE_SECONDS)
    return await ask_any(managers, request)
