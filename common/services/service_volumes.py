"""The named volumes that a service mounts, as far as managers can know them. Pure."""

import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Final

from common.cache import BoundedCache
from common.errors import InvalidInputError
from common.model.container_spec import Driver, Mount, MountType, VolumeOptions
from common.model.node import Node
from common.model.service import ReplicatedJob, Service
from common.model.task import Task, TaskSpec, slot_name
from common.model.volume import options_digest
from common.services.jobs import is_per_node
from common.services.template import Facts, expand
from common.services.volume_labels import is_pinned

_ANY_SLOT: Final = "#"
"""Stands for the slot in the name of a volume; no real name contains it."""
_PER_NODE_OR_TASK: Final = re.compile(r"\{\{-?\s*\.(Node\.|Task\.(ID|Name))")
_PER_TASK: Final = re.compile(r"\{\{-?\s*\.Task\.(ID|Name)")
_NODE_ID: Final = "{{.Node.ID}}"
_NAME: Final = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{1,254}")
_NO_OPTIONS: Final = VolumeOptions()
_LOCAL: Final = Driver()
_CACHED_MAX: Final = 512
_CACHED_CHARACTERS_MAX: Final = 16 * 1024
"""Of one spec's mounts. An entry may outlast its service."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NamedVolume:
    """A named volume of one slot."""

    name: str
    writes: bool
    is_per_slot: bool
    """Its name contains ``{{.Task.Slot}}``."""
    options_digest: str
    """Of the driver options that the mount asks for; "" without any."""
    labels: Mapping[str, str]

    @property
    def is_pinned(self) -> bool:
        """Whether the mount lets tasks follow the volume."""
        return is_pinned(self.labels)


_fixed = BoundedCache[int, tuple[tuple[Mount, ...], tuple[NamedVolume, ...] | None]](_CACHED_MAX)
"""By the id of the mounts, which are not hashable. The entry keeps them alive, so the id is not reused."""


def mounts_volumes(spec: TaskSpec) -> bool:
    """Whether the spec has a named volume."""
    container = spec.container_spec
    return (
        container is not None and bool(container.mounts) and any(map(_is_named, container.mounts))
    )


def follows_volumes(service: Service) -> bool:
    """Whether the tasks of the service claim volumes."""
    return not is_per_node(service.spec.mode) and is_pinned(service.spec.labels)


def volumes_of_service(service: Service, slot: int) -> list[NamedVolume]:
    """The volumes of a slot by the present spec. Names that depend on the node or the task are left out."""
    if (fixed := _fixed_volumes(service.spec.task_template)) is not None:
        return list(fixed)
    return _volumes(service.spec.task_template, _facts(service, str(slot - _offset(service))))


def volumes_of_task(task: Task) -> list[NamedVolume]:
    """The volumes of a task, like ``volumes_of_service``."""
    if (fixed := _fixed_volumes(task.spec)) is not None:
        return list(fixed)
    return _volumes(task.spec, _task_facts(task))


def writes_to(task: Task, names: Collection[str]) -> bool:
    """Whether the task mounts one of these volumes for writing."""
    return bool(names) and any(item.writes and item.name in names for item in volumes_of_task(task))


def node_volumes_of_service(service: Service) -> list[NamedVolume]:
    """The volumes of its first slot that are named after the node. Each name is a template for ``name_on_node``."""
    slot = _NODE_ID if is_per_node(service.spec.mode) else str(1 - _offset(service))
    return list(_node_volumes(service.spec.task_template, _facts(service, slot)))


def node_volumes_of_task(task: Task) -> list[NamedVolume]:
    """The volumes of a task, like ``node_volumes_of_service``."""
    if _fixed_volumes(task.spec) is not None:
        return []
    facts = _task_facts(task)
    return list(
        _node_volumes(task.spec, facts if task.slot else replace(facts, task_slot=_NODE_ID))
    )


def name_on_node(template: str, node: Node) -> str:
    """The name that a node gives to such a volume; "" if it would reject the task."""
    described = node.description
    facts = Facts(
        node_id=node.id,
        node_hostname=described.hostname,
        platform_os=described.platform.os,
        platform_architecture=described.platform.architecture,
    )
    try:
        name = expand(template, facts)
    except InvalidInputError:
        return ""
    return name if is_volume_name(name) else ""


def volumes_on_node(task: Task, node: Node | None) -> list[NamedVolume]:
    """The volumes of a task on its node, including those that are named after the node."""
    found = volumes_of_task(task)
    for volume in node_volumes_of_task(task):
        name = name_on_node(volume.name, node) if node is not None else ""
        if name and all(one.name != name for one in found):
            found.append(replace(volume, name=name))
    return found


def is_volume_name(name: str) -> bool:
    """Whether a node would accept the name."""
    return bool(_NAME.fullmatch(name))


def depends_on_task(source: str) -> bool:
    """Whether the name of a mount is a template that gives each task a new volume."""
    return bool(_PER_TASK.search(source))


def volume_keys(service: Service) -> list[str]:
    """The keys under which an index finds the service: names, and for a name with a slot the text up to it."""
    return ["".join(name.partition(_ANY_SLOT)[:2]) for name in _any_slot_names(service)]


def slot_keys(name: str) -> list[str]:
    """The ``volume_keys`` of services for which the name could be that of a slot."""
    return [name[:start] + _ANY_SLOT for start, char in enumerate(name) if char in "0123456789"]


def slot_of_volume(service: Service, name: str) -> int | None:
    """The slot whose own volume has this name, by ``{{.Task.Slot}}``; None if there is none."""
    for template in _any_slot_names(service):
        first, *rest = map(re.escape, template.split(_ANY_SLOT))
        if rest and (
            found := re.fullmatch(first + "(0|[1-9][0-9]{0,8})" + r"(?:\1)".join(rest), name)
        ):
            return int(found[1]) + _offset(service) or None
    return None


def _offset(service: Service) -> int:
    """Names count the slots of a job from 0."""
    return int(isinstance(service.spec.mode, ReplicatedJob))


def _any_slot_names(service: Service) -> list[str]:
    spec = service.spec.task_template
    if (fixed := _fixed_volumes(spec)) is not None:
        return [volume.name for volume in fixed]
    return [volume.name for volume in _volumes(spec, _facts(service, _ANY_SLOT))]


def _facts(service: Service, slot: str) -> Facts:
    spec = service.spec
    return Facts(
        service_id=service.id, service_name=spec.name, service_labels=spec.labels, task_slot=slot
    )


def _task_facts(task: Task) -> Facts:
    return Facts(
        service_id=task.service_id,
        service_name=task.service_name,
        service_labels=task.service_labels,
        task_slot=slot_name(task),
    )


def _is_named(mount: Mount) -> bool:
    return mount.type is MountType.VOLUME and bool(mount.source)


def _fixed_volumes(spec: TaskSpec) -> tuple[NamedVolume, ...] | None:
    """The volumes of every slot, or None if a placeholder may make them differ. Cached: most decisions need them."""
    mounts = spec.container_spec.mounts if spec.container_spec else ()
    if not mounts:
        return ()
    known = _fixed.use(id(mounts))
    if known is None:
        varies = any(map(_has_placeholder, filter(_is_named, mounts)))
        known = mounts, None if varies else tuple(_volumes(spec, Facts()))
        if len(repr(mounts)) <= _CACHED_CHARACTERS_MAX:
            _fixed[id(mounts)] = known
    return known[1]


def _has_placeholder(mount: Mount) -> bool:
    driver = (mount.volume_options or _NO_OPTIONS).driver_config or _LOCAL
    texts = mount.source, *driver.options.values()
    return _ANY_SLOT in mount.source or any("{{" in text for text in texts)


def _volumes(spec: TaskSpec, facts: Facts) -> list[NamedVolume]:
    """Each name once; a writable mount counts before a read-only one."""
    found: dict[str, NamedVolume] = {}
    for volume in _mounted(spec, facts):
        if volume.name not in found or volume.writes:
            found[volume.name] = volume
    return list(found.values())


def _mounted(spec: TaskSpec, facts: Facts) -> Iterator[NamedVolume]:
    for mount in filter(_is_named, spec.container_spec.mounts if spec.container_spec else ()):
        volume = None if _PER_NODE_OR_TASK.search(mount.source) else _expanded(mount, facts)
        if volume is not None and is_volume_name(
            volume.name.replace(_ANY_SLOT, "1") if facts.task_slot == _ANY_SLOT else volume.name
        ):
            yield volume


def _node_volumes(spec: TaskSpec, facts: Facts) -> Iterator[NamedVolume]:
    """Expands all placeholders except those of the node."""
    for mount in filter(_is_named, spec.container_spec.mounts if spec.container_spec else ()):
        if "{{" not in mount.source or depends_on_task(mount.source):
            continue
        any_node = replace(
            facts,
            node_id=_NODE_ID,
            node_hostname="{{.Node.Hostname}}",
            platform_os="{{.Node.Platform.OS}}",
            platform_architecture="{{.Node.Platform.Architecture}}",
        )
        volume = _expanded(mount, any_node)
        if volume is not None and "{{.Node." in volume.name:
            yield volume


def _expanded(mount: Mount, facts: Facts) -> NamedVolume | None:
    options = mount.volume_options or _NO_OPTIONS
    driver = options.driver_config or _LOCAL
    try:
        name = expand(mount.source, facts)
        expanded = {key: expand(value, facts) for key, value in driver.options.items()}
    except InvalidInputError:  # the agent rejects the task with this error
        return None
    return NamedVolume(
        name=name,
        writes=not mount.read_only,
        is_per_slot=".Task.Slot" in mount.source and name != mount.source,
        options_digest=options_digest(expanded),
        labels=options.labels,
    )
