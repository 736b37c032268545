"""swarmctl version: versions of client and server."""

from collections.abc import Mapping
from typing import Any

from cli.swarmctl.client import CannotConnectError, current_client
from cli.swarmctl.flags.declaration import command
from cli.swarmctl.flags.list_flags import INSPECT_FORMAT
from cli.swarmctl.output.display import echo
from common.version import VERSION


@command(INSPECT_FORMAT)
def version(format_: str | None) -> None:
    """Show the swarmctl and swarmd version information."""
    failure: CannotConnectError | None = None
    server = None
    try:
        server = _server(current_client().get("/version"))
    except CannotConnectError as error:
        failure = error
    if format_:
        from cli.swarmctl.output.table import show_objects  # noqa: PLC0415 - keeps the plain form fast

        show_objects([{"Client": {"Version": VERSION}, "Server": server}], format_=format_)
    else:
        echo(
            f"Client: swarmctl\n Version:           {VERSION}\n Host:              {current_client().host}"
        )
        if server:
            echo(
                f"\nServer: swarmd\n Version:           {server['Version']}\n"
                f" Docker release:    {server['EngineVersion']}\n"
                f" API version:       {server['ApiVersion']} (minimum version {server['MinAPIVersion']})\n"
                f" OS/Arch:           {server['Os']}/{server['Arch']}\n Kernel:            {server['KernelVersion']}"
            )
    if failure:
        raise failure


def _server(told: Mapping[str, Any]) -> dict[str, Any]:
    """``GET /version`` with swarmd's own version as ``Version``, and the Docker release as ``EngineVersion``.

    Release 0.1.0 and Docker have no component "swarmd": their ``Version`` is the only one.
    """
    components = told.get("Components") or []
    own = [component["Version"] for component in components if component["Name"] == "swarmd"]
    return {**told, "Version": own[0] if own else told["Version"], "EngineVersion": told["Version"]}
