"""What the relay does with a frame. The kernel checks its fragments and ICMP errors in test_lab_conditions.py."""

import struct

import pytest

from cli.lab.emulators.relay import Network, Uplink

DONT_FRAGMENT, MORE = 0x4000, 0x2000
NARROW = {"path_mtu": 1400}


def frame(length: int, flags: int = 0, source: str = "a", target: str = "b") -> bytes:
    header = struct.pack("!BxH2xH12x", 0x45, length, flags)
    return (target * 6 + source * 6).encode() + b"\x08\0" + header + bytes(length - 20)


def network(**hosts: dict) -> Network:
    uplinks = {name.encode() * 6: Uplink(name, **hosts.get(name, {})) for name in "abc"}
    return Network(uplinks, bytes(4), lambda: 0.5)


CASES = {
    "half of the delay each way": ({"delay_seconds": 2}, frame(100), [(1, "b", 100)]),
    "lost": ({"loss_percent": 51}, frame(100), []),
    "not lost": ({"loss_percent": 50}, frame(100), [(0, "b", 100)]),
    "sent at the rate": ({"bits_per_second": 400}, frame(86), [(2, "b", 86)]),
    "fits exactly": (NARROW, frame(1400, DONT_FRAGMENT), [(0, "b", 1400)]),
    "rejected with ICMP": (NARROW, frame(1401, DONT_FRAGMENT), [(0, "a", 576)]),
    "a black hole": (NARROW | {"drops_icmp": True}, frame(1401, DONT_FRAGMENT), []),
    "fragmented": (NARROW, frame(1500), [(0, "b", 1396), (0, "b", 124)]),
    "not fragmented": (NARROW | {"drops_fragments": True}, frame(1500), []),
    "the sender's first fragment": ({"drops_fragments": True}, frame(100, MORE), []),
    "the sender's last fragment": ({"drops_fragments": True}, frame(100, 10), []),
}


@pytest.mark.parametrize("end", "ab")
@pytest.mark.parametrize(("conditions", "sent", "expected"), CASES.values(), ids=CASES)
def test_a_condition_of_either_end_applies(end, conditions, sent, expected) -> None:
    delivered = network(**{end: conditions}).forward(sent, 0)
    assert [(due, port, len(data) - 14) for due, port, data in delivered] == expected
    assert list(network(c=conditions).forward(sent, 0)) == [(0, "b", sent)]


def test_delays_do_not_add_up() -> None:
    path = network(a={"delay_seconds": 2}, b={"delay_seconds": 4})
    assert [due for due, _, _ in path.forward(frame(100), 0)] == [2]


def test_senders_share_the_rate_of_a_receiver_until_its_queue_is_full() -> None:
    path = network(b={"bits_per_second": 20_000})
    times = [due for name in "acac" for due, _, _ in path.forward(frame(86, source=name), 0)]
    assert times == pytest.approx([0.04, 0.08, 0.12])
