"""swarmctl inspect: any object by name or id."""

from collections.abc import Mapping
from http import HTTPStatus
from typing import Any

from cli.swarmctl.client import ApiError, Client, current_client
from cli.swarmctl.errors import CommandError
from cli.swarmctl.flags.declaration import NODE, argument, command, option, switch
from cli.swarmctl.flags.list_flags import INSPECT_FORMAT
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import show_objects

_PATHS: Mapping[str, str] = {
    "container": "/containers/{}/json",
    "image": "/images/{}/json",
    "network": "/networks/{}",
    "volume": "/volumes/{}",
    "service": "/services/{}",
    "task": "/tasks/{}",
    "node": "/nodes/{}",
    "secret": "/secrets/{}",
    "config": "/configs/{}",
}
"""The API path of each type, in docker's search order."""
_NOT_THERE = (HTTPStatus.NOT_FOUND, HTTPStatus.NOT_IMPLEMENTED, HTTPStatus.SERVICE_UNAVAILABLE)
"""Not found, or this node is not a swarm manager."""


@command(
    argument(
        "names", "NAME|ID...", completes="container service image network volume node secret config"
    ),
    INSPECT_FORMAT,
    switch("-s --size", "Display total file sizes if the type is container"),
    option(
        "--type TYPE", "Only inspect objects of the given type", to="kind", choices=tuple(_PATHS)
    ),
    NODE,
)
def inspect(names: tuple[str, ...], format_: str | None, kind: str | None, *, size: bool) -> None:
    """Return low-level information on swarmd objects.

    Looks for containers, images, networks, volumes, services, tasks, nodes, secrets and configs, in this order.
    """
    client = current_client()
    kinds = [kind] if kind else list(_PATHS)
    found = {name: _look_up(client, name, kinds, size=size) for name in names}
    show_objects([item for item in found.values() if item is not None], format_=format_)
    missing = [name for name, item in found.items() if item is None]
    for name in missing:
        echo(f"Error: No such {kind or 'object'}: {name}", err=True)
    if missing:
        raise CommandError(exit_code=1)


def _look_up(client: Client, name: str, kinds: list[str], *, size: bool) -> Any:  # noqa: ANN401 - any object
    for kind in kinds:
        asked = {"size": "1"} if size and kind == "container" else {}
        try:
            return client.get(_PATHS[kind].format(name), **asked)
        except ApiError as error:
            if error.status not in _NOT_THERE:
                raise
    return None
