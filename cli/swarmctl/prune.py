"""The ``prune`` commands of containers, images, networks and volumes."""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from cli.swarmctl.client import Client, current_client
from cli.swarmctl.flags.declaration import repeatable, switch
from cli.swarmctl.flags.list_flags import query
from cli.swarmctl.output import formatting
from cli.swarmctl.output.display import echo


class _Kind(NamedTuple):
    warning: str
    heading: str
    key: str


KINDS = {
    "containers": _Kind("all stopped containers", "Deleted Containers:", "ContainersDeleted"),
    "volumes": _Kind(
        "anonymous local volumes not used by at least one container",
        "Deleted Volumes:",
        "VolumesDeleted",
    ),
    "images": _Kind("all dangling images", "Deleted Images:", "ImagesDeleted"),
    "networks": _Kind(
        "all networks not used by at least one container", "Deleted Networks:", "NetworksDeleted"
    ),
    "build": _Kind("unused build cache", "Deleted build cache objects:", "CachesDeleted"),
}
"""What each ``prune`` removes, in docker's words."""


PRUNE_FLAGS = (
    switch("-f --force", "Do not prompt for confirmation"),
    repeatable("--filter KEY=VALUE", "Provide filter values, such as until=24h", to="filters"),
)


def ask(warnings: Sequence[str], where: str = "") -> bool:
    """Asks for confirmation."""
    import click  # noqa: PLC0415 - slow to load

    text = (
        f"This will remove {warnings[0]}{where}."
        if len(warnings) == 1
        else f"This will remove{where}:\n" + "".join(f"  - {item}\n" for item in warnings)
    )
    echo(f"WARNING! {text}")
    return click.confirm("Are you sure you want to continue?", default=False)


def prune(
    client: Client,
    show: Callable[[str], None],
    kind: str,
    filters: Sequence[str],
    **more: Sequence[str],
) -> int:
    """Removes unused objects of a kind, shows their names, and returns the reclaimed bytes."""
    answer = client.post(f"/{kind}/prune", **query(filters, **more)) or {}
    gone = answer.get(KINDS[kind].key) or []
    if gone:
        show(KINDS[kind].heading)
        for item in gone:
            show(_line(item))
        show("")
    return int(answer.get("SpaceReclaimed") or 0)


def _line(item: Any) -> str:  # noqa: ANN401 - a name, or what became of an image
    if isinstance(item, dict):
        return "\n".join(f"{key.lower()}: {value}" for key, value in item.items())
    return str(item)


def prune_one(
    kind: str,
    filters: Sequence[str],
    *,
    force: bool,
    warning: str | None = None,
    **more: Sequence[str],
) -> None:
    """The ``prune`` command of a kind."""
    if not (force or ask([warning or KINDS[kind].warning])):
        return
    freed = prune(current_client(), echo, kind, filters, **more)
    if kind != "networks":  # networks take no disk space
        echo(f"Total reclaimed space: {formatting.size(freed)}")
