"""Hides the values that can be secret in the JSON of environments and volumes. Pure."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

REDACTED: Final = "<redacted>"


def redacted_env(env: Iterable[str]) -> list[str]:
    """The names of the variables, without their values."""
    parts = (line.partition("=") for line in env)
    return [f"{name}={REDACTED}" if sign else name for name, sign, _ in parts]


def redacted_options(options: Mapping[str, str] | None) -> dict[str, str] | None:
    """The driver options of a volume: those of a network file system can hold a password."""
    return dict.fromkeys(options, REDACTED) if options else None


def redacted_mount(mount: dict[str, Any]) -> dict[str, Any]:
    """A ``Mount`` of a service or a container."""
    volume = mount.get("VolumeOptions") or {}
    driver = volume.get("DriverConfig") or {}
    if not driver.get("Options"):
        return mount
    driver = {**driver, "Options": redacted_options(driver["Options"])}
    return {**mount, "VolumeOptions": {**volume, "DriverConfig": driver}}
