"""swarmctl config: configuration data for services."""

import base64
from typing import Any

from cli.swarmctl.secret_and_config_commands import Noun, head_lines, subcommands, time_lines


def _pretty(config: dict[str, Any]) -> str:
    data = base64.b64decode(config["Spec"].get("Data", "")).decode(errors="replace")
    return "\n".join([*head_lines(config), *time_lines(config), "Data:", data])


create, inspect, ls, rm = subcommands(
    Noun(
        word="config",
        columns={"ID": "ID", "Name": "NAME", "CreatedAt": "CREATED", "UpdatedAt": "UPDATED"},
        pretty=_pretty,
    )
)
