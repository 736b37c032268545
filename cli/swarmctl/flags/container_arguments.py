"""Parses the values of ``docker run``'s flags for devices, networks and policies. Pure.

Every function raises ``ValueError`` if the text is invalid.
"""

import re
from collections.abc import Callable
from typing import Any

from cli.swarmctl.flags.arguments import count, host_address, size, whole
from cli.swarmctl.flags.csv_fields import key_values, split_fields
from common.text.numbers import digits

_CDI_NAME = r"[A-Za-z0-9][\w.-]*(/[A-Za-z0-9][\w.-]*)=[\w.:-]+"
_RESTART_NAMES = ("no", "always", "unless-stopped", "on-failure")
_MODES = r"[rwm]{1,3}"

# ---------------------------------------------------------------------------------------- devices


def device(text: str) -> dict[str, str]:
    """``host[:container[:rwm]]``."""
    host, _, rest = text.partition(":")
    inside, _, mode = rest.partition(":")
    if not mode and re.fullmatch(_MODES, inside):
        inside, mode = "", inside
    if not host or (mode and not re.fullmatch(_MODES, mode)):
        raise ValueError(f"invalid device {text!r}: use host[:container[:rwm]]")
    return {
        "PathOnHost": host,
        "PathInContainer": inside or host,
        "CgroupPermissions": mode or "rwm",
    }


def is_cdi_name(text: str) -> bool:
    """Whether a device is named by what it is ("vendor.com/class=name"), not by a path."""
    return re.fullmatch(_CDI_NAME, text) is not None


def gpus(text: str) -> dict[str, Any]:
    """``all``, a number, or ``count=…,device=…,capabilities=…,driver=…,options=…`` with quotes around lists."""
    request: dict[str, Any] = {"Driver": "", "Count": 0, "Options": {}}
    capabilities = ["gpu"]
    seen = set()
    for item in split_fields(text):
        key, _, value = item.partition("=") if "=" in item else ("count", "", item)
        if key in seen:
            raise ValueError(f"gpu request key '{key}' can be specified only once")
        seen.add(key)
        if key == "capabilities":
            capabilities += [word for word in value.split(",") if word != "gpu"]
        elif key in _GPU_FIELDS:
            name, reader = _GPU_FIELDS[key]
            request[name] = reader(value)
        else:
            raise ValueError(f"invalid GPU request {text!r}: unknown field {key!r}")
    if "DeviceIDs" in request and request["Count"]:
        raise ValueError(f"invalid GPU request {text!r}: cannot specify both count and device")
    if "DeviceIDs" not in request and not request["Count"]:
        request["Count"] = 1
    return {**request, "Capabilities": [capabilities]}


_GPU_FIELDS: dict[str, tuple[str, Callable[[str], Any]]] = {
    "count": ("Count", lambda value: -1 if value == "all" else whole(value)),
    "device": ("DeviceIDs", lambda value: value.split(",")),
    "driver": ("Driver", str),
    "options": (
        "Options",
        lambda value: dict(pair.partition("=")[::2] for pair in split_fields(value)),
    ),
}


def weight_device(text: str) -> dict[str, Any]:
    """``path:weight``."""
    path, value = _of_device(text)
    return {"Path": path, "Weight": count(value)}


def rate_bytes(text: str) -> dict[str, Any]:
    """``path:bytes``, as /dev/sda:1mb."""
    path, value = _of_device(text)
    return {"Path": path, "Rate": size(value)}


def rate_operations(text: str) -> dict[str, Any]:
    """``path:number``."""
    path, value = _of_device(text)
    return {"Path": path, "Rate": count(value)}


def _of_device(text: str) -> tuple[str, str]:
    path, colon, value = text.rpartition(":")
    if not colon or not path.startswith("/dev/"):
        raise ValueError(f"invalid value {text!r}: use /dev/path:value")
    return path, value


# ----------------------------------------------------------------------------------------- others


def restart_policy(text: str) -> dict[str, Any]:
    """``no``, ``always``, ``unless-stopped`` or ``on-failure[:times]``."""
    name, colon, times = text.partition(":")
    if name not in _RESTART_NAMES or (colon and not times):
        raise ValueError(
            f"invalid restart policy {text!r}: use no, always, unless-stopped or on-failure[:times]"
        )
    if times and name != "on-failure":
        raise ValueError(
            "invalid restart policy: maximum retry count can only be used with 'on-failure'"
        )
    retries = digits(times or "0")
    if retries is None:
        raise ValueError(f"invalid restart policy {text!r}: maximum retry count must be an integer")
    return {"Name": name, "MaximumRetryCount": retries}


def tmpfs(text: str) -> tuple[str, str]:
    """``path[:options]``."""
    path, _, options = text.partition(":")
    if not path.startswith("/"):
        raise ValueError(f"invalid tmpfs {text!r}: the path must be absolute")
    return path, options


def extra_host(text: str) -> str:
    """A line of /etc/hosts, as containers take it: ``name:address``."""
    return ":".join(host_address(text))


def network(text: str) -> tuple[str, dict[str, Any]]:
    """``NAME``, or ``name=…,alias=…,ip=…,ip6=…,mac-address=…,driver-opt=…,link-local-ip=…,gw-priority=…``."""
    if not text:
        raise ValueError("no name set for network")
    if "=" not in text:
        return text, {}
    name, end = "", dict[str, Any]()
    for key, value in key_values(text):
        if key == "name":
            name = value
        else:
            _endpoint_field(end, key, value, text)
    if not name:
        raise ValueError(f"invalid network {text!r}: name is required")
    return name, end


def _endpoint_field(end: dict[str, Any], key: str, value: str, text: str) -> None:
    if key == "alias":
        end.setdefault("Aliases", []).append(value)
    elif key in ("ip", "ip6"):
        field = "IPv4Address" if key == "ip" else "IPv6Address"
        end.setdefault("IPAMConfig", {})[field] = value
    elif key == "link-local-ip":
        end.setdefault("IPAMConfig", {}).setdefault("LinkLocalIPs", []).append(value)
    elif key == "mac-address":
        end["MacAddress"] = value
    elif key == "gw-priority":
        end["GwPriority"] = whole(value)
    elif key == "driver-opt":
        name, sign, setting = value.partition("=")
        if not sign:
            raise ValueError("invalid key value pair format in driver options")
        end.setdefault("DriverOpts", {})[name] = setting
    else:
        raise ValueError(f"invalid network {text!r}: unknown field {key!r}")


def log_option(text: str) -> tuple[str, str]:
    """``key=value``."""
    key, sign, value = text.partition("=")
    if not key or not sign:
        raise ValueError(f"invalid logging opt {text!r}: use key=value")
    return key, value


def swappiness(text: str) -> int:
    """-1 (the host's) to 100."""
    number = whole(text)
    if not -1 <= number <= 100:  # noqa: PLR2004 - per cent
        raise ValueError(f"invalid value: {number}. Valid memory swappiness range is 0-100")
    return number
