"""Warnings about fields of a spec that are stored, and have no effect."""

from collections.abc import Iterator
from typing import Any, Final

from common.model.cluster import ClusterSpec, RaftConfig
from common.model.config import ConfigSpec
from common.model.container_spec import (
    LOG_DRIVERS,
    NAMESERVERS_MAX,
    ContainerSpec,
    Mount,
    MountType,
)
from common.model.engine_json import render
from common.model.network import NODE_NETWORKS
from common.model.node import Node
from common.model.secret import SecretSpec
from common.model.service import ServiceSpec
from common.model.task import TaskSpec
from common.network.driver_options import ENDPOINT_OPTIONS
from common.services.constraints import attribute
from common.services.jobs import is_suspended, schedules_nothing
from common.services.unsupported import unsupported_warnings
from common.specs.raw import member
from common.text.warning_lists import first_warnings

WARNINGS_MAX: Final = 16
_QUOTED_MAX: Final = 100
_ANY_NODE: Final = Node(id="")

_IgnoredField = tuple[str, str]
"""A field, and why it has no effect."""


def of_service(spec: ServiceSpec, raw: Any) -> list[str]:  # noqa: ANN401
    """The warnings for a service; ``raw`` is the JSON that ``spec`` was parsed from."""
    template, container = spec.task_template, spec.task_template.container_spec
    found = [*_of_template(template), *_of_networks(spec)]
    if schedules_nothing(spec) and not is_suspended(spec.labels):
        found.append(("The schedule", "with 0 replicas, a run starts no task; set replicas to 1"))
    if container is not None:
        found += _of_container(container, raw)
    return unsupported_warnings(template) + _worded(found)


def of_swarm(spec: ClusterSpec) -> list[str]:
    """The warnings for Raft settings that differ from their defaults, and for an unknown log driver."""
    defaults, driver = render(RaftConfig()), spec.task_defaults.log_driver
    found = [
        (f"Raft.{key}", "swarmd's Raft timing and snapshots are not configurable")
        for key, value in render(spec.raft).items()
        if value != defaults.get(key)
    ]
    if driver is not None and driver.name and driver.name not in LOG_DRIVERS:
        found.append(
            ("TaskDefaults.LogDriver", f"the supported log drivers are {', '.join(LOG_DRIVERS)}")
        )
    return _worded(found)


def of_secret_or_config(spec: SecretSpec | ConfigSpec) -> list[str]:
    """The warnings for a secret or a config."""
    if spec.templating is None or not spec.templating.options:
        return []
    return _worded([("Templating.Options", "the template driver has no options")])


def _worded(found: list[_IgnoredField]) -> list[str]:
    unique = dict.fromkeys(found)
    texts = [f"{field[:_QUOTED_MAX]} has no effect: {reason}" for field, reason in unique]
    return first_warnings(texts, WARNINGS_MAX)


def _of_template(template: TaskSpec) -> Iterator[_IgnoredField]:
    resources = template.resources
    if resources and resources.swap_bytes is not None and not resources.limits.memory_bytes:
        yield "Resources.SwapBytes", "it requires a memory limit"
    for resource in resources.reservations.generic_resources if resources else ():
        if resource.named_resource_spec is not None and resource.named_resource_spec.value:
            yield "NamedResourceSpec.Value", "a task gets any free unit of that kind"
    for preference in template.placement.preferences if template.placement else ():
        key = preference.spread.spread_descriptor if preference.spread else ""
        if attribute(_ANY_NODE, key) is None:
            yield f"placement preference {key!r}", "use node.labels.NAME or engine.labels.NAME"


def _of_networks(spec: ServiceSpec) -> Iterator[_IgnoredField]:
    preferred = spec.task_template.networks
    if preferred and spec.networks and preferred != spec.networks:
        yield "Networks", "TaskTemplate.Networks replaces it"
    for network in preferred or spec.networks:
        if network.target in NODE_NETWORKS and network.aliases:
            yield "Networks.Aliases", f"network {network.target} has no service discovery"
        for option in network.driver_opts:
            if network.target in NODE_NETWORKS or option not in ENDPOINT_OPTIONS:
                yield f"Networks.DriverOpts {option!r}", "the network's driver does not support it"


def _of_container(container: ContainerSpec, raw: Any) -> Iterator[_IgnoredField]:  # noqa: ANN401
    seccomp = container.privileges.seccomp if container.privileges else None
    if seccomp is not None and seccomp.profile and seccomp.mode != "custom":
        yield "Seccomp.Profile", "it requires custom mode"
    for server in (
        container.dns_config.nameservers[NAMESERVERS_MAX:] if container.dns_config else ()
    ):
        yield f"DNS server {server!r}", f"only the first {NAMESERVERS_MAX} are used"
    if not (container.mounts or container.configs):
        return
    for mount in container.mounts:
        yield from _of_mount(mount)
    sent = member(raw, "TaskTemplate", "ContainerSpec")
    if any(member(mount, "ImageOptions", "Subpath") for mount in member(sent, "Mounts") or ()):
        yield "Mounts.ImageOptions", "it applies only to mounts of type image"
    if any(member(config, "Runtime") is not None for config in member(sent, "Configs") or ()):
        yield "Configs.Runtime", "it applies only to credential specs on Windows"


def _of_mount(mount: Mount) -> Iterator[_IgnoredField]:
    if mount.consistency not in ("", "default", "consistent"):
        yield "Mounts.Consistency", "mounts are always consistent on Linux"
    for kind, field, options in (
        (MountType.BIND, "BindOptions", mount.bind_options),
        (MountType.VOLUME, "VolumeOptions", mount.volume_options),
        (MountType.TMPFS, "TmpfsOptions", mount.tmpfs_options),
    ):
        if mount.type is not kind and options is not None and options != type(options)():
            yield f"Mounts.{field}", f"it applies only to mounts of type {kind}"
    bind = mount.bind_options
    if bind is not None and not mount.read_only:
        if bind.read_only_non_recursive:
            yield "BindOptions.ReadOnlyNonRecursive", "the mount is not read-only"
        if bind.read_only_force_recursive:
            yield "BindOptions.ReadOnlyForceRecursive", "the mount is not read-only"
