"""Parses published and exposed ports of containers and services. Pure.

Every function raises ``ValueError`` if the text is invalid.
"""

from typing import Any, Final

from cli.swarmctl.flags.csv_fields import key_values
from cli.swarmctl.flags.declaration import boolean
from common.text.numbers import digits

MAX_PORT: Final = 65535
MAX_PORTS_IN_RANGE: Final = 1000
_PROTOCOLS: Final = ("tcp", "udp", "sctp")
_MODES: Final = ("ingress", "host")
_CLIENT_ADDRESS: Final = {"preserve-source-ip": "preserve", "proxy-protocol": "proxy-protocol"}
_FIELDS: Final = ("target", "published", "protocol", "mode", "name", "client-address")
Published = tuple[str, dict[str, str]]
"""A port of the container ("80/tcp") and where it is published."""


def publish(text: str) -> list[Published]:
    """For a container: ``[[address:]port[-port]:]port[-port][/protocol]``, or ``published=…,target=…[,protocol=…]``.

    Without a published port, or with 0, it is any free one.
    """
    address, host, target, protocol = _long(text) if "=" in text else _parts(text)
    targets = port_range(target, text)
    hosts = [] if host in ("", "0") else port_range(host, text)
    if not hosts:
        return [(f"{port}/{protocol}", {"HostIp": address, "HostPort": ""}) for port in targets]
    if len(targets) == 1 and len(hosts) > 1:  # any free one of them
        return [(f"{targets[0]}/{protocol}", {"HostIp": address, "HostPort": host})]
    if len(targets) != len(hosts):
        raise ValueError(f"invalid port {text!r}: the two ranges differ in length")
    return [
        (f"{inner}/{protocol}", {"HostIp": address, "HostPort": str(outer)})
        for outer, inner in zip(hosts, targets, strict=True)
    ]


def publish_service(text: str) -> list[dict[str, Any]]:
    """For a service: ``8080:80/udp``, ``80``, ``8000-8002:80-82`` or ``published=8080,target=80,mode=host,…``."""
    if "=" in text:
        return [_long_service(text)]
    address, host, target, protocol = _parts(text)
    if address:
        raise ValueError(
            f"invalid port {text!r}: use published:target, or --container-label swarmd.run.publish={text}"
        )
    targets = port_range(target, text)
    hosts = [0] * len(targets) if host in ("", "0") else port_range(host, text)
    if len(targets) == 1:
        targets *= len(hosts)
    if len(targets) != len(hosts):
        raise ValueError(f"invalid port {text!r}: the two ranges differ in length")
    return [
        {"Protocol": protocol, "TargetPort": to, "PublishedPort": at, "PublishMode": "ingress"}
        for at, to in zip(hosts, targets, strict=True)
    ]


def spelled_fields(text: str) -> set[str]:
    """Which of ``protocol`` and ``mode`` a service's port does not leave to their defaults."""
    if "=" in text:
        return _fields(text).keys() & {"protocol", "mode"}
    return {"protocol"} if "/" in text else set()


def expose(text: str) -> list[tuple[str, dict[str, str]]]:
    """``80[-90][/protocol]``: ports that the container has, as a map's items."""
    numbers, _, name = text.partition("/")
    protocol = _protocol(name, text)
    return [(f"{port}/{protocol}", {}) for port in port_range(numbers, text)]


def port_range(numbers: str, text: str) -> list[int]:
    """``80`` or ``80-82``; ``text`` is what the error names."""
    first, dash, last = numbers.partition("-")
    start = _number(first, text)
    end = _number(last, text) if dash else start
    if not 0 <= end - start < MAX_PORTS_IN_RANGE:
        raise ValueError(f"invalid port range {text!r}")
    return list(range(start, end + 1))


def _number(number: str, text: str, least: int = 1) -> int:
    port = digits(number)
    if port is None or not least <= port <= MAX_PORT:
        raise ValueError(f"invalid port {text!r}: use {least} to {MAX_PORT}")
    return port


def _parts(text: str) -> tuple[str, str, str, str]:
    rest, _, protocol = text.partition("/")
    rest, _, target = rest.rpartition(":")
    address, _, host = rest.rpartition(":")
    if address.startswith("[") and address.endswith("]"):
        address = address[1:-1]
    elif ":" in address:
        raise ValueError(f"invalid port {text!r}: an IPv6 address must be in brackets")
    return address, host, target, _protocol(protocol, text)


def _long(text: str) -> tuple[str, str, str, str]:
    given = _fields(text)
    return "", given.get("published", ""), given["target"], _protocol(given.get("protocol"), text)


def _long_service(text: str) -> dict[str, Any]:
    given = _fields(text)
    mode = given.get("mode", "ingress").lower()
    if mode not in _MODES:
        raise ValueError(f"invalid port {text!r}: mode must be {' or '.join(_MODES)}")
    port: dict[str, Any] = {
        "Protocol": _protocol(given.get("protocol"), text),
        "PublishMode": mode,
        "TargetPort": _number(given["target"], text),
    }
    if "published" in given:
        port["PublishedPort"] = _number(given["published"], text, least=0)
    if "name" in given:
        port["Name"] = given["name"]
    if "client-address" in given:
        port["ClientAddress"] = given["client-address"]
    return port


def _fields(text: str) -> dict[str, str]:
    given = {}
    for key, value in key_values(text, switches=_CLIENT_ADDRESS):
        if key in _CLIENT_ADDRESS:
            if boolean(value):
                given["client-address"] = _CLIENT_ADDRESS[key]
        elif key in _FIELDS or key == "app_protocol":
            given[key] = value
        else:
            raise ValueError(
                f"invalid port {text!r}: unknown field {key!r}; use {', '.join(_FIELDS)}"
            )
    if not given.get("target"):
        raise ValueError(f"invalid port {text!r}: target is required")
    return given


def _protocol(name: str | None, text: str) -> str:
    protocol = (name or "tcp").lower()
    if protocol not in _PROTOCOLS:
        raise ValueError(f"invalid port {text!r}: protocol must be tcp, udp or sctp")
    return protocol
