"""swarmctl secret: secret data for services; the API never returns it."""

from typing import Any

from cli.swarmctl.secret_and_config_commands import Noun, head_lines, subcommands, time_lines


def _pretty(secret: dict[str, Any]) -> str:
    driver = (secret["Spec"].get("Driver") or {}).get("Name", "")
    return "\n".join([*head_lines(secret), f"Driver:\t\t\t{driver}", *time_lines(secret)])


create, inspect, ls, rm = subcommands(
    Noun(
        word="secret",
        columns={
            "ID": "ID",
            "Name": "NAME",
            "Driver": "DRIVER",
            "CreatedAt": "CREATED",
            "UpdatedAt": "UPDATED",
        },
        pretty=_pretty,
        has_drivers=True,
    )
)
