"""Removes environment values, build arguments and mount options from responses to the role ``view``. Pure."""

import re
from typing import Any, Final

from common.access.redaction import redacted_env, redacted_mount, redacted_options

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
    config = {**shown["Config"], "Env": redacted_env(shown["Config"]["Env"]), "OnBuild": None}
    host = dict(shown["HostConfig"])
    if "Mounts" in host:
        host["Mounts"] = [redacted_mount(mount) for mount in host["Mounts"]]
    return {**shown, "Config": config, "HostConfig": host}


def redacted_image(shown: Json) -> Json:
    """``GET /images/{name}/json``. A config can have any field, in any case, so only known ones are kept."""
    given = shown["Config"]
    config = {key: given[key] for key in _IMAGE_SETTINGS if key in given}
    env = given["Env"] if isinstance(given.get("Env"), list) else []
    return {**shown, "Config": {**config, "Env": redacted_env(map(str, env))}}


def redacted_step(step: Json) -> Json:
    """An item of an image's history: only the keyword stays, since variables are expanded in all instructions."""
    found = _INSTRUCTION.match(step["CreatedBy"])
    return {**step, "CreatedBy": found[1] if found else ""}


def redacted_volume(shown: Json) -> Json:
    """A volume."""
    return {**shown, "Options": redacted_options(shown["Options"])}
