"""swarmctl node stats."""

from typing import Any

from cli.swarmctl.all_nodes import at_once
from cli.swarmctl.client import ApiError, current_client
from cli.swarmctl.commands.node import node_id
from cli.swarmctl.flags.declaration import argument, command
from cli.swarmctl.flags.list_flags import FORMAT
from cli.swarmctl.output import formatting
from cli.swarmctl.output.table import show_list
from cli.swarmctl.usage import COLUMNS, SINCE, Json, cell, exit_on, history, usage_fields


@command(argument("nodes", "[self|NODE...]"), SINCE, FORMAT)
def stats(nodes: tuple[str, ...], since: int | None, format_: str | None) -> None:
    """Show the resource usage of nodes (default: all).

    100% is one CPU. Exits with 1 if a node does not report.
    """
    client = current_client()
    listed = [client.get(f"/nodes/{node_id(name)}") for name in nodes] or sorted(
        client.get("/nodes"), key=lambda node: formatting.natural(_hostname(node))
    )

    def ask(node: Json) -> Json | ApiError:
        try:
            return _node_row(node, history(client, f"nodes/{node['ID']}", since))
        except ApiError as error:
            return error

    results = at_once(ask, listed)
    rows = [result for result in results if not isinstance(result, ApiError)]
    columns = {"Name": "HOSTNAME", "CPUs": "CPUS", **COLUMNS, "Disk": "DISK USAGE / SIZE"}
    show_list(rows, columns, format_=format_, key="Name")
    exit_on([str(result) for result in results if isinstance(result, ApiError)])


def _hostname(node: Json) -> str:
    return str(node["Description"].get("Hostname") or node["ID"])


def _node_row(node: Json, found: Json) -> dict[str, Any]:
    capacity = found["Node"]
    return {
        "ID": node["ID"],
        "Name": _hostname(node),
        "CPUs": cell(str, capacity["CPUs"]),
        **usage_fields(found["Total"], capacity["MemoryTotal"]),
        "Disk": cell(formatting.binary_size, capacity["Disk"], capacity["DiskTotal"]),
    }
