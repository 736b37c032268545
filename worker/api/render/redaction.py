"""Removes environment values, build arguments and mount options from responses to the role ``view``. Pure."""

import re
from collections.abc import Mapping
from typing import Any, Final

REDACTED: Final = "<redacted>"
_INSTRUCTION: Final = re.compile(
    r"(?:/bin/sh -c #\(nop\) +)?(ADD|ARG|CMD|COPY|ENTRYPOINT|ENV|EXPOSE|HEALTHCHECK|LABEL|MAINTAINER"
    r"|ONBUILD|RUN|SHELL|STOPSIGNAL|USER|VOLUME|WORKDIR)\b"
)
_IMAGE_SETTINGS: Final = (
    "ArgsEscaped",
    "Cmd",
    "Entrypoint",
    "ExposedPorts",
    "Healthcheck",
    "Labels",
    "Shell",
    "StopSignal",
    "User",
    "Volumes",
    "WorkingDir",
)
Json = dict[str, Any]


def redacted_container(shown: Json) -> Json:
    """``GET /containers/{id}/json``."""
    config = {**shown["Config"], "Env": _names(shown["Config"]["Env"]), "OnBuild": None}
    host = dict(shown["HostConfig"])
    if "Mounts" in host:
        host["Mounts"] = [_mount(mount) for mount in host["Mounts"]]
    return {**shown, "Config": config, "HostConfig": host}


def redacted_image(shown: Json) -> Json:
    """``GET /images/{name}/json``. A config can have any field, in any case, so only known ones are kept."""
    given = shown["Config"]
    config = {key: given[key] for key in _IMAGE_SETTINGS if key in given}
    return {**shown, "Config": {**config, "Env": _names(given.get("Env"))}}


def redacted_step(step: Json) -> Json:
    """An item of an image's history: only the keyword stays, since variables are expanded in all instructions."""
    found = _INSTRUCTION.match(step["CreatedBy"])
    return {**step, "CreatedBy": found[1] if found else ""}


def redacted_volume(shown: Json) -> Json:
    """A volume."""
    return {**shown, "Options": _options(shown["Options"])}


def _names(env: object) -> list[str]:
    lines = env if isinstance(env, list) else []
    return [f"{str(line).partition('=')[0]}={REDACTED}" for line in lines]


def _options(options: Mapping[str, str] | None) -> dict[str, str] | None:
    """The options of a network file system can hold a password."""
    return dict.fromkeys(options, REDACTED) if options else None


def _mount(mount: Json) -> Json:
    volume = mount.get("VolumeOptions") or {}
    driver = volume.get("DriverConfig")
    if not driver:
        return mount
    driver = {**driver, "Options": _options(driver.get("Options"))}
    return {**mount, "VolumeOptions": {**volume, "DriverConfig": driver}}
