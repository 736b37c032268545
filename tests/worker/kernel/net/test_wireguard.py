"""Messages about WireGuard as the kernel takes and gives them: an independent library reads and writes the same."""

import sys
from base64 import b64encode
from dataclasses import replace

import pytest
from pyroute2.netlink.generic.wireguard import wgmsg

from worker.kernel.net import wireguard
from worker.kernel.net.netlink_socket import attribute, nested, text
from worker.kernel.net.wireguard import Endpoint, PeerState, WireguardDevice, WireguardPeer

KEY, PRIVATE = b"\2" * 32, b"\1" * 32
_HEADER = bytes(16) + b"\1\1\0\0"
"""Of netlink and of its generic family."""


def read(body: bytes) -> wgmsg:
    data = bytearray(_HEADER + text(2, "wg0") + body)
    data[0:4] = len(data).to_bytes(4, "little")
    message = wgmsg(bytes(data))
    message.decode()
    return message


def peer(endpoint: str) -> WireguardPeer:
    return WireguardPeer(
        key=KEY,
        endpoint=Endpoint(endpoint, 51_840),
        allowed=("169.254.0.2/32", "1.1.0.0/17"),
        keepalive_seconds=600,
    )


def test_a_devices_own_settings() -> None:
    message = read(wireguard.settings(PRIVATE, 51_840))
    assert message.get_attr("WGDEVICE_A_IFNAME") == "wg0"
    assert message.get_attr("WGDEVICE_A_PRIVATE_KEY") == b64encode(PRIVATE)
    assert message.get_attr("WGDEVICE_A_LISTEN_PORT") == 51_840


def test_what_is_not_given_is_not_said() -> None:
    assert wireguard.settings() == b""


def test_a_peer() -> None:
    for address in ("192.0.2.2", "2001:db8::2"):
        (body,) = wireguard.peers([peer(address)], [])
        (told,) = read(body).get_attr("WGDEVICE_A_PEERS")
        endpoint = told.get_attr("WGPEER_A_ENDPOINT")
        assert told.get_attr("WGPEER_A_PUBLIC_KEY") == b64encode(KEY)
        assert (endpoint["addr"], endpoint["port"]) == (address, 51_840)
        assert told.get_attr("WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL") == 600
        assert told.get_attr("WGPEER_A_FLAGS") == 2
        assert [allowed["addr"] for allowed in told.get_attr("WGPEER_A_ALLOWEDIPS")] == [
            "169.254.0.2/32",
            "1.1.0.0/17",
        ]


def test_a_peer_that_is_to_be_forgotten() -> None:
    (body,) = wireguard.peers([], [KEY])
    (told,) = read(body).get_attr("WGDEVICE_A_PEERS")
    assert told.get_attr("WGPEER_A_FLAGS") == 1


def test_many_peers_are_several_messages() -> None:
    assert [len(wireguard.peers([], [KEY] * count)) for count in (0, 1, 100, 101)] == [0, 1, 1, 2]


@pytest.mark.parametrize("address", ["192.0.2.2", "2001:db8::2", ""])
def test_what_was_set_is_read_again(address: str) -> None:
    sent = peer(address) if address else replace(peer(address), endpoint=None)
    answer = b"\0\1\0\0" + wireguard.settings(b"", 7) + wireguard.peers([sent], [])[0]
    state = PeerState(allowed=set(sent.allowed), endpoint=sent.endpoint)
    assert wireguard.unpacked([answer]) == WireguardDevice(port=7, peers={KEY: state})


def test_a_peer_that_continues_in_the_next_message_keeps_its_counter() -> None:
    first = nested(
        8, nested(0, attribute(1, KEY), attribute(7, (1 << 40).to_bytes(8, sys.byteorder)))
    )
    assert read(first).get_attr("WGDEVICE_A_PEERS")[0].get_attr("WGPEER_A_RX_BYTES") == 1 << 40
    answers = [bytes(4) + body for body in (first, nested(8, nested(0, attribute(1, KEY))))]
    assert wireguard.unpacked(answers).peers == {KEY: PeerState(received_bytes=1 << 40)}
