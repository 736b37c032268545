"""Docker's rules for the flags of ``service update`` that do more than add or remove one item. Pure."""

import posixpath
import shlex
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from cli.swarmctl.flags import arguments, ports
from cli.swarmctl.flags.route_flags import missed_routes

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


def ports_left(present: Sequence[dict[str, Any]], texts: Iterable[str]) -> list[str]:
    """Warnings about values of ``--publish-rm`` that match a port only by one of its numbers, and so remove nothing."""
    keys = [port_key(port) for port in present]
    given = {port_key(port)[:-1] for text in texts for port in ports.publish_service(text)}
    missed = {key[0] for key in given.difference(key[:-1] for key in keys)}
    warnings = (
        f"port {target if target in missed else published}/{protocol} is still published: "
        f"use --publish-rm target={target},protocol={protocol},mode={mode}"
        for target, protocol, mode, published in keys
        if missed & {target, published} and (target, protocol, mode) not in given
    )
    return list(dict.fromkeys(warnings))


def constraints_left(remaining: Iterable[str], texts: Sequence[str]) -> list[str]:
    """Warnings about values of ``--constraint-rm`` that differ from a constraint only in their spaces."""
    given = {"".join(text.split()) for text in texts}
    return [
        f"constraint {constraint} is still set: use --constraint-rm {shlex.quote(constraint)}"
        for constraint in remaining
        if "".join(constraint.split()) in given
    ]


def mounts_left(
    present: Sequence[dict[str, Any]], remaining: Sequence[dict[str, Any]], texts: Iterable[str]
) -> list[str]:
    """Warnings about values of ``--mount-rm`` that are a mount's source, or its target spelled differently."""
    targets = {mount["Target"] for mount in present}
    missed = {posixpath.normpath(text) for text in texts if text not in targets}
    sources = missed.difference(map(posixpath.normpath, targets))
    return [
        f"{mount['Target']} is still mounted: use --mount-rm {shlex.quote(mount['Target'])}"
        for mount in present
        if mount in remaining
        and (posixpath.normpath(mount["Target"]) in missed or mount.get("Source") in sources)
    ]


def removal_warnings(
    present: dict[str, Any], updated: dict[str, Any], given: Mapping[str, Any]
) -> list[str]:
    """Warnings about ``-rm`` flags that have narrowly missed an item, which Docker ignores silently."""

    def at(spec: Any, *path: str) -> Any:  # noqa: ANN401 - JSON
        for key in path:
            spec = (spec or {}).get(key)
        return spec or []

    mounts = ("TaskTemplate", "ContainerSpec", "Mounts")
    constraints = at(updated, "TaskTemplate", "Placement", "Constraints")
    return [
        *ports_left(at(present, "EndpointSpec", "Ports"), given.get("publish-rm", ())),
        *constraints_left(constraints, given.get("constraint-rm", ())),
        *mounts_left(at(present, *mounts), at(updated, *mounts), given.get("mount-rm", ())),
        *missed_routes(present.get("Labels") or {}, given),
    ]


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
