"""Ports of services at one address of their hosts."""

import pytest

from common.model.endpoint import HostPort, Protocol, PublishMode
from common.network.host_ports import LABEL, known_ports_at, overlap, port_text, ports_at


def at(address: str, published: int, target: int, protocol: Protocol = Protocol.TCP) -> HostPort:
    return HostPort(
        protocol=protocol,
        published_port=published,
        target_port=target,
        publish_mode=PublishMode.HOST,
        host_ip=address,
    )


LABELS = {
    "127.0.0.1:8080:80": [at("127.0.0.1", 8080, 80)],
    "127.0.0.1::80": [at("127.0.0.1", 0, 80)],
    "[::1]:53:5353/udp, 10.0.0.1:53:5353/udp": [
        at("::1", 53, 5353, Protocol.UDP),
        at("10.0.0.1", 53, 5353, Protocol.UDP),
    ],
    "127.0.0.1:80:80,127.0.0.2:80:80": [at("127.0.0.1", 80, 80), at("127.0.0.2", 80, 80)],
    "": [],
}


@pytest.mark.parametrize("text", LABELS)
def test_the_label_names_address_published_port_and_target(text: str) -> None:
    assert list(ports_at(text)) == LABELS[text]


MALFORMED = {
    "8080:80": "use 127.0.0.1:8080:80",
    "::1:8080:80": "use 127.0.0.1:8080:80",
    "localhost:8080:80": "does not appear to be an IPv4 or IPv6 address",
    "127.0.0.1:8080": "use 127.0.0.1:8080:80",
    "[2001:db8::1%x } ; drop]:80:80": "has a zone",
    "127.0.0.1:70000:80": "ports must be from 1 to 65535",
    "127.0.0.1:80:0": "ports must be from 1 to 65535",
    "127.0.0.1:80:80/icmp": "'icmp' is not a valid Protocol",
    "127.0.0.1:80:80,127.0.0.1:80:81": "publishes port 80 twice",
    "0.0.0.0:80:80,127.0.0.1:80:81": "publishes port 80 twice",
}


@pytest.mark.parametrize("text", MALFORMED)
def test_a_malformed_label_is_refused_with_its_reason(text: str) -> None:
    with pytest.raises(ValueError, match="port") as caught:
        ports_at(text)
    assert MALFORMED[text] in str(caught.value)
    assert known_ports_at({LABEL: text}) == ()


OVERLAPS = {
    ("", "127.0.0.1"): True,
    ("0.0.0.0", "127.0.0.1"): True,
    ("0.0.0.0", "::1"): False,
    ("::", "::1"): True,
    ("", "::1"): True,
    ("127.0.0.1", "127.0.0.2"): False,
    ("127.0.0.1", "127.0.0.1"): True,
}


@pytest.mark.parametrize("addresses", OVERLAPS)
def test_overlap(addresses: tuple[str, str]) -> None:
    one, other = addresses
    assert overlap(one, other) is overlap(other, one) is OVERLAPS[addresses]


def test_a_port_is_written_with_its_address() -> None:
    assert [port_text(one, 80) for one in ("", "10.0.0.1", "::1")] == [
        "80",
        "10.0.0.1:80",
        "[::1]:80",
    ]
