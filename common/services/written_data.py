"""The named volumes and host directories that a container may write to, by its spec. Pure."""

from collections.abc import Set as AbstractSet
from posixpath import normpath
from typing import Final

from common.model.container_spec import ContainerSpec, MountType

VOLUME_PREFIX: Final = "volume "


def written_data(spec: ContainerSpec | None) -> set[str]:
    """Each as messages name it: "volume data", "directory /srv/data". Templates are not expanded."""
    found = set()
    for mount in spec.mounts if spec is not None else ():
        if mount.read_only or not mount.source:
            continue
        if mount.type is MountType.VOLUME:
            found.add(VOLUME_PREFIX + mount.source)
        elif mount.type is MountType.BIND:
            found.add(f"directory {normpath(mount.source)}")
    return found


def may_share(first: AbstractSet[str], second: AbstractSet[str]) -> bool:
    """Whether two results of ``written_data`` may have a member in common once their templates are expanded."""
    return not first.isdisjoint(second) or _may_match(first, second) or _may_match(second, first)


def _may_match(templates: AbstractSet[str], names: AbstractSet[str]) -> bool:
    prefixes = tuple(one.partition("{{")[0] for one in templates if "{{" in one)
    return any(name.startswith(prefixes) for name in names)
