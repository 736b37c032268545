"""swarmctl container ls, inspect, logs, port and top."""

from typing import Any

from cli.swarmctl.all_nodes import NODE_COLUMN, ask_nodes
from cli.swarmctl.container_lookup import on_container
from cli.swarmctl.errors import failure
from cli.swarmctl.flags.declaration import NODE, argument, command, integer, option, switch
from cli.swarmctl.flags.list_flags import (
    ALL_NODES,
    FILTER,
    FORMAT,
    INSPECT_FORMAT,
    NO_TRUNC,
    QUIET,
    query,
)
from cli.swarmctl.flags.log_flags import LOGS, log_query
from cli.swarmctl.output import formatting
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import exit_on_failure, inspect_each, show_list, show_table
from common.system.stopwatch import now

_COLUMNS = {
    "ID": "CONTAINER ID",
    "Image": "IMAGE",
    "Command": "COMMAND",
    "RunningFor": "CREATED",
    "Status": "STATUS",
    "Ports": "PORTS",
    "Names": "NAMES",
}
_COMMAND_WIDTH = 20


@command(
    switch("-a --all", "Show all containers (default shows just running)", to="all_"),
    option(
        "-n --last N",
        "Show n last created containers (includes all states)",
        read=integer(),
        default=-1,
        overridden_by="latest",
    ),
    switch("-l --latest", "Show the latest created container (includes all states)"),
    switch("-s --size", "Display total file sizes"),
    NO_TRUNC,
    ALL_NODES,
    FILTER,
    FORMAT,
    QUIET,
    NODE,
)
def ls(
    filters: tuple[str, ...], format_: str | None, *, last: int, quiet: bool, **more: bool
) -> None:
    """List containers."""
    asked = {key: "1" for key, flag in (("all", "all_"), ("size", "size")) if more[flag]}
    if more["latest"] or last > 0:
        asked["limit"] = "1" if more["latest"] else str(last)
    asked |= query(filters)
    answers, failed = ask_nodes(
        lambda client: client.get("/containers/json", **asked), all_nodes=more["all_nodes"]
    )
    rows = [
        {"Node": node, **_row(item, now(), whole=more["no_trunc"])}
        for node, found in answers
        for item in found
    ]
    columns = {
        **(NODE_COLUMN if more["all_nodes"] else {}),
        **_COLUMNS,
        **({"Size": "SIZE"} if more["size"] else {}),
    }
    show_list(rows, columns, format_=format_, quiet=quiet, whole=more["no_trunc"])
    exit_on_failure(failed, named=True)


def _row(item: dict[str, Any], now: float, *, whole: bool) -> dict[str, str]:
    mounts = item.get("Mounts") or []
    networks = (item.get("NetworkSettings") or {}).get("Networks") or {}
    size, total = (
        formatting.size(item.get(key) or 0, digits=3) for key in ("SizeRw", "SizeRootFs")
    )
    return {
        "ID": formatting.short(item["Id"], whole=whole),
        "Image": formatting.image(item["Image"], whole=whole),
        "Command": f'"{formatting.cut(item["Command"], _COMMAND_WIDTH, whole=whole)}"',
        "CreatedAt": formatting.moment(item["Created"]),
        "RunningFor": formatting.ago(item["Created"], now),
        "State": item["State"],
        "Status": item["Status"],
        "Ports": formatting.container_ports(item.get("Ports") or []),
        "Names": ",".join(name.lstrip("/") for name in item["Names"]),
        **formatting.labels(item.get("Labels")),
        "Mounts": ",".join(mount.get("Name") or mount.get("Source", "") for mount in mounts),
        "LocalVolumes": str(sum(mount.get("Driver") == "local" for mount in mounts)),
        "Networks": ",".join(sorted(networks)),
        "Size": f"{size} (virtual {total})" if item.get("SizeRootFs") else size,
    }


@command(
    argument("names", "CONTAINER|TASK..."),
    INSPECT_FORMAT,
    switch("-s --size", "Display total file sizes"),
    NODE,
)
def inspect(names: tuple[str, ...], format_: str | None, *, size: bool) -> None:
    """Display detailed information on one or more containers."""
    asked = {"size": "1"} if size else {}

    def look_up(name: str) -> Any:  # noqa: ANN401
        return on_container(name, lambda client, at: client.get(f"/containers/{at}/json", **asked))

    inspect_each(names, look_up, format_=format_)


@command(
    argument("name", "CONTAINER|TASK"),
    *LOGS,
    switch("--details", "Show extra details provided to logs"),
    NODE,
)
def logs(name: str, **asked: str | bool | None) -> None:
    """Fetch the logs of a container."""
    from cli.swarmctl.output.log_output import write_log  # noqa: PLC0415 - lists do not need it

    client, path, found = on_container(
        name, lambda client, at: (client, f"/containers/{at}", client.get(f"/containers/{at}/json"))
    )
    chunks = client.stream(f"{path}/logs", **log_query(asked))
    write_log(chunks, tty=found["Config"].get("Tty", False))


@command(argument("name", "CONTAINER|TASK"), argument("wanted", "[PORT[/PROTOCOL]]"), NODE)
def port(name: str, wanted: str | None) -> None:
    """List port mappings or a specific mapping for the container."""
    found = on_container(name, lambda client, at: client.get(f"/containers/{at}/json"))
    ports = (found.get("NetworkSettings") or {}).get("Ports") or {}
    if wanted is not None:
        asked = wanted if "/" in wanted else f"{wanted}/tcp"
        if not ports.get(asked):
            raise failure(f"No public port '{wanted}' published for {name}")
        for line in map(_address, ports[asked]):
            echo(line)
        return
    for inner in sorted(ports, key=formatting.natural):
        for binding in ports[inner] or []:
            echo(f"{inner} -> {_address(binding)}")


def _address(binding: dict[str, str]) -> str:
    address = binding.get("HostIp", "")
    return f"{f'[{address}]' if ':' in address else address}:{binding.get('HostPort', '')}"


@command(
    argument("name", "CONTAINER|TASK"),
    argument("words", "[PS OPTIONS...]"),
    NODE,
    stops_at_argument=True,
)
def top(name: str, words: tuple[str, ...]) -> None:
    """Display the running processes of a container."""
    asked = {"ps_args": " ".join(words)} if words else {}
    found = on_container(name, lambda client, at: client.get(f"/containers/{at}/top", **asked))
    show_table([found["Titles"], *found["Processes"]])
