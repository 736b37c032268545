"""What a clone cannot have, because it leads to the host or to production. Pure."""

import posixpath
from collections.abc import Iterable, Iterator
from typing import Final

from common.errors import InvalidInputError
from common.labels import table
from common.labels.permissions import Needs
from common.model.container_spec import BindOptions, ContainerSpec, Mount, MountType, Privileges
from common.model.network import OVERLAY, NetworkSpec
from common.model.service import ServiceSpec
from common.model.stack import STACK_LABEL
from common.privileges import DEFAULT_CAPABILITIES
from common.services.generic_resources import is_device_kind
from common.services.template import Facts, expand

REFUSALS_SHOWN_MAX: Final = 20
HARMLESS_CAPABILITIES: Final = DEFAULT_CAPABILITIES | {
    "CAP_IPC_LOCK",
    "CAP_SYS_NICE",
    "CAP_SYS_RESOURCE",
}
"""Databases ask for these three."""
_HOST_PATHS: Final = (
    *("/run", "/var/run", "/proc", "/sys", "/dev"),
    *("/var/lib/swarmd", "/var/lib/docker", "/var/lib/containerd"),
)
"""They have sockets, devices or the volumes of other stacks. A read-only mount does not close a socket."""
_SERVICE_ID: Final = "{{.Service.ID}}"
_ELSEWHERE: Final = "remove that, or move the service to a stack of its own"


def refusals(spec: ServiceSpec, stack: str = "") -> list[str]:
    """Each cause, with the service's name and what to do instead.

    ``stack`` is the clone that the spec is written to. Its caller refuses all volumes of others, also read-only ones.
    """
    container = spec.task_template.container_spec or ContainerSpec()
    found = [text for mount in container.mounts if (text := _of_mount(mount, spec, stack))]
    if any(one.target == "host" for one in spec.task_template.networks or spec.networks):
        found.append("uses the host network: use an overlay network, and publish its ports")
    found += (f"has {what}: {_ELSEWHERE}" for what in _privileges(spec, container))
    return [f"service {spec.name} {text}" for text in found]


def network_refusals(spec: NetworkSpec) -> list[str]:
    """The same for a network of the stack."""
    if spec.driver.name == OVERLAY and not (spec.ingress or spec.config_from or spec.config_only):
        return []
    kind = "the ingress" if spec.ingress else f"a {spec.driver.name}"
    return [f"network {spec.name} is {kind} network, which cannot be isolated: use a plain overlay"]


def raise_refusals(source: str, found: Iterable[str]) -> None:
    """Raises one ``InvalidInputError`` with all of them, if there are any."""
    lines = list(dict.fromkeys(found))
    if (more := len(lines) - REFUSALS_SHOWN_MAX) > 0:
        lines[REFUSALS_SHOWN_MAX:] = [f"and {more} more"]
    if lines:
        title = f"a copy of stack {source} must not reach production or its hosts, but:"
        raise InvalidInputError("\n  ".join([title, *lines]))


def volume_name(mount: Mount, spec: ServiceSpec) -> str:
    """The name of a mount's volume, with only the placeholders that differ between tasks."""
    facts = Facts(
        service_id=_SERVICE_ID,
        service_name=spec.name,
        service_labels=spec.labels,
        node_id="{{.Node.ID}}",
        node_hostname="{{.Node.Hostname}}",
        platform_os="{{.Node.Platform.OS}}",
        platform_architecture="{{.Node.Platform.Architecture}}",
        task_id="{{.Task.ID}}",
        task_name="{{.Task.Name}}",
        task_slot="{{.Task.Slot}}",
    )
    return expand(mount.source, facts)


def is_external(mount: Mount, spec: ServiceSpec) -> bool:
    """Whether a named volume has neither the label nor the prefix of the service's stack."""
    stack = spec.labels.get(STACK_LABEL, "")
    labels = mount.volume_options.labels if mount.volume_options else {}
    return labels.get(STACK_LABEL) != stack and not volume_name(mount, spec).startswith(f"{stack}_")


def is_in_memory(mount: Mount) -> bool:
    """Whether the options of a volume make it a tmpfs, which shares nothing."""
    driver = mount.volume_options.driver_config if mount.volume_options else None
    options = driver.options if driver else {}
    return options.get("type") == options.get("device") == "tmpfs" and not any(
        word in options.get("o", "") for word in ("bind", "{{")
    )


def _of_mount(mount: Mount, spec: ServiceSpec, stack: str) -> str:
    if mount.type is MountType.BIND:
        return _of_bind(mount)
    if mount.type is not MountType.VOLUME:
        return ""
    name = mount.source or f"at {mount.target}"
    driver = mount.volume_options.driver_config if mount.volume_options else None
    if driver and (driver.options or driver.name not in ("", "local")) and not is_in_memory(mount):
        return f"mounts the volume {name}, whose driver options lead to production's data: use a plain named volume"
    if _SERVICE_ID in volume_name(mount, spec):
        return f"mounts the volume {name}, which is named after its id: use {{{{.Service.Name}}}}"
    if mount.source and not (stack or mount.read_only) and is_external(mount, spec):
        return (
            f"writes to the external volume {name}: declare it with `name:` instead of `external:`, "
            "or mount it read-only"
        )
    return ""


def _of_bind(mount: Mount) -> str:
    options = mount.bind_options or BindOptions()
    path = posixpath.normpath("/" + mount.source.lstrip("/")).rstrip("/") + "/"
    overlaps = any(path.startswith(f"{one}/") or f"{one}/".startswith(path) for one in _HOST_PATHS)
    if overlaps or "{{" in path or path.endswith((".sock/", ".socket/")):
        return f"mounts {mount.source}, which may have sockets or data of the host: {_ELSEWHERE}"
    if not mount.read_only or options.read_only_non_recursive or "shared" in options.propagation:
        return (
            f"can write to the host path {mount.source}: use a named volume, or mount it read-only"
        )
    return ""


def _privileges(spec: ServiceSpec, container: ContainerSpec) -> Iterator[str]:
    for row in table.LABELS:
        value, needs = container.labels.get(row.name), row.permission
        if value and isinstance(needs, Needs) and value not in needs.harmless:
            yield f"{row.name.removeprefix(table.RUN_PREFIX)}={value}"
    for name in container.capability_add:
        if "CAP_" + name.upper().removeprefix("CAP_") not in HARMLESS_CAPABILITIES:
            yield f"the capability {name}"
    privileges = container.privileges or Privileges()
    seccomp, app_armor = privileges.seccomp, privileges.app_armor
    if seccomp and (seccomp.profile or seccomp.mode not in ("", "default")):
        yield f"seccomp={seccomp.mode or 'custom'}"
    if app_armor and app_armor.mode not in ("", "default"):
        yield "apparmor=unconfined"
    resources = spec.task_template.resources
    for one in resources.reservations.generic_resources if resources else ():
        resource = one.named_resource_spec or one.discrete_resource_spec
        if resource and is_device_kind(resource.kind):
            yield f"the device {resource.kind}"
