"""Confinement of a container: capabilities, seccomp, AppArmor, masked paths and devices, from its configuration."""

import base64
import binascii
import shutil
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

from common.errors import InvalidInputError
from common.model.container_spec import SeccompOptions
from worker.containers.record import ContainerConfig, HostOptions
from worker.containers.resources import HOST
from worker.runtime.apparmor_profile import AppArmor
from worker.runtime.bundle import MASKED_PATHS, READ_ONLY_PATHS, DeviceNode
from worker.runtime.capabilities import CAPABILITIES, UnknownCapabilityError, container_capabilities
from worker.runtime.cdi import (
    DeviceSelection,
    Edits,
    Registry,
    edits_for,
    lacks_nvidia,
    selected_devices,
)
from worker.runtime.cdi_files import SpecificationFiles
from worker.runtime.host_devices import all_devices, devices_from_path
from worker.runtime.oci_runtimes import OWN
from worker.runtime.seccomp_programs import UNCONFINED, seccomp_program, seccomp_rules


@dataclass(frozen=True, slots=True, kw_only=True)
class Confinement:
    """The fields of a ``Bundle`` that confine the container."""

    privileged: bool
    writable_cgroups: bool | None
    capabilities: frozenset[str]
    no_new_privileges: bool
    apparmor: str
    seccomp: bytes = field(repr=False)
    seccomp_rules: bytes = field(repr=False)
    masked_paths: tuple[str, ...]
    read_only_paths: tuple[str, ...]
    devices: tuple[DeviceNode, ...]
    device_rules: tuple[str, ...]
    more: Edits = field(default_factory=Edits)
    """Variables, mounts, groups and hooks that devices come with."""


class Hardware:
    """Lookups on the host that confinement depends on: devices, CDI, AppArmor."""

    def __init__(self, specifications: SpecificationFiles | None = None) -> None:
        self._specifications = specifications or SpecificationFiles()

    def from_path(self, on_host: str, in_container: str, access: str) -> tuple[DeviceNode, ...]:
        """A device, or all devices in a directory."""
        return devices_from_path(on_host, in_container, access)

    def everything(self) -> tuple[DeviceNode, ...]:
        """All devices of the host, for a privileged container."""
        return all_devices()

    def throttle_counters(self) -> tuple[str, ...]:
        """The paths of thermal throttle counters, which reveal the load of the host."""
        return throttle_counters()

    def apparmor(self) -> str:
        """The default AppArmor profile; "" without AppArmor."""
        return AppArmor().default_profile

    def registry(self) -> Registry:
        """The CDI devices."""
        return self._specifications.registry()

    def has_nvidia_toolkit(self) -> bool:
        """Whether ``nvidia-ctk`` is installed, which makes NVIDIA's CDI specification."""
        return shutil.which("nvidia-ctk") is not None


THIS_HOST = Hardware()


@cache
def throttle_counters(directory: str = "/sys/devices/system/cpu") -> tuple[str, ...]:
    """The paths of thermal throttle counters, which Docker masks."""
    return tuple(sorted(map(str, Path(directory).glob("cpu[0-9]*/thermal_throttle"))))


DISABLED = "disabled"
"""The mode of a service's ``Privileges.AppArmor`` that takes the profile away."""
_EVERYTHING_ALLOWED = ("a",)
NVIDIA_ADVICE = "no CDI specification found for NVIDIA GPUs: run nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml"


def confinement_of(config: ContainerConfig, hardware: Hardware = THIS_HOST) -> Confinement:
    """The confinement of a container, with Docker's defaults.

    A privileged container has every capability, and only the filter and the masked paths that were requested.

    Raises:
        InvalidInputError: a capability, a profile or a device that is none.
        NotImplementedHereError: a profile or a device that wants what is not offered.
        SystemFailureError: the host has no libseccomp.
    """
    host, privileges = config.host, config.spec.privileges
    capabilities = _capabilities(config)
    edits = _edits(host, hardware)
    profile = _profile(host, privileges.seccomp if privileges else None)
    is_ours = host.runtime in ("", OWN)
    return Confinement(
        privileged=host.privileged,
        writable_cgroups=_writable_cgroups(host),
        capabilities=capabilities,
        no_new_privileges=bool(privileges and privileges.no_new_privileges),
        apparmor=apparmor_profile(config, hardware.apparmor()),
        seccomp=seccomp_program(profile, capabilities),
        seccomp_rules=b"" if is_ours else seccomp_rules(profile, capabilities),
        masked_paths=_paths(
            host, host.masked_paths, (*MASKED_PATHS, *hardware.throttle_counters())
        ),
        read_only_paths=_paths(host, host.read_only_paths, READ_ONLY_PATHS),
        devices=(*_devices(host, hardware), *edits.devices),
        device_rules=_EVERYTHING_ALLOWED if host.privileged else host.device_cgroup_rules,
        more=edits,
    )


def _writable_cgroups(host: HostOptions) -> bool | None:
    if host.writable_cgroups and host.cgroupns_mode == HOST and not host.privileged:
        raise InvalidInputError(
            "writable-cgroups with the host's cgroup namespace would expose all cgroups of the host",
            hint="use --cgroupns private, or --privileged",
        )
    return host.writable_cgroups


def _capabilities(config: ContainerConfig) -> frozenset[str]:
    if config.host.privileged:
        return frozenset(CAPABILITIES)
    try:
        return container_capabilities(config.spec.capability_add, config.spec.capability_drop)
    except UnknownCapabilityError as error:
        raise InvalidInputError(str(error)) from error


def apparmor_profile(config: ContainerConfig, default: str) -> str:
    """The AppArmor profile of a container, given the host's default one; "" on a host without AppArmor."""
    host, privileges = config.host, config.spec.privileges
    requested = host.apparmor_profile
    if privileges and privileges.app_armor and privileges.app_armor.mode == DISABLED:
        requested = UNCONFINED
    return default and (requested or (UNCONFINED if host.privileged else default))


def _profile(host: HostOptions, of_service: SeccompOptions | None) -> str:
    """The text of the seccomp profile; "" for the default one."""
    profile = host.seccomp_profile or _profile_of_service(of_service)
    return profile or (UNCONFINED if host.privileged else "")


def _profile_of_service(options: SeccompOptions | None) -> str:
    mode = options.mode.lower() if options else ""
    if options is None or mode in ("", "default"):
        return ""
    if mode == UNCONFINED:
        return UNCONFINED
    if mode != "custom":
        raise InvalidInputError(f"unknown seccomp mode {options.mode!r}")
    try:
        text = base64.b64decode(options.profile, validate=True).decode()
    except (binascii.Error, UnicodeDecodeError) as error:
        raise InvalidInputError("the seccomp profile is not base64-encoded text") from error
    if not text.strip():
        raise InvalidInputError("seccomp mode custom requires a profile")
    return text


def _paths(
    host: HostOptions, requested: tuple[str, ...] | None, default: tuple[str, ...]
) -> tuple[str, ...]:
    if requested is not None:
        return requested
    return () if host.privileged else default


def _devices(host: HostOptions, hardware: Hardware) -> tuple[DeviceNode, ...]:
    """The requested devices; for a privileged container all devices."""
    found: list[DeviceNode] = []
    if host.privileged:
        found += hardware.everything()
    for device in host.devices:
        if host.privileged and device.path_on_host == device.path_in_container:
            continue
        found += hardware.from_path(
            device.path_on_host,
            device.path_in_container,
            device.cgroup_permissions or "rwm",
        )
    return tuple(found)


def _edits(host: HostOptions, hardware: Hardware) -> Edits:
    if not host.device_requests:
        return Edits()
    registry = hardware.registry()
    requests = [
        DeviceSelection(
            driver=request.driver,
            count=request.count,
            device_ids=request.device_ids,
            capabilities=request.capabilities,
        )
        for request in host.device_requests
    ]
    try:
        return edits_for(
            [name for one in requests for name in selected_devices(one, registry)], registry
        )
    except InvalidInputError as error:
        if lacks_nvidia(requests, registry) and hardware.has_nvidia_toolkit():
            raise InvalidInputError(error.message, hint=NVIDIA_ADVICE) from error
        raise
