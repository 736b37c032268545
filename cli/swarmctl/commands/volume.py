"""swarmctl volume: volumes of this node or another."""

from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import Any

from cli.swarmctl.all_nodes import NODE_COLUMN, ask_every_node
from cli.swarmctl.client import ApiError, Client, current_client
from cli.swarmctl.flags import arguments
from cli.swarmctl.flags.declaration import (
    NODE,
    argument,
    command,
    option,
    repeatable,
    switch,
    unsupported,
)
from cli.swarmctl.flags.list_flags import ALL_NODES, FILTER, FORMAT, INSPECT_FORMAT, QUIET, query
from cli.swarmctl.output import formatting
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import each, exit_on_failure, inspect_each, show_list, show_warnings
from cli.swarmctl.prune import PRUNE_FLAGS, prune_one
from cli.swarmctl.volume_copies import volume_records
from common.system.stopwatch import now
from common.text.wording import kept_standby

_Pairs = tuple[tuple[str, str], ...]
_CLUSTER = (
    "availability", "group", "limit-bytes", "required-bytes", "scope", "secret", "sharing", "topology-preferred",
    "topology-required", "type",
)  # fmt: skip


_COLUMNS = {"Driver": "DRIVER", "Name": "VOLUME NAME"}
_SWARM_COLUMNS = {
    **NODE_COLUMN,
    **_COLUMNS,
    "Size": "SIZE",
    "Services": "SERVICES",
    "_State": "STATE",
}
_NEEDS_USAGE = ("Size", "Links", "json")
"""Words of a format that may show disk usage, for which each node reads all its volumes."""


@command(
    ALL_NODES,
    FILTER,
    FORMAT,
    QUIET._replace(help="Only display volume names"),
    unsupported("--cluster", "cluster volumes"),
    NODE,
)
def ls(filters: tuple[str, ...], format_: str | None, *, quiet: bool, all_nodes: bool) -> None:
    """List volumes."""
    failed: list[tuple[str, ApiError]] = []
    if all_nodes:
        rows, failed = _of_all_nodes(query(filters), with_usage=_shows_usage(format_, quiet=quiet))
    else:
        found = _volumes(current_client(), query(filters), with_usage=False)
        rows = [{"Node": "", **row(item)} for item in found]
    rows.sort(key=lambda item: formatting.natural(item["Name"]))
    columns = _SWARM_COLUMNS if all_nodes else _COLUMNS
    show_list(rows, columns, format_=format_, quiet=quiet, key="Name")
    exit_on_failure(failed, named=True)


def _shows_usage(format_: str | None, *, quiet: bool) -> bool:
    if not format_:
        return not quiet
    return format_ == "table" or any(word in format_ for word in _NEEDS_USAGE)


def _volumes(
    client: Client, wanted: Mapping[str, str], *, with_usage: bool
) -> list[dict[str, Any]]:
    answer = client.get("/volumes", **wanted)
    show_warnings(answer)
    volumes: list[dict[str, Any]] = answer.get("Volumes") or []
    if not (with_usage and volumes):
        return volumes
    try:
        measured = client.get("/system/df", type="volume").get("Volumes") or []
    except ApiError as error:
        if error.status != HTTPStatus.FORBIDDEN:
            raise
        return volumes  # the role deploy may list volumes, but not measure them
    usage = {item["Name"]: item.get("UsageData") for item in measured}
    return [{**item, "UsageData": usage.get(item["Name"])} for item in volumes]


def _of_all_nodes(
    wanted: Mapping[str, str], *, with_usage: bool
) -> tuple[list[dict[str, str]], list[tuple[str, ApiError]]]:
    """The volumes that nodes list, and those that only the managers know of; and the nodes that did not answer."""
    answers = ask_every_node(lambda client: _volumes(client, wanted, with_usage=with_usage))
    records = volume_records(current_client())
    copies = {(copy["NodeID"], copy["Name"]): copy for copy in records["Volumes"]}
    rows, failed, answered = [], [], set()
    for name, node_id, answer in answers:
        if isinstance(answer, ApiError):
            failed.append((name, answer))
            continue
        answered.add(node_id)
        rows += [
            {"Node": name, **row(item), **_placement(copies.pop((node_id, item["Name"]), {}))}
            for item in answer
        ]
    unlisted = [
        copy
        for copy in copies.values()
        if copy["NodeID"] not in answered or copy["State"] == "missing"
    ]
    unlisted += records.get("Standbys", ())
    rows += map(_recorded_row, filter(_copy_filter(wanted), unlisted) if unlisted else ())
    return rows, failed


def _recorded_row(copy: Mapping[str, Any]) -> dict[str, str]:
    item = {"Name": copy["Name"], "Driver": "local"}
    if copy.get("Size", -1) >= 0:
        item["UsageData"] = {"Size": copy["Size"], "RefCount": 0}
    return {"Node": copy["Node"], **row(item), **_placement(copy)}


def _placement(copy: Mapping[str, Any]) -> dict[str, str]:
    """The fields that come from the managers; empty for a volume that they do not track."""
    state, node_state = copy.get("State", ""), copy.get("NodeState", "")
    details = [f"node {node_state}"] if node_state in ("down", "removed") else []
    if state == "standby":
        at = copy["DataAt"]
        lack = "damaged" if copy.get("IsDamaged") else "no data yet"
        details.insert(0, f"as of {formatting.ago(at, now()).lower()}" if at else lack)
        if copy.get("SourceID") == copy["NodeID"]:
            details.insert(0, "local")
    return {
        "Services": ",".join(copy.get("Services") or ()),
        "State": state,
        "_State": f"{state} ({', '.join(details)})" if details else state,
        **{name: copy.get(name, "") for name in ("Note", "History", "DataAt")},
    }


def _copy_filter(wanted: Mapping[str, str]) -> Callable[[Mapping[str, Any]], bool]:
    """Applies the filters to copies that no node has listed. Their labels are unknown, so no label matches."""
    from common.engine_api.filters import name_filter, parse_filters  # noqa: PLC0415 - slow to load

    given = parse_filters(wanted.get("filters"), frozenset({"dangling", "driver", "label", "name"}))
    is_named = name_filter(given)

    def accepts(copy: Mapping[str, Any]) -> bool:
        is_dangling = not copy["Services"] and copy["State"] not in ("stale", "standby")
        return (
            is_named(copy["Name"])
            and given.accepts("dangling", lambda value: (value in ("1", "true")) == is_dangling)
            and given.accepts("driver", lambda driver: driver == "local")
            and given.accepts_labels({})
        )

    return accepts


def row(item: dict[str, Any]) -> dict[str, str]:
    """A volume's row of the list."""
    usage = item.get("UsageData") or {}
    size = usage.get("Size", -1)
    links = usage.get("RefCount", -1)
    return {
        "Name": item["Name"],
        "Driver": item["Driver"],
        "Scope": item.get("Scope", ""),
        "Mountpoint": item.get("Mountpoint", ""),
        **formatting.labels(item.get("Labels")),
        "Size": "N/A" if size < 0 else formatting.size(size, digits=3),
        "Links": "N/A" if links < 0 else str(links),
        **dict.fromkeys(("Availability", "Group", "Status"), "N/A"),  # of the cluster's volumes
    }


@command(
    argument("name", "[VOLUME]", default="", completes=""),
    option("-d --driver DRIVER", "Volume driver name", default="local"),
    repeatable("--label KEY=VALUE", "Set metadata for a volume", to="labels", read=arguments.label),
    repeatable(
        "-o --opt KEY=VALUE",
        "Set driver specific options: type, o, device",
        to="options",
        read=arguments.key_value,
    ),
    *(unsupported(f"--{flag}", "cluster volumes") for flag in _CLUSTER),
    NODE,
)
def create(name: str, driver: str, labels: _Pairs, options: _Pairs) -> None:
    """Create a volume."""
    body = {"Name": name, "Driver": driver, "Labels": dict(labels), "DriverOpts": dict(options)}
    echo(current_client().post("/volumes/create", body)["Name"])


@command(argument("names", "VOLUME..."), INSPECT_FORMAT, NODE)
def inspect(names: tuple[str, ...], format_: str | None) -> None:
    """Display detailed information on one or more volumes."""
    inspect_each(names, lambda name: current_client().get(f"/volumes/{name}"), format_=format_)


@command(
    argument("names", "VOLUME..."),
    switch("-f --force", "Force the removal of one or more volumes"),
    NODE,
)
def rm(names: tuple[str, ...], *, force: bool) -> None:
    """Remove one or more volumes.

    On the node of a standby whose service was removed, this ends the standby.
    """

    def one(name: str) -> None:
        client = current_client()
        show_warnings(client.delete(f"/volumes/{name}", **({"force": "1"} if force else {})))
        echo(name)
        _warn_of_kept_standbys(name=name)

    exit_on_failure(each(names, one)[1])


def _warn_of_kept_standbys(**wanted: str) -> None:
    """Names the standbys of volumes that this node no longer has."""
    client = current_client()
    try:
        standbys = volume_records(client, stale="1", **wanted).get("Standbys")
        if not standbys:
            return
        own = client.get("/info")["Swarm"]["NodeID"]
        present = {item["Name"] for item in client.get("/volumes").get("Volumes") or ()}
    except ApiError:
        return  # only a manager knows them; its `status` has the same note
    for standby in standbys:
        if standby.get("SourceID") == own and standby["DataAt"] and standby["Name"] not in present:
            echo(f"WARNING: {kept_standby(standby['Name'], standby['Node'])}", err=True)


@command(
    switch("-a --all", "Remove all unused volumes, not just anonymous ones", to="all_"),
    *PRUNE_FLAGS,
    NODE,
)
def prune(filters: tuple[str, ...], *, all_: bool, force: bool) -> None:
    """Remove unused local volumes."""
    prune_one(
        "volumes",
        filters,
        force=force,
        warning="all local volumes not used by at least one container" if all_ else None,
        **({"all": ["1"]} if all_ else {}),
    )
    if all_:
        _warn_of_kept_standbys()
