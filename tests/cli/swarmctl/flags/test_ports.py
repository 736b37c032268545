"""Ports of containers and services, as docker's client reads them."""

from collections.abc import Callable
from typing import Any

import pytest

from cli.swarmctl.flags.ports import expose, publish, publish_service


def at(port: str, host_port: str, address: str = "") -> tuple[str, dict[str, str]]:
    return port, {"HostIp": address, "HostPort": host_port}


CONTAINER = {
    "any free port": ("80", [at("80/tcp", "")]),
    "any free port, said as 0": ("0:80", [at("80/tcp", "")]),
    "a port": ("8080:80", [at("80/tcp", "8080")]),
    "a port of an address": ("127.0.0.1:8080:80", [at("80/tcp", "8080", "127.0.0.1")]),
    "any free port of an address": ("127.0.0.1::80", [at("80/tcp", "", "127.0.0.1")]),
    "an IPv6 address": ("[::1]:8080:80", [at("80/tcp", "8080", "::1")]),
    "another protocol": ("53:53/udp", [at("53/udp", "53")]),
    "a protocol in capitals": ("8091:80/TCP", [at("80/tcp", "8091")]),
    "ranges": ("8000-8001:80-81", [at("80/tcp", "8000"), at("81/tcp", "8001")]),
    "one of a range": ("8000-8009:80", [at("80/tcp", "8000-8009")]),
    "the long form": ("published=8080,target=80,protocol=UDP", [at("80/udp", "8080")]),
}


@pytest.mark.parametrize(("text", "expected"), CONTAINER.values(), ids=CONTAINER)
def test_published_by_a_container(text: str, expected: object) -> None:
    assert publish(text) == expected


def service(target: int, published: int, protocol: str = "tcp", mode: str = "ingress") -> Any:
    return {
        "Protocol": protocol,
        "TargetPort": target,
        "PublishedPort": published,
        "PublishMode": mode,
    }


SERVICE = {
    "any free port": ("80", [service(80, 0)]),
    "any free port, said as 0": ("0:80", [service(80, 0)]),
    "another protocol, in capitals": ("8080:80/UDP", [service(80, 8080, "udp")]),
    "ranges": ("8000-8001:80-81", [service(80, 8000), service(81, 8001)]),
    "a range to one port": ("8000-8001:80", [service(80, 8000), service(80, 8001)]),
    "the long form": ("published=8080,target=80,mode=host", [service(80, 8080, mode="host")]),
    "the long form in capitals": (
        "Published=8080,TARGET=80,mode=Host,protocol=UDP",
        [service(80, 8080, "udp", "host")],
    ),
    "the long form in quotes": ('published=0,"target=80"', [service(80, 0)]),
}


@pytest.mark.parametrize(("text", "expected"), SERVICE.values(), ids=SERVICE)
def test_published_by_a_service(text: str, expected: object) -> None:
    assert publish_service(text) == expected


def test_exposed() -> None:
    assert expose("80-81/UDP") == [("80/udp", {}), ("81/udp", {})]


BOTH = (publish, publish_service)
WRONG: dict[str, tuple[tuple[Callable[[str], Any], ...], str, str]] = {
    "no number": (BOTH, "x:80", "use 1 to 65535"),
    "a port beyond": (BOTH, "65536", "use 1 to 65535"),
    "port 0 of the container": (BOTH, "0", "use 1 to 65535"),
    "a blank": (BOTH, " 8080:80", "use 1 to 65535"),
    "digits of another script": (
        BOTH,
        "\N{FULLWIDTH DIGIT EIGHT}\N{FULLWIDTH DIGIT ZERO}:80",
        "use 1 to 65535",
    ),
    "ranges that differ": (BOTH, "1-3:1-2", "differ in length"),
    "a range backwards": (BOTH, "9-1", "invalid port range"),
    "an endless range": (BOTH, "1-65535", "invalid port range"),
    "a protocol": (BOTH, "80/icmp", "tcp, udp or sctp"),
    "a protocol in full": (BOTH, "target=80,protocol=icmp", "tcp, udp or sctp"),
    "no target": (BOTH, "published=80", "target is required"),
    "an unknown field": (BOTH, "target=80,x=1", "unknown field 'x'"),
    "a field without a value": (BOTH, "target=80,mode", "'mode' must be a key=value pair"),
    "an IPv6 address without brackets": ((publish,), "::1:80:80", "in brackets"),
    "a service's address": (
        (publish_service,),
        "127.0.0.1:80:80",
        "label swarmd.run.publish=127.0.0.1:80:80",
    ),
    "a service's mode": ((publish_service,), "target=80,mode=x", "ingress or host"),
}


@pytest.mark.parametrize(("readers", "text", "says"), WRONG.values(), ids=WRONG)
def test_refuses(readers: tuple[Callable[[str], Any], ...], text: str, says: str) -> None:
    for read in readers:
        with pytest.raises(ValueError, match=says):
            read(text)
