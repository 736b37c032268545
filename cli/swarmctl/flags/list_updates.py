"""Docker's rules for the flags of ``service update`` that do more than add or remove one item. Pure."""

import shlex
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from cli.swarmctl.flags import arguments, ports

_ALL: Final = "ALL"
_RESET: Final = "CAP_RESET"
"""``RESET``, as ``arguments.capability`` reads it."""


def capabilities(
    present: tuple[Iterable[str], Iterable[str]], add: Iterable[str], drop: Iterable[str]
) -> tuple[list[str], list[str]]:
    """The added and the dropped capabilities after ``--cap-add`` and ``--cap-drop``.

    A flag first cancels the opposite setting, which restores the default. ``RESET`` empties the flag's list.
    """
    added, dropped, adds, drops = (
        set(map(arguments.capability, one)) for one in (*present, add, drop)
    )
    if _RESET in adds:
        added.clear()
    if _RESET in drops:
        dropped.clear()
    drops -= adds
    both = ((added - drops) | (adds - dropped), (dropped - adds) | (drops - added))
    new_added, new_dropped = ([_ALL] if _ALL in one else sorted(one - {_RESET}) for one in both)
    return new_added, new_dropped


def is_in_effect(capability: str, listed: Sequence[str]) -> bool:
    """Whether the list of added or dropped capabilities has what a flag asked for."""
    return capability == _RESET or capability in listed or _ALL in listed


def port_key(port: dict[str, Any]) -> tuple[int, str, str, int]:
    """Identifies a published port; ``--publish-rm`` ignores the last part."""
    return (
        port.get("TargetPort", 0),
        port.get("Protocol") or "tcp",
        port.get("PublishMode") or "ingress",
        port.get("PublishedPort", 0),
    )


def without_ports(present: Sequence[dict[str, Any]], text: str) -> list[dict[str, Any]]:
    """``--publish-rm``: removes the ports with this target, protocol and mode."""
    removed = {port_key(port)[:-1] for port in ports.publish_service(text)}
    return [port for port in present if port_key(port)[:-1] not in removed]


def port_selector(port: dict[str, Any]) -> str:
    """The value of ``--publish-rm`` that matches a port exactly."""
    target, protocol, mode, _ = port_key(port)
    return f"target={target},protocol={protocol},mode={mode}"


def ports_meant(present: Sequence[dict[str, Any]], text: str) -> list[dict[str, Any]]:
    """The ports that a value of ``--publish-rm`` matches if a protocol or mode that it omits matches any."""
    spelled = ports.spelled_fields(text)
    asked = [port_key(port) for port in ports.publish_service(text)]

    def matches(port: dict[str, Any]) -> bool:
        target, protocol, mode, _ = port_key(port)
        return any(
            target == key[0]
            and ("protocol" not in spelled or protocol == key[1])
            and ("mode" not in spelled or mode == key[2])
            for key in asked
        )

    return [*filter(matches, present)]


def implied_ports(present: Sequence[dict[str, Any]], texts: Iterable[str]) -> list[dict[str, Any]]:
    """The ports that ``--publish-rm`` also removes: no other can be meant where the defaults match none."""
    found = []
    for text in texts:
        kept = without_ports(present, text)
        matched = {port_key(port)[0] for port in present if port not in kept}
        found += [one for one in ports_meant(present, text) if port_key(one)[0] not in matched]
    return found


def removal_wins(flag: str, text: str) -> str:
    """The warning about a value of ``--FLAG-add`` that ``--FLAG-rm`` has removed in the same command."""
    return (
        f"{text} is not set, because --{flag}-rm wins over --{flag}-add: "
        f"to set it, use only --{flag}-add {shlex.quote(text)}"
    )


def without_sysctl(present: Mapping[str, str], text: str) -> dict[str, str]:
    """``--sysctl-rm name[=value]``; the value is ignored."""
    return {name: value for name, value in present.items() if name != text.partition("=")[0]}


def without_ulimit(present: Sequence[dict[str, Any]], text: str) -> list[dict[str, Any]]:
    """``--ulimit-rm name[=limits]``; the limits are ignored."""
    return [limit for limit in present if limit["Name"] != text.partition("=")[0]]


def without_host(lines: Sequence[str], text: str) -> list[str]:
    """``--host-rm name[:address]``: removes the name, and each line that has no other."""
    is_name = ":" not in text and "=" not in text
    name, address = (text, "") if is_name else arguments.host_address(text)
    kept = []
    for line in lines:
        first, *names = line.split() or [""]
        if name not in names or address not in ("", first):
            kept.append(line)
        elif others := [other for other in names if other != name]:
            kept.append(" ".join([first, *others]))
    return kept
