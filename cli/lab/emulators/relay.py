"""A network emulator in user space, for kernels without netem: delay, loss, rate and path MTU.

 host ── port ── bridge, with its partitions ── port ─┬─▶ host
                                         tc redirect ▼ ▲ packet socket, which bypasses tc
                                                TAP ── relay

Arguments: the switch's namespace, which only identifies the process; its address; the uplinks as JSON.
"""

import contextlib
import fcntl
import heapq
import itertools
import json
import os
import select
import socket
import struct
import sys
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from random import random  # noqa: TID251 - this program's source of chance
from time import monotonic  # noqa: TID251 - and its clock
from typing import Final, NamedTuple

TAP: Final = "relay0"
QUEUE_SECONDS_MAX: Final = 0.1
"""The buffer of a link with a rate."""
IN_FLIGHT_MAX: Final = 50_000
_BATCH_MAX, _TICK_SECONDS, _FRAME_BYTES_MAX = 256, 0.0005, 65536
_TUNSETIFF, _IFF_TAP_NO_PI = 0x400454CA, 0x1002
_SOL_PACKET, _PACKET_QDISC_BYPASS, _ETH_P_IP = 263, 20, 0x0800
_ETHERNET_BYTES: Final = 14
_NICE: Final = -10
_DONT_FRAGMENT, _MORE_FRAGMENTS, _OFFSET = 0x4000, 0x2000, 0x1FFF


class Uplink(NamedTuple):
    """A host's port, and the fields of its ``Conditions`` that the relay emulates."""

    port: str
    delay_seconds: float = 0
    loss_percent: float = 0
    bits_per_second: int = 0
    path_mtu: int = 0
    drops_fragments: bool = False
    drops_icmp: bool = False


class Network:
    """Decides what becomes of each IPv4 frame. ``uplinks`` are by MAC address."""

    def __init__(
        self, uplinks: Mapping[bytes, Uplink], router: bytes, draw: Callable[[], float]
    ) -> None:
        self._uplinks, self._router, self._draw = uplinks, router, draw
        self._sends_until: dict[str, float] = {}
        self._receives_until: dict[str, float] = {}

    def forward(self, frame: bytes, now: float) -> Iterator[tuple[float, str, bytes]]:
        """The frames to deliver, each with its time and port."""
        if (target := self._uplinks.get(frame[:6])) is None:
            return  # the TAP's own neighbour discovery
        if (source := self._uplinks.get(frame[6:12])) is None:
            yield now, target.port, frame  # of a macvlan container
            return
        flags = int.from_bytes(frame[20:22])
        mtu = min(source.path_mtu or _FRAME_BYTES_MAX, target.path_mtu or _FRAME_BYTES_MAX)
        is_too_big = len(frame) - _ETHERNET_BYTES > mtu
        if is_too_big and flags & _DONT_FRAGMENT:
            if not (source.drops_icmp or target.drops_icmp):
                yield now, source.port, _fragmentation_needed(frame, mtu, self._router)
            return
        is_fragmented = is_too_big or flags & (_MORE_FRAGMENTS | _OFFSET)
        if is_fragmented and (source.drops_fragments or target.drops_fragments):
            return
        for piece in _fragments(frame, mtu) if is_too_big else (frame,):
            if (due := self._arrival(source, target, len(piece) * 8, now)) is not None:
                yield due, target.port, piece

    def _arrival(self, source: Uplink, target: Uplink, bits: int, now: float) -> float | None:
        sent = max(now, self._sends_until.get(source.port, 0))
        received = max(now, self._receives_until.get(target.port, 0))
        is_lost = self._draw() * 100 < max(source.loss_percent, target.loss_percent)
        if is_lost or max(sent, received) - now > QUEUE_SECONDS_MAX:
            return None
        if source.bits_per_second:
            sent = self._sends_until[source.port] = sent + bits / source.bits_per_second
        if target.bits_per_second:
            received = self._receives_until[target.port] = received + bits / target.bits_per_second
        return max(sent, received) + max(source.delay_seconds, target.delay_seconds) / 2


def _with_checksum(data: bytes, offset: int) -> bytes:
    """Fills in the Internet checksum (RFC 1071), whose sum of words is a remainder modulo 65,535."""
    before, after = data[:offset], data[offset + 2 :]
    return before + (-int.from_bytes(before + after) % 0xFFFF).to_bytes(2) + after


def _fragments(frame: bytes, mtu: int) -> Iterator[bytes]:
    """Splits a packet, which may itself be a fragment (RFC 791)."""
    end = _ETHERNET_BYTES + (frame[_ETHERNET_BYTES] & 0xF) * 4
    header, payload = frame[_ETHERNET_BYTES:end], frame[end:]
    step = (mtu - len(header)) // 8 * 8
    for start in range(0, len(payload), step):
        piece = payload[start : start + step]
        flags = int.from_bytes(header[6:8]) + start // 8
        if start + step < len(payload):
            flags |= _MORE_FRAGMENTS
        fields = struct.pack("!H2sH", len(header) + len(piece), header[4:6], flags & 0xFFFF)
        yield frame[:_ETHERNET_BYTES] + _with_checksum(header[:2] + fields + header[8:], 10) + piece


def _fragmentation_needed(frame: bytes, mtu: int, router: bytes) -> bytes:
    """A router's ICMP error (RFC 1191), which quotes as much as fits into 576 bytes."""
    packet = frame[_ETHERNET_BYTES:]
    message = _with_checksum(struct.pack("!BB4xH", 3, 4, mtu) + packet[:548], 2)
    header = struct.pack("!BxH4xBB2x", 0x45, 20 + len(message), 64, socket.IPPROTO_ICMP)
    ethernet = frame[6:12] + frame[:6] + frame[12:14]
    return ethernet + _with_checksum(header + router + packet[12:16], 10) + message


def _relay(network: Network, tap: int, ports: socket.socket) -> None:
    in_flight: list[tuple[float, int, str, bytes]] = []
    order = itertools.count()
    while True:
        timeout = max(in_flight[0][0] - monotonic(), _TICK_SECONDS) if in_flight else None
        # Under load it wakes once a tick, instead of once a frame.
        select.select([] if timeout == _TICK_SECONDS else [tap], [], [], timeout)
        now = monotonic()
        with contextlib.suppress(BlockingIOError):
            for _ in range(_BATCH_MAX):
                for due, port, frame in network.forward(os.read(tap, _FRAME_BYTES_MAX), now):
                    if len(in_flight) < IN_FLIGHT_MAX:
                        heapq.heappush(in_flight, (due, next(order), port, frame))
        while in_flight and in_flight[0][0] <= now:
            _, _, port, frame = heapq.heappop(in_flight)
            try:
                ports.sendto(frame, (port, _ETH_P_IP))
            except OSError:  # the host has lost its power
                continue


def main() -> None:
    """Closes its output once it is ready, and relays until it is killed."""
    uplinks = {bytes.fromhex(mac): Uplink(*row) for mac, row in json.loads(sys.argv[3]).items()}
    tap = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(tap, _TUNSETIFF, struct.pack("16sH22x", TAP.encode(), _IFF_TAP_NO_PI))
    ports = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, 0)
    ports.setsockopt(_SOL_PACKET, _PACKET_QDISC_BYPASS, 1)
    # A busy machine must not add to the delay. With autogroups, a nice value counts only within its session.
    os.nice(_NICE)
    if (autogroup := Path("/proc/self/autogroup")).exists():
        autogroup.write_text(str(_NICE))
    os.closerange(1, 3)
    _relay(Network(uplinks, socket.inet_aton(sys.argv[2]), random), tap, ports)


if __name__ == "__main__":
    main()
