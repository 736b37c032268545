"""Which hosts ``cluster reboot`` reboots, in which order, and what happens to their volumes. Pure."""

from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final, NamedTuple

from cli.swarmctl.cluster.facts import Node, Swarm
from cli.swarmctl.cluster.rollout import upgrade_order
from common.labels.table import REBOOT_AVAILABILITY, REBOOT_BOOT_ID
from common.text.wording import named

RESUME_SECONDS_MAX: Final = 24 * 3600
"""An older reboot by an unfinished run does not count: the host may have been patched again."""
Json = Mapping[str, Any]


class Boot(NamedTuple):
    """The output of ``remote/boot.sh``."""

    id: str
    uptime_seconds: int = 0
    is_required: bool | None = None
    """None without ``--if-required``."""


def is_unfinished(node: Node) -> bool:
    """Whether a run has taken the node out of service, and has not put it back."""
    return REBOOT_AVAILABILITY.name in node.labels and not node.is_active


def why_skipped(node: Node, boot: Boot) -> str:
    """Why the host needs no reboot; empty if it does."""
    if boot.is_required is not None:
        return "" if boot.is_required else "no reboot is required"
    has_rebooted = node.labels.get(REBOOT_BOOT_ID.name, boot.id) != boot.id
    is_recent = boot.uptime_seconds < RESUME_SECONDS_MAX
    return "already rebooted by an unfinished run" if has_rebooted and is_recent else ""


def handovers(swarm: Swarm, node: Node, volumes: Json) -> dict[str, str]:
    """The target node by volume, from ``GET /swarmd/volumes``. The standby's node already has the data and images."""
    active = {other.id for other in swarm.nodes.values() if other.is_active and other.id != node.id}
    return {
        standby["Name"]: standby["NodeID"]
        for standby in volumes.get("Standbys", ())
        if standby["SourceID"] == node.id
        and standby["NodeID"] in active
        and standby["DataAt"]
        and standby["Services"]
        and node.availability != "drain"
    }


def reboot_order(swarm: Swarm, pending: Collection[str], volumes: Json) -> list[Node]:
    """Hosts with volumes to hand over come late, so that those go to hosts that have had their reboot."""
    return sorted(
        upgrade_order(swarm, pending),
        key=lambda node: (
            not is_unfinished(node),
            node.is_leader,
            bool(handovers(swarm, node, volumes)),
        ),
    )


def volume_plan(node: Node, volumes: Json, moving: Collection[str]) -> Iterator[str]:
    """What the reboot of a node does to the volumes that it has now."""
    if moving:
        yield f"hands over {named('volume', sorted(moving))} to the standby"
    for copy in volumes["Volumes"]:
        is_used = copy["NodeID"] == node.id and copy["State"] == "current" and copy["Services"]
        if is_used and copy["Name"] not in moving:
            yield f"keeps volume {copy['Name']}, and stops {named('service', copy['Services'])} until it is back"
