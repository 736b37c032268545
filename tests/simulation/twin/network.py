"""Connections between simulated hosts. As with TCP, a cut delays messages, and tells nobody until a timeout."""

import asyncio
from collections import Counter, deque
from itertools import pairwise

from common.errors import UnavailableError
from common.protocol.channel import ChannelClosedError

RETRANSMIT_SECONDS = 1.0
_CLOSED = object()


class Network:
    def __init__(self, latency_seconds):
        self.latency_seconds = latency_seconds
        self.cuts = Counter()
        """By the set of a link's two hosts. Faults overlap, so they are counted."""
        self.off = set()

    def is_open(self, *path):
        links = map(frozenset, pairwise(path))
        return self.off.isdisjoint(path) and not any(link in self.cuts for link in links)

    async def reach(self, path, seconds_max):
        """The handshake of a new connection."""
        for _ in range(round(seconds_max / RETRANSMIT_SECONDS)):
            if self.is_open(*path):
                await asyncio.sleep(3 * self.latency_seconds)
                return
            await asyncio.sleep(RETRANSMIT_SECONDS)
        raise UnavailableError("the connection timed out")

    def connect(self, path, silence_seconds):
        near, far = End(self, path, silence_seconds), End(self, path, silence_seconds)
        near.peer, far.peer = far, near
        return near, far


class End:
    """Both a ``Channel`` and a ``ByteStream``."""

    def __init__(self, network, path, silence_seconds):
        self._network, self._path, self._silence_seconds = network, path, silence_seconds
        self._loop = asyncio.get_running_loop()
        self._sent, self._received = deque(), asyncio.Queue()
        self.peer, self._is_closed = None, False

    async def send(self, message):
        if self._is_closed:
            raise ChannelClosedError
        self._transmit(message)

    async def receive(self):
        if self._is_closed or (message := await self._received.get()) is _CLOSED:
            self._is_closed = True
            raise ChannelClosedError
        return message

    write, read = send, receive

    def close(self):
        if not self._is_closed:
            self._is_closed = True
            self._received.put_nowait(_CLOSED)
            self._transmit(_CLOSED)

    def _transmit(self, message):
        if not self._sent:
            now = self._loop.time()
            self._loop.at(now + self._network.latency_seconds, self._deliver, now)
        self._sent.append(message)

    def _deliver(self, sent_at):
        if self._network.is_open(*self._path):
            while self._sent:
                self.peer._received.put_nowait(self._sent.popleft())
        elif self._loop.time() < sent_at + self._silence_seconds:
            self._loop.call_later(RETRANSMIT_SECONDS, self._deliver, sent_at)
        else:
            for end in (self, self.peer):
                end._received.put_nowait(_CLOSED)
