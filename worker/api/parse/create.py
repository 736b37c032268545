"""Parses the body of ``POST /containers/create`` into a ``ContainerConfig``. Pure.

Each field of the request takes effect, gets a warning (``warnings.py``) or is refused by its name.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from posixpath import normpath
from typing import Any, Final

from common.errors import InvalidInputError, NotImplementedHereError
from common.model.container_spec import (
    ContainerSpec,
    DnsConfig,
    Driver,
    HealthConfig,
    Privileges,
)
from common.model.engine_json import parse
from common.network.addresses import ip_address
from common.network.etc_text import is_word
from worker.api.parse.joins import joins_of
from worker.api.parse.links import with_linked_containers
from worker.api.parse.mounts import inherited_anonymous_volumes, mounts_of
from worker.api.parse.namespaces import NamespaceModes, namespaces_of
from worker.api.parse.node import Node
from worker.api.parse.ports import bindings_of, exposed_of
from worker.api.parse.resources import check_resources, requirements_of
from worker.api.parse.security import SecurityOptions, security_of
from worker.api.parse.warnings import create_warnings
from worker.api.parse.wire import WireCreate, WireDevice, WireHostConfig, check_counts
from worker.containers.etc_files import HOST_GATEWAY
from worker.containers.record import (
    ContainerConfig,
    DeviceMapping,
    HostOptions,
    RestartPolicy,
)
from worker.containers.restart_policy import check_policy
from worker.runtime.oci_runtimes import DOCKERS_DEFAULT

OOM_SCORE_ADJ: Final = range(-1000, 1001)
HEALTH_DURATION_SECONDS_MIN: Final = 0.001
_CONSOLE: Final = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class ImageFacts:
    """What a create request needs to know of the image."""

    cmd: tuple[str, ...] = ()
    exposed_ports: tuple[str, ...] = ()
    volumes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Creation:
    """The container to create, and warnings for the client."""

    config: ContainerConfig
    warnings: tuple[str, ...] = field(default_factory=tuple)


def read_create(raw: Any) -> WireCreate:  # noqa: ANN401
    """Parses the request's body.

    Raises:
        InvalidInputError: it is none.
    """
    if not isinstance(raw, dict):
        raise InvalidInputError("config cannot be empty in order to create a container")
    wire = parse(WireCreate, _with_lists(raw), "config")
    if not wire.image:
        raise InvalidInputError("no image specified: config.Image is empty")
    check_counts(wire)
    return wire


def _with_lists(raw: Mapping[str, Any]) -> dict[str, Any]:
    """Turns a command that is one string into a list, as Docker does."""
    lists = ("cmd", "entrypoint", "shell")
    return {
        key: [value] if key.lower() in lists and isinstance(value, str) else value
        for key, value in raw.items()
    }


def creation_of(wire: WireCreate, *, name: str, node: Node, image: ImageFacts) -> Creation:
    """Turns a create request into a container's configuration.

    Raises:
        InvalidInputError: it contradicts itself, in Docker's words.
        SwarmdError: what ``node.find`` raises.
        NotImplementedHereError: it could be, but not here.
    """
    host = wire.host_config
    _refuse_absent(wire)
    check_resources(host, cpus=node.cpus, has_realtime=node.has_realtime)
    _check_host(host)
    _check_config(wire)
    check_policy(host.restart_policy, auto_remove=host.auto_remove)
    modes = namespaces_of(wire, node.find, node.find_network)
    security = security_of(host.security_opt, has_selinux=node.has_selinux)
    config = ContainerConfig(
        name=name.removeprefix("/"),
        spec=_spec(wire, node, image, security),
        resources=requirements_of(host),
        labels=dict(wire.labels),
        log_driver=_log_driver(host),
        network=modes.network,
        host=_options(wire, node, modes, security, image),
        entrypoint_given=wire.entrypoint,
        cmd_given=wire.cmd,
        joins=with_linked_containers(joins_of(wire, modes.network, node.find_network), node.find),
    )
    return Creation(config=config, warnings=create_warnings(wire, config, node))


# ------------------------------------------------------------------------------------------- the spec


def _spec(
    wire: WireCreate, node: Node, image: ImageFacts, security: SecurityOptions
) -> ContainerSpec:
    host = wire.host_config
    command, args = command_of(wire, image)
    return ContainerSpec(
        image=wire.image,
        command=command,
        args=args,
        hostname=wire.hostname,
        env=wire.env,
        dir=wire.working_dir and normpath(wire.working_dir),
        user=wire.user,
        groups=host.group_add,
        privileges=Privileges(no_new_privileges=True) if security.no_new_privileges else None,
        tty=wire.tty,
        open_stdin=wire.open_stdin,
        read_only=host.readonly_rootfs,
        mounts=mounts_of(wire, node.find, image.volumes),
        stop_signal=wire.stop_signal,
        healthcheck=wire.healthcheck,
        hosts=tuple(map(host_line, host.extra_hosts)),
        dns_config=_dns(host),
        oom_score_adj=host.oom_score_adj,
        init=host.init,
        sysctls=dict(host.sysctls),
        capability_add=host.cap_add,
        capability_drop=host.cap_drop,
        ulimits=host.ulimits,
    )


def command_of(wire: WireCreate, image: ImageFacts) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """The spec's command and arguments; an empty entrypoint removes the image's."""
    entrypoint, cmd = wire.entrypoint, wire.cmd or ()
    if entrypoint is None:
        return (), cmd
    if entrypoint == ():
        return cmd or image.cmd, ()
    if entrypoint == ("",):
        if not cmd:
            raise InvalidInputError("no command specified")
        return cmd, ()
    return entrypoint, cmd


def host_line(text: str) -> str:
    """Turns an entry of ``ExtraHosts`` ("name:address") into a line of /etc/hosts.

    Raises:
        InvalidInputError: it is none.
    """
    name, _, address = text.partition(":")
    address = address.strip("[]")
    if not is_word(name):
        raise InvalidInputError(f"bad format for add-host: {text!r}")
    if address == HOST_GATEWAY:
        return f"{HOST_GATEWAY} {name}"
    try:
        return f"{ip_address(address, may_have_zone=True)} {name}"
    except ValueError:
        raise InvalidInputError(f"invalid IP address in add-host: {address!r}") from None


def _dns(host: WireHostConfig) -> DnsConfig | None:
    if not (host.dns or host.dns_search or host.dns_options):
        return None
    for address in host.dns:
        try:
            ip_address(address, may_have_zone=True)
        except ValueError:
            raise InvalidInputError(f"invalid IP address: {address}") from None
    return DnsConfig(nameservers=host.dns, search=host.dns_search, options=host.dns_options)


def _log_driver(host: WireHostConfig) -> Driver | None:
    log = host.log_config
    return Driver(name=log.type, options=dict(log.config)) if log.type or log.config else None


# ------------------------------------------------------------------------------------------ the host


def _options(
    wire: WireCreate,
    node: Node,
    modes: NamespaceModes,
    security: SecurityOptions,
    image: ImageFacts,
) -> HostOptions:
    host = wire.host_config
    policy = host.restart_policy
    return HostOptions(
        privileged=host.privileged,
        pid_mode=modes.pid,
        ipc_mode=modes.ipc,
        uts_mode=modes.uts,
        cgroupns_mode=modes.cgroupns,
        userns_mode=modes.userns,
        seccomp_profile=security.seccomp_profile,
        writable_cgroups=security.writable_cgroups,
        masked_paths=host.masked_paths,
        read_only_paths=host.readonly_paths,
        devices=tuple(map(device_of, host.devices)),
        device_cgroup_rules=host.device_cgroup_rules,
        device_requests=host.device_requests,
        shm_bytes=host.shm_size,
        cpu_shares=host.cpu_shares,
        cpu_period_us=host.cpu_period,
        cpu_quota_us=host.cpu_quota,
        cpu_rt_period_us=host.cpu_realtime_period,
        cpu_rt_runtime_us=host.cpu_realtime_runtime,
        cgroup_parent=host.cgroup_parent,
        apparmor_profile=security.apparmor_profile,
        cpuset_cpus=host.cpuset_cpus,
        cpuset_mems=host.cpuset_mems,
        blkio_weight=host.blkio_weight,
        memory_swappiness=-1 if host.memory_swappiness is None else host.memory_swappiness,
        memory_swap_bytes=host.memory_swap,
        oom_kill_disable=host.oom_kill_disable,
        restart=policy if policy.name else RestartPolicy(),
        auto_remove=host.auto_remove,
        runtime=host.runtime,
        port_bindings=bindings_of(host.port_bindings),
        exposed_ports=exposed_of(
            dict.fromkeys([*wire.exposed_ports, *host.port_bindings, *image.exposed_ports])
        ),
        publish_all_ports=host.publish_all_ports,
        stdin_once=wire.stdin_once,
        attach_stdin=wire.attach_stdin,
        attach_stdout=wire.attach_stdout,
        attach_stderr=wire.attach_stderr,
        domainname=wire.domainname,
        binds=host.binds,
        console_size=console_size(host.console_size),
        stop_timeout_seconds=None if wire.stop_timeout is None else float(wire.stop_timeout),
        volumes_from=host.volumes_from,
        anonymous_volumes_from=inherited_anonymous_volumes(wire, node.find),
        extra=_extra(wire),
    )


def device_of(given: WireDevice) -> DeviceMapping:
    """A device mapping, with defaults for path in the container and permissions.

    Raises:
        InvalidInputError: the path or the permissions are invalid.
    """
    permissions = given.cgroup_permissions or "rwm"
    if not given.path_on_host.startswith("/"):
        raise InvalidInputError(f"invalid device path: {given.path_on_host!r}")
    if set(permissions) - set("rwm"):
        raise InvalidInputError(f"invalid device permissions: {permissions!r}")
    return DeviceMapping(
        path_on_host=given.path_on_host,
        path_in_container=given.path_in_container or given.path_on_host,
        cgroup_permissions=permissions,
    )


def console_size(given: tuple[int, ...]) -> tuple[int, int]:
    """Rows and columns; (0, 0) if they are missing.

    Raises:
        InvalidInputError: it is no size.
    """
    if not given:
        return 0, 0
    if len(given) != _CONSOLE or any(not 0 <= number <= 0xFFFF for number in given):  # noqa: PLR2004
        raise InvalidInputError("invalid value for ConsoleSize: expected rows and columns")
    return given[0], given[1]


def _extra(wire: WireCreate) -> dict[str, str]:
    """Fields that are only stored, to be shown by ``inspect``."""
    host = wire.host_config
    shown: dict[str, Any] = {
        "Annotations": dict(host.annotations),
        "ArgsEscaped": wire.args_escaped,
        "ContainerIDFile": host.container_id_file,
        "Isolation": host.isolation,
        "Links": list(host.links),
        "Mounts": [mount.target for mount in host.mounts],
        "NetworkDisabled": wire.network_disabled,
        "OnBuild": list(wire.on_build),
        "Runtime": host.runtime if host.runtime == DOCKERS_DEFAULT else "",
        "SecurityOpt": list(host.security_opt),
        "Shell": list(wire.shell),
        "Tmpfs": dict(host.tmpfs),
        "VolumeDriver": host.volume_driver,
        "Volumes": list(wire.volumes),
    }
    return {name: json.dumps(value) for name, value in shown.items() if value}


# ------------------------------------------------------------------------------- refusals and warnings


def _refuse_absent(wire: WireCreate) -> None:
    host = wire.host_config
    refused = {
        "HostConfig.Cgroup": host.cgroup,
        "HostConfig.StorageOpt": host.storage_opt,
    }
    for name, is_asked in refused.items():
        if is_asked:
            raise NotImplementedHereError(f"{name} is not available")


def _check_host(host: WireHostConfig) -> None:
    if host.oom_score_adj not in OOM_SCORE_ADJ:
        raise InvalidInputError(
            f"Invalid value {host.oom_score_adj}, range for oom score adj is [-1000, 1000]"
        )
    if host.shm_size < 0:
        raise InvalidInputError("SHM size can not be less than 0")
    if host.isolation.lower() not in ("", "default"):
        raise InvalidInputError(f"invalid isolation ({host.isolation}) on linux")
    for key in host.annotations:
        if not key:
            raise InvalidInputError("invalid Annotations: the empty string is not permitted as key")
    for paths in (host.masked_paths, host.readonly_paths):
        if relative := [path for path in paths or () if not path.startswith("/")]:
            raise InvalidInputError(f"invalid path {relative[0]!r}: it must be absolute")


def _check_config(wire: WireCreate) -> None:
    if wire.healthcheck is not None:
        check_healthcheck(wire.healthcheck)


def check_healthcheck(health: HealthConfig) -> None:
    """Refuses invalid durations.

    Raises:
        InvalidInputError: in Docker's words.
    """
    durations = {
        "Interval": health.interval_seconds,
        "Timeout": health.timeout_seconds,
        "StartPeriod": health.start_period_seconds,
        "StartInterval": health.start_interval_seconds,
    }
    for name, seconds in durations.items():
        if seconds and seconds < HEALTH_DURATION_SECONDS_MIN:
            raise InvalidInputError(f"{name} in Healthcheck cannot be less than 1ms")
    if health.retries < 0:
        raise InvalidInputError("Retries in Healthcheck cannot be negative")
