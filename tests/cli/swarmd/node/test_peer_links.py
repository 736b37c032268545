"""Blobs that managers ask this node for."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast

from cli.swarmd.node.peer_links import SENT_MAX, PeerLinks
from common.errors import UnavailableError
from common.protocol.image_messages import SendBlob
from tests.support.fake_clock import FakeClock


class Node:
    def __init__(self) -> None:
        self.sent: list[str] = []
        self.fault: Exception | None = None
        worker = SimpleNamespace(
            images=SimpleNamespace(blob_server=SimpleNamespace(send=self.send))
        )
        self.links = PeerLinks(cast("Any", worker), self.answer, FakeClock())

    async def answer(self, request_id: str) -> Any:
        if self.fault is not None:
            raise self.fault
        return request_id

    async def send(self, stream: Any, _digest: str, _offset: int) -> None:
        self.sent.append(stream)

    def ask(self, count: int) -> None:
        for number in range(count):
            request = SendBlob(request_id=str(number), digest="sha256:", offset=0)
            self.links.on_request(request)

    async def work(self) -> None:
        """Until all that was asked for is done, or has failed."""
        running = asyncio.create_task(self.links.run())
        for _ in range(10):
            await asyncio.sleep(0)
        assert not running.done()
        running.cancel()
        await asyncio.wait([running])


async def test_only_so_many_wait_at_a_time() -> None:
    node = Node()
    node.ask(2 * SENT_MAX)
    await node.work()
    assert len(node.sent) == SENT_MAX


async def test_one_that_fails_does_not_keep_the_node_from_others() -> None:
    node = Node()
    for node.fault in (UnavailableError("the manager is away"), ValueError("a mistake"), None):
        node.ask(SENT_MAX)
        await node.work()
    assert len(node.sent) == SENT_MAX
