"""Whom a device is to know, what is said to it for that, and how it is said."""

from collections.abc import Mapping
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from common.model.traffic import TrafficStage
from common.protocol.network_records import NodeRecord, Record, record_key
from worker.kernel.net.wireguard import Endpoint, PeerState, WireguardDevice, WireguardPeer
from worker.network.encryption.keys import new_private, public_of
from worker.network.encryption.peers import Change, change_of, peers_of
from worker.network.encryption.userspace import decode_uapi, encode_uapi

KEYS = [bytes([number]) * 64 for number in range(10)]


def node(number: int, address: str = "192.0.2.1", key: bytes | None = None) -> NodeRecord:
    configured = KEYS[number] if key is None else key
    return NodeRecord(
        node_id=f"n{number}", number=number, address=address, wireguard_key=configured
    )


def records(*nodes: NodeRecord) -> Mapping[str, Record]:
    return {record_key(record): record for record in nodes}


def peer(number: int, address: str = "192.0.2.1") -> WireguardPeer:
    return WireguardPeer(
        key=KEYS[number][:32],
        endpoint=Endpoint(address, 7),
        allowed=(f"169.254.0.{number}/32",),
        keepalive_seconds=600,
    )


CASES = {
    "the others": ([node(1), node(2), node(3)], [peer(2), peer(3)]),
    "not who cannot encrypt": ([node(1), node(2, key=b"")], []),
    "not who has half of the keys": ([node(1), node(2, key=b"x" * 32)], []),
    "not whose address is a name": ([node(1), node(2, "example.org")], []),
    "not who claims this node's key": ([node(1), node(2, key=KEYS[1])], []),
    "IPv6": ([node(1), node(2, "2001:db8::2")], [peer(2, "2001:db8::2")]),
}


@pytest.mark.parametrize(("nodes", "expected"), CASES.values(), ids=CASES)
def test_a_device_knows(nodes: list[NodeRecord], expected: list[WireguardPeer]) -> None:
    assert list(peers_of(records(*nodes), nodes[0], 1, 7).values()) == expected


def test_an_address_that_the_device_has_learnt_itself_stays() -> None:
    wanted = {peer(2).key: peer(2)}
    present = WireguardDevice(peers={peer(2).key: PeerState(allowed={"169.254.0.2/32"})})
    assert not change_of(wanted, present, wanted)
    assert change_of(wanted, present, {}) == Change(upserts=(peer(2),))
    moved = {peer(2).key: peer(2, "192.0.2.7")}
    assert change_of(moved, present, wanted) == Change(upserts=(peer(2, "192.0.2.7"),))


@pytest.mark.parametrize(("received_bytes", "port"), [(0, 7), (92, 40_000)])
def test_a_new_record_replaces_only_an_endpoint_that_never_worked(
    received_bytes: int, port: int
) -> None:
    own, other = (
        replace(node(number), stage=TrafficStage.TESTING, endpoints=("192.0.2.7",))
        for number in (1, 2)
    )
    state = PeerState(endpoint=Endpoint("192.0.2.7", 40_000), received_bytes=received_bytes)
    change = change_of(
        peers_of(records(other), own, 0, 7), WireguardDevice(peers={peer(2).key: state}), {}
    )
    assert [upsert.endpoint for upsert in change.upserts] == [Endpoint("192.0.2.7", port)]


def test_an_address_that_the_managers_have_rejected_gets_no_packets() -> None:
    own, other = (
        replace(node(number, "127.0.0.1"), stage=TrafficStage.TESTING) for number in (1, 2)
    )
    assert [found.endpoint for found in peers_of(records(other), own, 0, 7).values()] == [None]


@given(st.sets(st.integers(2, 9)), st.sets(st.integers(2, 9)))
def test_after_a_change_there_is_nothing_to_say(wanted: set[int], present: set[int]) -> None:
    target = {peer(number).key: peer(number) for number in wanted}
    has = {peer(number).key: PeerState(allowed=set(peer(number).allowed)) for number in present}
    change = change_of(target, WireguardDevice(peers=has), {})
    for configured in change.upserts:
        has[configured.key] = PeerState(allowed=set(configured.allowed))
    for key in change.removals:
        del has[key]
    assert not change_of(target, WireguardDevice(peers=has), target)


def test_a_program_is_told_in_its_words() -> None:
    change = Change(
        private_key=b"\1" * 32, port=7, upserts=(peer(2, "2001:db8::2"),), removals=(KEYS[3][:32],)
    )
    assert encode_uapi(change).decode().split("\n") == [
        "set=1",
        "private_key=" + "01" * 32,
        "listen_port=7",
        "public_key=" + "02" * 32,
        "endpoint=[2001:db8::2]:7",
        "persistent_keepalive_interval=600",
        "replace_allowed_ips=true",
        "allowed_ip=169.254.0.2/32",
        "public_key=" + "03" * 32,
        "remove=true",
        "",
        "",
    ]


def test_what_a_program_says_is_understood() -> None:
    private = new_private()
    answer = (
        f"private_key={private.hex()}\nlisten_port=7\npublic_key={'02' * 32}\n"
        f"endpoint=192.0.2.2:7\nrx_bytes=9\nallowed_ip=169.254.0.2/32\npublic_key={'03' * 32}\n"
        "errno=0\n\n"
    )
    assert decode_uapi(answer.encode()) == WireguardDevice(
        public_key=public_of(private),
        port=7,
        peers={
            b"\2" * 32: PeerState(
                allowed={"169.254.0.2/32"}, endpoint=Endpoint("192.0.2.2", 7), received_bytes=9
            ),
            b"\3" * 32: PeerState(),
        },
    )


@pytest.mark.parametrize(("code", "meaning"), [("98", "port is in use"), ("-22", "Invalid")])
def test_a_refusal_is_an_error(code: str, meaning: str) -> None:
    with pytest.raises(OSError, match=meaning):
        decode_uapi(f"errno={code}\n\n".encode())
