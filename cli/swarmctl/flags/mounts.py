"""Parses ``--mount``, ``--secret`` and ``--config`` into the Engine API's objects.

Every function raises ``ValueError`` if the text is invalid.
"""

import re
from collections.abc import Callable
from typing import Any, Final

from cli.swarmctl.flags.arguments import key_value, local_path, size
from cli.swarmctl.flags.csv_fields import key_values, split_fields
from cli.swarmctl.flags.declaration import boolean

Json = dict[str, Any]


def mount(text: str) -> Json:
    """``type=bind,source=/a,target=/b,readonly``: Docker's ``--mount``."""
    result: Json = {"Type": "volume"}
    for key, value in key_values(text, switches=_SWITCHES):
        _mount_field(result, key, value, text)
    if not result.get("Target"):
        raise ValueError(f"invalid mount {text!r}: target is required")
    for option in ("ReadOnlyNonRecursive", "ReadOnlyForceRecursive"):
        if result.get("BindOptions", {}).get(option) and not result.get("ReadOnly"):
            raise ValueError(
                f"invalid mount {text!r}: this value of bind-recursive requires 'readonly'"
            )
    for kind, section in _OPTIONS.items():
        if section in result and result["Type"] != kind:
            raise ValueError(
                f"invalid mount {text!r}: cannot mix '{kind}-*' options with mount type '{result['Type']}'"
            )
    return result


def _octal(text: str) -> int:
    if not re.fullmatch(r"[0-7]{1,5}", text):
        raise ValueError(f"invalid mode {text!r}: use an octal number, such as 1777")
    return int(text, 8)


_OPTIONS: Final = {
    "volume": "VolumeOptions",
    "bind": "BindOptions",
    "tmpfs": "TmpfsOptions",
    "image": "ImageOptions",
}
"""The options that only one type of mount has."""
_MOUNT_PATHS: Final[dict[str, tuple[tuple[str, ...], Callable[[str], Any]]]] = {
    "type": (("Type",), str.lower),
    "source": (("Source",), local_path),
    "src": (("Source",), local_path),
    "target": (("Target",), str),
    "dst": (("Target",), str),
    "destination": (("Target",), str),
    "consistency": (("Consistency",), str.lower),
    "readonly": (("ReadOnly",), boolean),
    "ro": (("ReadOnly",), boolean),
    "bind-propagation": (("BindOptions", "Propagation"), str.lower),
    "bind-nonrecursive": (("BindOptions", "NonRecursive"), boolean),
    "volume-driver": (("VolumeOptions", "DriverConfig", "Name"), str),
    "volume-subpath": (("VolumeOptions", "Subpath"), str),
    "volume-nocopy": (("VolumeOptions", "NoCopy"), boolean),
    "image-subpath": (("ImageOptions", "Subpath"), str),
    "tmpfs-size": (("TmpfsOptions", "SizeBytes"), size),
    "tmpfs-mode": (("TmpfsOptions", "Mode"), _octal),
}
_SWITCHES: Final = ("readonly", "ro", "volume-nocopy", "bind-nonrecursive")
_MOUNT_MAPS: Final = {
    "volume-opt": ("VolumeOptions", "DriverConfig", "Options"),
    "volume-label": ("VolumeOptions", "Labels"),
}
_RECURSIVE: Final = {
    "enabled": None,
    "disabled": "NonRecursive",
    "writable": "ReadOnlyNonRecursive",
    "readonly": "ReadOnlyForceRecursive",
}
"""What ``bind-recursive`` sets of the bind's options."""


def _mount_field(result: Json, key: str, value: str, text: str) -> None:
    if key in _MOUNT_PATHS:
        path, read = _MOUNT_PATHS[key]
        _put(result, path, read(value))
    elif key in _MOUNT_MAPS:
        name, setting = key_value(value)
        _put(result, (*_MOUNT_MAPS[key], name), setting)
    elif key == "bind-recursive":
        if value not in _RECURSIVE:
            raise ValueError(
                f"invalid value for bind-recursive: {value}: use {', '.join(_RECURSIVE)}"
            )
        option = _RECURSIVE[value]
        if option:
            _put(result, ("BindOptions", option), value=True)
    else:
        raise ValueError(f"invalid mount {text!r}: unknown field {key!r}")


def _put(result: Json, path: tuple[str, ...], value: object) -> None:
    for key in path[:-1]:
        result = result.setdefault(key, {})
    result[path[-1]] = value


# -------------------------------------------------------------------------------- secrets, configs

_MODE: Final = r"0o?([0-7]{1,5})"
_DEFAULT_MODE: Final = 0o444
_FILE_FIELDS: Final = {
    "source": "source",
    "src": "source",
    "target": "Name",
    "uid": "UID",
    "gid": "GID",
    "mode": "Mode",
}


def secret(text: str) -> Json:
    """``NAME`` or ``source=NAME,target=…,uid=…,gid=…,mode=0400``: Docker's ``--secret``, without the secret's id."""
    source, file = _file_reference("secret", text)
    return {"SecretName": source, "File": file}


def config(text: str) -> Json:
    """``NAME`` or ``source=NAME,target=/path,uid=…,gid=…,mode=0400``: ``--config``, without the config's id."""
    source, file = _file_reference("config", text)
    return {"ConfigName": source, "File": file}


def _file_reference(kind: str, text: str) -> tuple[str, Json]:
    fields = split_fields(text)
    is_name = len(fields) == 1 and "=" not in fields[0]
    given: Json = {}
    for key, value in [("source", fields[0])] if is_name else key_values(text):
        name = _FILE_FIELDS.get(key)
        if name is None:
            raise ValueError(
                f"invalid {kind} {text!r}: unknown field {key!r}; use source, target, uid, gid, mode"
            )
        given[name] = _file_mode(value) if name == "Mode" else value
    source = given.pop("source", "")
    if not source:
        raise ValueError(f"invalid {kind} {text!r}: source is required")
    file = {"Name": source, "UID": "0", "GID": "0", "Mode": _DEFAULT_MODE}
    return source, file | {key: value for key, value in given.items() if value != ""}


def _file_mode(text: str) -> int:
    """Octal, with its 0: docker reads ``440`` as a decimal number, which nobody means."""
    match = re.fullmatch(_MODE, text)
    if match is None:
        raise ValueError(
            f"invalid mode {text!r}: use an octal number with a leading 0, such as 0400"
        )
    return int(match[1], 8)
