"""Waits for the services that a volume move or a restore has stopped."""

from collections.abc import Collection
from functools import partial
from http import HTTPStatus
from typing import Final

from cli.swarmctl.client import ApiError, CannotConnectError, Client
from cli.swarmctl.errors import FailureError, failure
from cli.swarmctl.failover import Failover
from cli.swarmctl.service_wait import wait_for_convergence
from common.system.stopwatch import Stopwatch

RESTART_SECONDS: Final = 300.0
"""How long a service may take to run again."""


def wait_for_restart(client: Client, names: Collection[str], done: str, *, quiet: bool) -> None:
    """Returns when the services run; jobs were not stopped. An error begins with ``done``: what is certain."""
    failover = Failover(Stopwatch(), has_reached_manager=True)
    for name in sorted(names):
        try:
            service = failover.call(partial(client.get, f"/services/{name}"))
            if not service.get("JobStatus"):
                wait_for_convergence(
                    client,
                    service["ID"],
                    name=name,
                    quiet=quiet,
                    timeout_seconds=RESTART_SECONDS,
                )
        except (ApiError, CannotConnectError) as error:
            if not isinstance(error, ApiError) or error.status != HTTPStatus.NOT_FOUND:
                raise failure(
                    f"{done}, but the state of service {name} is unknown: {error}"
                ) from None
        except FailureError as error:
            raise failure(f"{done}, but service {name} is not running: {error.message}") from None
