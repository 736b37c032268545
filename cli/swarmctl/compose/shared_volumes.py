"""Reads what ties a service to a node: its named volumes and its constraints. Pure."""

from cli.swarmctl.compose.stack import Json


def named_volumes(spec: Json) -> set[str]:
    """The names of the volumes that a service mounts."""
    mounts = spec["TaskTemplate"]["ContainerSpec"].get("Mounts") or ()
    return {one["Source"] for one in mounts if one.get("Type") == "volume" and one.get("Source")}


def constraints(spec: Json) -> list[str]:
    """The placement constraints of a service."""
    return list((spec["TaskTemplate"].get("Placement") or {}).get("Constraints") or ())
