import asyncio
import socket
from collections.abc import Mapping
from dataclasses import replace
from types import SimpleNamespace

import pytest

from common.model.endpoint import Protocol
from tests.support.fake_clock import FakeClock
from worker.balancer.published_ports import PublishedPorts, _forwardings, _stale_flows, merged
from worker.balancer.stale_connections import StaleConnections
from worker.balancer.table import Backend, PublishedPort
from worker.kernel.net.conntrack import Server

A, B = Backend(address="10.0.0.2", port=80), Backend(address="10.0.0.3", port=80)


def tcp(*backends: Backend) -> PublishedPort:
    return PublishedPort(protocol=Protocol.TCP, port=80, backends=backends)


def test_the_same_wish_is_the_same_value_in_any_order() -> None:
    assert merged([tcp(B, A)]) == merged([tcp(A, B)]) == {(Protocol.TCP, 80, ""): tcp(A, B)}


def test_what_is_said_of_a_port_outlives_the_merging() -> None:
    said = replace(tcp(A), lost=(B,), is_sticky=True)
    assert merged([said]) == {(Protocol.TCP, 80, ""): said}


def test_a_port_named_twice_has_the_backends_of_both() -> None:
    assert merged([tcp(A), tcp(B), tcp(A)]) == {(Protocol.TCP, 80, ""): tcp(A, B)}


def end(address: str, port: int, protocol: int = socket.IPPROTO_TCP) -> Server:
    return protocol, socket.inet_aton(address), port


HOST = "192.0.2.1"
CONNECTIONS: Mapping[str, tuple[Server, Server, bool]] = {
    "to a backend that is still there": (end(HOST, 80), end(A.address, 80), False),
    "to one that was taken out": (end(HOST, 80), end(B.address, 80), True),
    "to one that another port leads to": (end(HOST, 81), end(B.address, 80), False),
    "by a port that is published no more": (end(HOST, 82), end(B.address, 80), True),
    "of another protocol": (
        end(HOST, 80, socket.IPPROTO_UDP),
        end(B.address, 80, socket.IPPROTO_UDP),
        False,
    ),
}


@pytest.mark.parametrize("is_known", [True, False])
@pytest.mark.parametrize(
    ("asked", "server", "expected"), CONNECTIONS.values(), ids=CONNECTIONS.keys()
)
def test_what_goes_on_to_who_was_taken_out(
    asked: Server, server: Server, expected: bool, is_known: bool
) -> None:
    now = merged([tcp(A), replace(tcp(B), port=81)])
    stale_connections: StaleConnections[tuple[int, Server], Server] = StaleConnections(())
    stale_connections.add(_forwardings([tcp(A, B), replace(tcp(B), port=82)]), ())
    if not is_known:  # as after a start
        stale_connections.add(None, ())
    is_stale, addresses, protocols = _stale_flows(now, stale_connections)
    assert is_stale(asked, server) == expected
    assert addresses == ({socket.inet_aton(B.address)} if is_known else None)
    assert (socket.IPPROTO_UDP in protocols) is not is_known, "no UDP port has changed"
    assert socket.IPPROTO_TCP in protocols


@pytest.mark.parametrize("taken_seconds", [0.1, 3.0, 60.0])
async def test_a_lost_port_is_retried_within_seconds(monkeypatch, taken_seconds: float) -> None:
    clock = FakeClock()
    ports, free_at = PublishedPorts(None, None, clock), clock.monotonic() + taken_seconds

    async def apply(_wanted):
        return [SimpleNamespace(reason="in use")] if clock.monotonic() < free_at else []

    monkeypatch.setattr(ports, "_apply", apply)
    restoring = asyncio.ensure_future(ports._restore_proxy())
    await clock.advance(taken_seconds - 0.01)
    assert not restoring.done()
    await clock.advance(2)
    assert restoring.result() is None
