"""Chooses the swarmd that a command talks to; the client itself is ``common.engine_client.client``."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar

from cli.swarmctl.errors import failure
from common.engine_client.client import ApiError, CannotConnectError, Client, LostConnectionError
from common.error_codes import ErrorCode

__all__ = [
    "ApiError",
    "CannotConnectError",
    "Client",
    "LostConnectionError",
    "chosen_host",
    "current_client",
    "is_unknown_endpoint",
    "use_client",
]
DEFAULT_HOST = "unix:///run/swarmd/swarmd.sock"
_CLIENT: ContextVar[Client | Callable[[], Client]] = ContextVar("client")


def current_client() -> Client:
    """The client of the current command."""
    client = _CLIENT.get()
    return client() if callable(client) else client


def use_client(client: Client | Callable[[], Client]) -> None:
    """Makes it the client of the current command. A function is called at each use."""
    _CLIENT.set(client)


def is_unknown_endpoint(error: ApiError) -> bool:
    """Whether the daemon's release lacks the endpoint, as opposed to an object that does not exist."""
    return error.code is ErrorCode.UNKNOWN_ENDPOINT


@contextmanager
def on_unknown_endpoint(message: str) -> Iterator[None]:
    """Fails with this message if the daemon's release lacks an endpoint that the block requests."""
    try:
        yield
    except ApiError as error:
        if is_unknown_endpoint(error):
            raise failure(message) from None
        raise


def error_line(error: ApiError) -> str:
    """The error as swarmctl prints it, with a hint if the daemon lacks the endpoint."""
    hint = " (this daemon does not support the command: upgrade swarmd)"
    return f"Error response from daemon: {error}{hint if is_unknown_endpoint(error) else ''}"


def chosen_host(flag: str | None, environment: Mapping[str, str]) -> str:
    """The address to talk to: ``-H``, else ``SWARM_HOST``, else ``DOCKER_HOST``, else the default socket."""
    return flag or environment.get("SWARM_HOST") or environment.get("DOCKER_HOST") or DEFAULT_HOST
