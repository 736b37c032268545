"""Formats ages, sizes, ports, ids and labels as docker does. Pure except for the time zone."""

import re
import time
from collections.abc import Iterable, Mapping
from typing import Any

from common.text.sizes import size as size  # noqa: PLC0414 - part of this module's interface
from common.text.spans import span as span  # noqa: PLC0414 - as above

SHORT_ID = 12
_BINARY_SIZES = ("B", "KiB", "MiB", "GiB", "TiB", "PiB")
_NANO = 10**9


def ago(moment: str | float, now: float) -> str:
    """How long ago, in docker's words ("3 minutes ago")."""
    return f"{span(max(0.0, now - seconds_of(moment)))} ago"


def seconds_of(moment: str | float) -> float:
    """Seconds since the epoch of an RFC 3339 moment, or of such seconds."""
    if not isinstance(moment, str):
        return float(moment)
    from datetime import UTC, datetime  # noqa: PLC0415 - slow to load, not needed by each list

    head, _, fraction = moment.rstrip("Z").partition(".")
    whole = datetime.fromisoformat(head).replace(tzinfo=UTC).timestamp()
    return whole + (float(f"0.{fraction}") if fraction.isdigit() else 0.0)


def binary_size(count: float, digits: int = 4) -> str:
    """A size in docker's words ("1.983MiB"), in powers of 1024."""
    step = 0
    while count >= 1024 and step < len(_BINARY_SIZES) - 1:  # noqa: PLR2004 - what the words mean
        count, step = count / 1024, step + 1
    return f"{count:.{digits}g}{_BINARY_SIZES[step]}"


def go_duration(nanoseconds: int) -> str:
    """A duration as Go prints it: "1h30m0s", "1.5s", "500ms"."""
    if nanoseconds < _NANO:
        for unit, name in ((10**6, "ms"), (10**3, "µs")):
            if nanoseconds >= unit:
                return f"{nanoseconds / unit:.10g}{name}"
        return f"{nanoseconds}ns" if nanoseconds else "0s"
    minutes, rest = divmod(nanoseconds, 60 * _NANO)
    hours, minutes = divmod(minutes, 60)
    text = f"{rest / _NANO:.12g}s"
    return f"{hours}h{minutes}m{text}" if hours else f"{minutes}m{text}" if minutes else text


def moment(seconds: float) -> str:
    """A moment as Go prints it ("2026-11-24 09:24:49 +0000 UTC"), in the time zone of this process."""
    return time.strftime("%Y-%m-%d %H:%M:%S %z %Z", time.localtime(seconds))


def utc(moment: str) -> str:
    """A time of the API, rounded down to the second ("2026-11-24T09:24:49Z")."""
    return re.sub(r"\.\d+", "", moment)


def ports(items: Iterable[Mapping[str, Any]], mode: str = "ingress") -> str:
    """Published ports as ``service ls`` shows them ("*:8080->80/tcp"), with those at one address of the host."""
    return ", ".join(
        f"{_bracketed(port.get('HostIP') or '*')}:{port.get('PublishedPort', 0)}"
        f"->{port['TargetPort']}/{port.get('Protocol', 'tcp')}"
        for port in items
        if port.get("PublishMode", "ingress") == mode or port.get("HostIP")
    )


def _bracketed(address: str) -> str:
    return f"[{address}]" if ":" in address else address


def container_ports(items: Iterable[Mapping[str, Any]]) -> str:
    """Ports as ``container ls`` shows them ("0.0.0.0:8080->80/tcp, 53/udp")."""
    shown = []
    for port in items:
        target = f"{port['PrivatePort']}/{port.get('Type', 'tcp')}"
        published, at = port.get("PublicPort"), _bracketed(port.get("IP", ""))
        shown.append(f"{at}:{published}->{target}" if published else target)
    return ", ".join(shown)


def natural(text: str) -> tuple[tuple[int, int, str], ...]:
    """A key that sorts web2 before web10, as docker does."""
    parts = re.findall(r"\d+|\D+", text)
    return tuple((0, int(part), "") if part.isdecimal() else (1, 0, part) for part in parts)


def short(text: str, *, whole: bool = False) -> str:
    """An id's first twelve characters."""
    return text if whole else text.removeprefix("sha256:")[:SHORT_ID]


def image(reference: str, *, whole: bool = False) -> str:
    """An image as lists show it: with its digest only where there is no tag."""
    tagged, _, _ = reference.partition("@")
    return tagged if ":" in tagged.rpartition("/")[2] and not whole else reference


def progress(status: Mapping[str, Any]) -> str:
    """How far a task's node is with the download of its image; "" once it has it, or if it takes no time."""
    message = str(status.get("Message", ""))
    return message if status["State"] == "preparing" and message != "preparing" else ""


def cut(text: str, limit: int, *, whole: bool = False) -> str:
    """Text of at most ``limit`` characters."""
    return text if whole or len(text) <= limit else text[: limit - 1] + "…"


def generic_resources(resources: Iterable[Mapping[str, Any]]) -> str:
    """What a node or task has besides processors and memory, as people write it."""
    specs = [
        resource.get("NamedResourceSpec") or resource.get("DiscreteResourceSpec") or {}
        for resource in resources
    ]
    return ", ".join(f"{spec.get('Kind', '')}={spec.get('Value', '')}" for spec in specs)


def labels(found: Mapping[str, str] | None) -> dict[str, Any]:
    """What a list's row tells of labels: ``.Labels``, and ``.Label "key"`` for the value of one."""
    given = found or {}
    return {
        "Labels": ",".join(f"{key}={value}" for key, value in sorted(given.items())),
        "Label": lambda key: given.get(key, ""),
    }
