"""Follows an operation by long-polling its status. The managers judge; every waiting command uses this loop."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final, NamedTuple

from cli.swarmctl.client import ApiError, CannotConnectError, Client, is_unknown_endpoint
from cli.swarmctl.failover import FAILOVER_SECONDS, Failover
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.status_screen import StatusScreen
from common.operation import OperationState, Status, from_json, refresh_seconds
from common.system.stopwatch import Stopwatch

WAIT_SECONDS: Final = 10.0
"""How long a manager may hold a request."""
RESPONSE_SECONDS: Final = 15.0
"""How much longer its response may take before it counts as lost."""
POLL_SECONDS: Final = 0.2
"""The shortest interval between requests that bring no news."""
OLDER_MANAGER: Final = (
    "a manager runs an older release of swarmd, so the wait only follows the stored state, "
    "as Docker does; upgrade the managers for a verified result"
)


class Operation(NamedTuple):
    """What to follow."""

    kind: str
    """Empty if the swarm lacks a feature that the status needs, so that only the fallback can work."""
    id: str
    parameters: Mapping[str, str] = {}
    background: str = ""
    """Printed if the user interrupts the wait or swarmd is gone: that the operation continues, and how to check."""
    fallback: Callable[[], Status] | None = None
    """Reads the status from the endpoints of an older manager."""
    wait_seconds: float = WAIT_SECONDS
    """The longest time between two calls of ``until``."""
    is_stored: bool = False
    """The managers store their judgement in an object, so that ``fallback`` only reads it and needs no warning."""


def has_stopped(status: Status) -> bool:
    """Whether the operation has ended, or needs a user."""
    return status.state is not OperationState.RUNNING


def follow(
    client: Client,
    operation: Operation,
    screen: StatusScreen,
    *,
    until: Callable[[Status], bool] = has_stopped,
    timeout_seconds: float = 0.0,
    stopwatch: Stopwatch | None = None,
) -> Status:
    """Displays each status until ``until`` accepts one or the time is up; returns the last one.

    Raises:
        ApiError, CannotConnectError: also if no manager answers for longer than an election or a restart takes.
    """
    stopwatch = stopwatch or Stopwatch()
    failover = Failover(stopwatch, has_reached_manager=True)
    reader = _Reader(client, operation, screen)
    began = stopwatch.read()
    deadline = began + (timeout_seconds or float("inf"))
    previous = None
    try:
        while True:
            asked_at = stopwatch.read()
            left = max(0.0, deadline - asked_at)
            read = partial(reader.read, min(operation.wait_seconds, left))
            status = failover.call(read, min(FAILOVER_SECONDS, left + RESPONSE_SECONDS))
            screen.show(status)
            if until(status) or stopwatch.read() >= deadline:
                return status
            is_news = status != previous and not reader.is_polling
            pause = refresh_seconds(asked_at - began) if is_news else POLL_SECONDS
            if (early := asked_at + min(pause, operation.wait_seconds) - stopwatch.read()) > 0:
                stopwatch.sleep(early)
            previous = status
    except (KeyboardInterrupt, CannotConnectError):
        screen.close()
        if operation.background:
            echo(operation.background, err=True)
        raise
    finally:
        screen.close()


class _Reader:
    """Reads the next status of one operation, from any manager."""

    def __init__(self, client: Client, operation: Operation, screen: StatusScreen) -> None:
        self._client, self._operation, self._screen = client, operation, screen
        self._cursor: dict[str, str] = {}
        self.is_polling = False

    def read(self, seconds: float) -> Status:
        kind, name, parameters, _, fallback, *_ = self._operation
        if fallback and (self.is_polling or not kind):
            return self._poll(fallback)
        client = self._client.with_timeout(seconds + RESPONSE_SECONDS)
        query = {**parameters, **self._cursor, "wait": f"{seconds:.3f}"}
        try:
            body = client.get(f"/swarmd/operations/{kind}/{name}", **query)
        except ApiError as error:
            if not (is_unknown_endpoint(error) and fallback):
                raise
            return self._poll(fallback)
        self._cursor = {"after": body["Tag"], "since": repr(body["Since"])}
        return from_json(body)

    def _poll(self, fallback: Callable[[], Status]) -> Status:
        self.is_polling = True
        self._screen.warn([] if self._operation.is_stored else [OLDER_MANAGER])
        return fallback()
