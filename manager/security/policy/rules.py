"""The checks that the tables in ``specs`` name. Each raises ``ForbiddenError`` with the field and the grant. Pure."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from typing_extensions import override

from common.access.caller import needs_admin, needs_grant
from common.access.grants import SAFE_ULIMITS, Grant, is_bind_granted, is_port_granted
from common.access.needed_grants import MissingGrantError
from common.access.refusals import collected, raise_combined
from common.errors import ForbiddenError, InvalidInputError
from common.labels.table import ROUTE_AUTH, RUN_PUBLISH
from common.model.clone import CLONE_LABEL
from common.model.container_spec import (
    ConfigReference,
    Driver,
    Mount,
    MountType,
    SecretReference,
    Ulimit,
)
from common.model.endpoint import PortConfig, PublishMode
from common.model.meta import is_client_id
from common.model.network import CHECKSUM_OPTION, ENCRYPTED_OPTION, MTU_OPTION, OVERLAY
from common.model.service import Service
from common.model.stack import STACK_LABEL
from common.network.driver_options import IFNAME_OPTION, IPV4_OPTION, IPV6_OPTION, SYSCTLS_OPTION
from common.network.host_ports import ports_at
from common.privileges import DEFAULT_CAPABILITIES, Privilege
from common.routes.forward_auth import parse_auth
from common.routes.labels import known_routes, listed_routes
from common.services import depends_on
from common.services.generic_resources import is_device_kind
from common.services.jobs import stack_of
from common.services.template import Facts, expand
from manager.allocator.published_ports import DYNAMIC_PORT_MAX, DYNAMIC_PORT_MIN
from manager.security.policy.ownership import Ownership

SAFE_SYSCTLS: Final = frozenset(
    {"kernel.shm_rmid_forced"}
    | {
        f"net.ipv4.{name}"
        for name in (
            *("ip_local_port_range", "ip_local_reserved_ports", "ip_unprivileged_port_start"),
            *("ping_group_range", "tcp_syncookies", "tcp_fin_timeout", "tcp_rmem", "tcp_wmem"),
            *("tcp_keepalive_time", "tcp_keepalive_intvl", "tcp_keepalive_probes"),
        )
    }
)
"""They affect only the container's own namespaces, and take no more of the host than it has anyway."""
DYNAMIC_PORTS: Final = {
    PublishMode.INGRESS: (DYNAMIC_PORT_MIN, DYNAMIC_PORT_MAX),
    PublishMode.HOST: (32768, 60999),
}
"""The first and last port that the allocator or the agent may assign."""
_CAPABILITY_OF_ULIMIT: Final = {
    "memlock": "CAP_IPC_LOCK",
    "nice": "CAP_SYS_NICE",
    "rtprio": "CAP_SYS_NICE",
    "rttime": "CAP_SYS_NICE",
}
_SAFE_LOG_DRIVERS: Final = frozenset({"", "json-file", "local", "none"})
_SAFE_LOG_OPTIONS: Final = frozenset(
    {"max-size", "max-file", "compress", "mode", "max-buffer-size", "tag"}
    | {"labels", "labels-regex", "env", "env-regex"}
)
_SAFE_NETWORK_OPTIONS: Final = frozenset(
    {ENCRYPTED_OPTION, MTU_OPTION, CHECKSUM_OPTION, IPV4_OPTION, IPV6_OPTION}
)
_SAFE_PROPAGATIONS: Final = frozenset({"", "private", "rprivate", "slave", "rslave"})
_SWARM_LABELS: Final = "com.docker.swarm."
_UNKNOWN: Final = "\0"
"""Stands for the value of a placeholder that can change after the check."""
_QUOTED_CHARACTERS_MAX: Final = 255


@dataclass(frozen=True, slots=True)
class Subject:
    """The object whose spec is checked, and the caller."""

    ownership: Ownership
    name: str
    stack: str
    has_stack_label: bool = True
    """A one-off command belongs to a stack without having its label."""

    def require(self, grant: Grant, value: str, what: str) -> None:
        """Refuses ``what`` unless the caller has the grant."""
        if not self.ownership.has(grant, value):
            raise self.refusal(grant, value, what)

    def refusal(self, grant: Grant, value: str, what: str) -> MissingGrantError:
        """The error for ``what``, which needs the grant."""
        return needs_grant(self.ownership.caller, self._where(what), grant, _short(value))

    def forbidden(self, what: str) -> ForbiddenError:
        """The error for ``what``, which no grant allows."""
        return needs_admin(self.ownership.caller, self._where(what))

    def _where(self, what: str) -> str:
        return f"{_short(what)} in {self.name}"


def subject_of(ownership: Ownership, service: Service) -> Subject:
    """The subject for the specs of a service and of its tasks."""
    spec = service.spec
    return Subject(ownership, spec.name, stack_of(service), STACK_LABEL in spec.labels)


Rule = Callable[[Subject, Any, str], None]
"""Takes the value of a field or label, and its name for messages."""


def _short(text: str) -> str:
    return text[:_QUOTED_CHARACTERS_MAX]


def allowed(_subject: Subject, _value: object, _field: str) -> None:
    """Any value affects only the caller's own containers."""


def privilege(needed: Privilege, *harmless: object) -> Rule:
    """A rule that requires a privilege for all values but some."""

    def rule(subject: Subject, value: object, field: str) -> None:
        if value not in harmless:
            subject.require(Grant.PRIVILEGE, needed, field)

    return rule


def only(*harmless: object) -> Rule:
    """A rule that leaves all values but some to administrators."""

    def rule(subject: Subject, value: object, field: str) -> None:
        if value not in harmless:
            raise subject.forbidden(field)

    return rule


# -------------------------------------------------------------------------------------- containers


def capabilities(subject: Subject, names: Iterable[str], field: str) -> None:
    """Capabilities beyond the default set, in any spelling."""
    for name in map(str.upper, names):
        full = name if name == "ALL" or name.startswith("CAP_") else f"CAP_{name}"
        if full not in DEFAULT_CAPABILITIES:
            subject.require(Grant.CAPABILITY, full, f"{full} ({field})")


def sysctls(subject: Subject, names: Iterable[str], field: str) -> None:
    """Sysctls beyond the safe ones."""
    for name in names:
        if name not in SAFE_SYSCTLS:
            subject.require(Grant.PRIVILEGE, Privilege.SYSCTLS, f"the sysctl {name} ({field})")


def oom_score(subject: Subject, adjustment: int, field: str) -> None:
    """A negative adjustment makes the kernel kill other processes first."""
    if adjustment < 0:
        subject.require(Grant.CAPABILITY, "CAP_SYS_RESOURCE", f"a negative {field}")


def ulimits(subject: Subject, limits: Iterable[Ulimit], field: str) -> None:
    """Limits that give a process what otherwise takes a capability."""
    for limit in limits:
        if limit.name not in SAFE_ULIMITS:
            needed = _CAPABILITY_OF_ULIMIT.get(limit.name, "CAP_SYS_RESOURCE")
            subject.require(Grant.CAPABILITY, needed, f"the ulimit {limit.name} ({field})")


def resource_kind(subject: Subject, kind: str, field: str) -> None:
    """A reserved resource that is a device."""
    if is_device_kind(kind):
        subject.require(Grant.PRIVILEGE, Privilege.DEVICES, f"the device {kind} ({field})")


def log_driver(subject: Subject, driver: Driver, field: str) -> None:
    """Logs that leave the container's directory."""
    if driver.name not in _SAFE_LOG_DRIVERS:
        subject.require(Grant.PRIVILEGE, Privilege.LOG_DRIVERS, f"{driver.name} ({field})")
    for option in sorted(driver.options.keys() - _SAFE_LOG_OPTIONS):
        subject.require(Grant.PRIVILEGE, Privilege.LOG_DRIVERS, f"the option {option} ({field})")


def identity_labels(subject: Subject, labels: Mapping[str, str], field: str) -> None:
    """Labels that would make a container or a volume pass as another service's."""
    for key, value in labels.items():
        is_of_other_stack = key == STACK_LABEL and value != subject.stack
        if (
            key.startswith(_SWARM_LABELS)
            or (key == CLONE_LABEL and is_client_id(value))
            or is_of_other_stack
        ):
            raise subject.forbidden(f"the label {key}={value} ({field})")


def secrets(subject: Subject, references: Iterable[SecretReference], field: str) -> None:
    """A container can read what it mounts. The refusal does not tell whether the secret exists."""
    for one in references:
        found = subject.ownership.state.secrets.get(one.secret_id)
        if found is None or not subject.ownership.sees(found):
            what = f"the secret {one.secret_name} ({field})"
            raise subject.refusal(Grant.SECRET, one.secret_name, what)


def configs(subject: Subject, references: Iterable[ConfigReference], field: str) -> None:
    """As ``secrets``."""
    for one in references:
        found = subject.ownership.state.configs.get(one.config_id)
        if found is None or not subject.ownership.sees(found):
            what = f"the config {one.config_name} ({field})"
            raise subject.refusal(Grant.CONFIG, one.config_name, what)


def dependencies(subject: Subject, text: str, field: str) -> None:
    """A dependency shows the state of a service, and can turn a job into a migration."""
    ownership = subject.ownership
    for one in depends_on.known_dependencies({depends_on.LABEL: text}):
        found = ownership.state.service_named(one.service)
        if not (ownership.owns(found) if found else ownership.owns_name(one.service)):
            raise subject.forbidden(f"the service {one.service} of another stack ({field})")


# ------------------------------------------------------------------------------------------ mounts


def mounts(subject: Subject, found: Iterable[Mount], field: str) -> None:
    """Host paths and volumes."""
    for mount in found:
        if mount.type is MountType.BIND:
            _bind(subject, mount, field)
        elif mount.type is MountType.VOLUME:
            _volume(subject, mount.source, field)
        elif mount.type is not MountType.TMPFS:
            raise subject.forbidden(f"a mount of type {mount.type} ({field})")


def _bind(subject: Subject, mount: Mount, field: str) -> None:
    path, what = _expanded(subject, mount.source), f"the host path {mount.source} ({field})"
    if _UNKNOWN in path:
        raise subject.forbidden(f"a placeholder in {what}")
    has_writable_submounts = bool(mount.bind_options and mount.bind_options.read_only_non_recursive)
    is_read_only = mount.read_only and not has_writable_submounts
    if not is_bind_granted(subject.ownership.caller.rights, path, is_read_only=is_read_only):
        raise subject.refusal(Grant.BIND, f"{path}:ro" if is_read_only else path, what)


def propagation(subject: Subject, mode: str, field: str) -> None:
    """With shared propagation, mounts of the container appear on the host."""
    if mode not in _SAFE_PROPAGATIONS:
        subject.require(Grant.PRIVILEGE, Privilege.PRIVILEGED, f"{mode} ({field})")


def _volume(subject: Subject, source: str, field: str) -> None:
    """The agent checks the options of the volume again when it mounts it (``VolumeGuard``)."""
    ownership, name = subject.ownership, _expanded(subject, source)
    if not name or ownership.has(Grant.VOLUME, name):
        return
    prefix, is_open, _ = name.partition(_UNKNOWN)
    if not (ownership.owns_volumes_from(prefix) if is_open else ownership.owns_volume(name)):
        pattern = f"{prefix}*" if is_open else name
        raise subject.refusal(Grant.VOLUME, pattern, f"the volume {source} ({field})")
    has_options = any(
        copy.facts is not None and copy.facts.options_digest
        for copy in ownership.state.volumes.named(name)
    )
    if has_options and not ownership.has(Grant.PRIVILEGE, Privilege.VOLUME_OPTIONS):
        what = f"the volume {name}, which has driver options ({field})"
        raise subject.refusal(Grant.VOLUME, name, what)


def volume_driver(subject: Subject, driver: Driver, field: str) -> None:
    """Options of the local driver mount any device or directory of the host."""
    if driver.options or driver.name not in ("", "local"):
        subject.require(Grant.PRIVILEGE, Privilege.VOLUME_OPTIONS, f"volume options ({field})")


class _ChangeableLabels(dict[str, str]):
    """A task template is also checked apart from its service, of which only the stack is known then."""

    @override
    def get(self, key: str, _default: object = None, /) -> str:
        return super().get(key, _UNKNOWN)


def _expanded(subject: Subject, text: str) -> str:
    if "{{" not in text:
        return text
    labels = {STACK_LABEL: subject.stack} if subject.has_stack_label else {}
    facts = Facts(
        service_id=_UNKNOWN,
        service_name=subject.name,
        service_labels=_ChangeableLabels(labels),
        node_id=_UNKNOWN,
        node_hostname=_UNKNOWN,
        platform_os=_UNKNOWN,
        platform_architecture=_UNKNOWN,
        task_id=_UNKNOWN,
        task_name=f"{subject.name}.{_UNKNOWN}",
        task_slot=_UNKNOWN,
    )
    return expand(text, facts)


# ---------------------------------------------------------------------------------------- networks


def network(subject: Subject, target: str, field: str) -> None:
    """A network that a service joins, by id or predefined name."""
    ownership = subject.ownership
    if target == "host":
        subject.require(Grant.PRIVILEGE, Privilege.HOST_NETWORK, f"the network host ({field})")
    elif target not in ("bridge", "none"):
        found = ownership.state.networks.get(target)
        if found is None or not ownership.sees(found) or found.spec.ingress:
            raise subject.refusal(Grant.NETWORK, "", f"the network {target} ({field})")
        name = found.spec.name
        if not found.is_overlay and not ownership.has(Grant.PRIVILEGE, Privilege.NETWORK_OPTIONS):
            what = f"the {found.spec.driver.name} network {name} ({field})"
            subject.require(Grant.NETWORK, name, what)


def endpoint_options(subject: Subject, options: Iterable[str], field: str) -> None:
    """The options of a service's attachment to a network."""
    for option in options:
        if option != IFNAME_OPTION:
            needed = Privilege.SYSCTLS if option == SYSCTLS_OPTION else Privilege.NETWORK_OPTIONS
            subject.require(Grant.PRIVILEGE, needed, f"the option {option} ({field})")


def network_driver(subject: Subject, driver: Driver, field: str) -> None:
    """Other drivers reach the host's LAN, and a chosen VXLAN id may be another network's."""
    if driver.name != OVERLAY:
        subject.require(Grant.PRIVILEGE, Privilege.NETWORK_OPTIONS, f"{driver.name} ({field})")
    for option in sorted(driver.options.keys() - _SAFE_NETWORK_OPTIONS):
        what = f"the option {option} ({field})"
        subject.require(Grant.PRIVILEGE, Privilege.NETWORK_OPTIONS, what)


def ports(subject: Subject, published: Iterable[PortConfig], field: str) -> None:
    """Published ports. One without a number needs a grant of the whole range that it is taken from."""
    rights = subject.ownership.caller.rights
    for port in published:
        number, protocol = port.published_port, port.protocol.value
        first, last = (number, number) if number else DYNAMIC_PORTS[port.publish_mode]
        if not is_port_granted(rights, first, protocol, last=last):
            what = f"the port {number}/{protocol}" if number else "an automatically assigned port"
            value = f"{number}" if number else f"{first}-{last}"
            raise subject.refusal(Grant.PORT, value, f"{what} ({field})")


def ports_of_label(subject: Subject, text: str, field: str) -> None:
    """Ports at one address of the host."""
    try:
        published = ports_at(text)
    except ValueError as error:
        raise InvalidInputError(f"{RUN_PUBLISH.name}: {error}") from None
    refusals: list[ForbiddenError] = []
    for port in published:
        with collected(refusals):
            ports(subject, [port], field)
    raise_combined(refusals)


def routes(subject: Subject, text: str, field: str) -> None:
    """The host names of routes."""
    try:
        listed = listed_routes(text)
    except ValueError as error:
        raise InvalidInputError(str(error)) from None
    refusals: list[ForbiddenError] = []
    for route in listed:
        with collected(refusals):
            subject.require(Grant.HOST, route.host, f"the host name {route.host} ({field})")
    raise_combined(refusals)


def auth_service(subject: Subject, text: str, field: str) -> None:
    """Forward auth reaches any path of a service past its routes' options, and clients see the answers."""
    try:
        named = parse_auth(text.strip())
    except ValueError as error:
        raise InvalidInputError(f"{ROUTE_AUTH.name}: {error}") from None
    if named is None:
        return
    stack, name = named.resolved(subject.stack if subject.has_stack_label else "")
    # A setting that an administrator has made must not stand in the way of deploys.
    stored = subject.ownership.state.service_named(subject.name)
    is_same = stored is not None and stack_of(stored) == subject.stack
    kept = [one.auth for one in known_routes(stored.spec.labels)] if stored and is_same else []
    if stack not in subject.ownership.stacks and named not in kept:
        subject.require(Grant.AUTH, name, f"the service {name} ({field})")
