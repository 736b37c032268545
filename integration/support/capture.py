"""A packet capture of all links between a lab's hosts. It searches each frame, and stores none."""

import contextlib
import socket
import struct
import threading
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

from cli.lab.links import Switch
from integration.support.encrypted_hosts import NETNS, in_namespace

_ETH_P_ALL, _ETH_P_LOOP, _SO_RCVBUFFORCE = 3, 0x60, 33
_SOL_PACKET, _PACKET_STATISTICS, _PACKET_IGNORE_OUTGOING = 263, 6, 23
_BUFFER_BYTES, _FRAME_BYTES_MAX = 128 * 1024**2, 70_000
_IPV4, _UDP, _VXLAN_PORT = b"\x08\x00", b"\x11", (4789).to_bytes(2)


@dataclass
class Capture:
    """What the hosts have sent to each other. It is complete once the capture has ended."""

    values: list[str]
    """The texts to search for. More can be appended while the capture runs."""
    found: Counter[tuple[str, str]] = field(default_factory=Counter)
    """The frames that contain a value, by sending host and value."""
    sent_bytes: Counter[str] = field(default_factory=Counter)
    plain_vxlan_frames: int = 0
    missed_frames: int = 0
    """The frames that did not fit into the socket's buffer."""

    def add(self, host: str, frame: bytes) -> None:
        """Counts and searches a frame."""
        self.sent_bytes[host] += len(frame)
        is_first_fragment = not int.from_bytes(frame[20:22]) & 0x1FFF
        if is_first_fragment and (frame[12:14], frame[23:24], frame[36:38]) == (
            _IPV4,
            _UDP,
            _VXLAN_PORT,
        ):
            self.plain_vxlan_frames += 1
        for value in self.values:
            if value.encode() in frame:
                self.found[host, value] += 1


@contextlib.contextmanager
def capture(switch: Switch, values: Iterable[str]) -> Iterator[Capture]:
    """Captures what enters the switch from hosts and their routers, except responses to the lab's clients."""
    seen, ending = Capture(list(values)), threading.Event()
    client = socket.inet_aton(switch.address)

    def read(wire: socket.socket) -> None:
        while True:
            was_ending = ending.is_set()
            try:
                frame, (link, *_) = wire.recvfrom(_FRAME_BYTES_MAX)
            except TimeoutError:
                if was_ending:
                    return
                continue
            if link in switch.ports and frame[30:34] != client:
                seen.add(link, frame)

    kind = socket.AF_PACKET, socket.SOCK_RAW, socket.htons(_ETH_P_ALL)
    with in_namespace(NETNS / switch.namespace, *kind) as wire, ThreadPoolExecutor(1) as thread:
        wire.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
        wire.setsockopt(_SOL_PACKET, _PACKET_IGNORE_OUTGOING, 1)
        wire.settimeout(0.05)
        reader = thread.submit(read, wire)
        try:
            yield seen
        finally:
            ending.set()
            wire.bind(("lo", _ETH_P_LOOP))  # nothing sends that, so the buffer drains
        reader.result()
        _, seen.missed_frames = struct.unpack(
            "II", wire.getsockopt(_SOL_PACKET, _PACKET_STATISTICS, 8)
        )
