"""Blobs that the leader passes on: to whom, how many at a time, and what a request may say."""

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

import pytest

from common.errors import ForbiddenError, InvalidInputError, UnavailableError
from common.protocol.byte_stream import BOUNDS
from common.protocol.image_messages import SendBlob
from common.protocol.stream import FramedStream
from manager.cluster.forwarding.node_tunnel import DialBacks
from manager.images.relay import (
    RELAYED_MAX,
    RELAYED_PER_READER_MAX,
    BlobRelay,
    WantedBlob,
)
from tests.support.known_images import blob_digest
from tests.support.stream_pairs import stream_pair

pytestmark = pytest.mark.usefixtures("idle_time")

L1 = blob_digest("l1")
WANTED = WantedBlob(node_id="w1", digest=L1, offset=7)


class Leader:
    """``w2`` may have the blob of any node; each answers at once."""

    def __init__(self) -> None:
        self.sent: list[SendBlob] = []
        self.streams: list[FramedStream] = []
        self.post: Callable[[str, SendBlob], None] = self._answer
        self._answers: set[asyncio.Task[None]] = set()
        numbers = iter(range(1000))
        self.dial_backs = DialBacks(cast("Any", None), lambda: f"call{next(numbers)}")
        images = SimpleNamespace(
            grants=SimpleNamespace(allows=lambda node, digest: node in "w2 w4" and digest == L1),
            post=self._post,
        )
        self.relay = BlobRelay(self.dial_backs, lambda: cast("Any", images))

    def _post(self, node_id: str, message: SendBlob) -> None:
        self.post(node_id, message)

    def _answer(self, node_id: str, message: SendBlob) -> None:
        self.sent.append(message)
        task = asyncio.create_task(self._dial_back(node_id, message.request_id))
        self._answers.add(task)

    async def _dial_back(self, node_id: str, call_id: str) -> None:
        ours, theirs = await stream_pair(BOUNDS)
        theirs.attach(lambda _: None, ended=lambda _: None)
        self.streams.append(ours)
        self.dial_backs.answer(call_id, node_id, ours)


@pytest.fixture
async def leader() -> Any:
    made = Leader()
    yield made
    for stream in made.streams:
        stream.abort("the test is over")


async def test_the_node_that_has_the_blob_sends_it_from_where_it_is_wanted(leader: Leader) -> None:
    stream = await leader.relay.open("w2", WANTED)
    assert stream is leader.streams[0]
    assert leader.sent == [SendBlob(request_id="call0", digest=L1, offset=7)]


async def test_a_node_that_needs_no_image_with_it_gets_nothing(leader: Leader) -> None:
    with pytest.raises(ForbiddenError, match="node w3 does not need an image that contains sha256"):
        await leader.relay.open("w3", WANTED)
    assert not leader.sent


async def _take_all(leader: Leader) -> None:
    for number in range(RELAYED_MAX):
        await leader.relay.open("w2" if number < RELAYED_PER_READER_MAX else "w4", WANTED)


async def test_one_too_many_waits_until_another_is_through(leader: Leader) -> None:
    await _take_all(leader)
    further = asyncio.create_task(leader.relay.open("w4", WANTED))
    await asyncio.sleep(0.05)
    assert len(leader.sent) == RELAYED_MAX
    leader.streams[0].abort("it is through")
    assert await further is leader.streams[-1]


async def test_but_not_for_ever(leader: Leader, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("manager.images.relay.PLACE_SECONDS_MAX", 0.01)
    await _take_all(leader)
    with pytest.raises(UnavailableError, match="already relaying too many images"):
        await leader.relay.open("w4", WANTED)


async def test_one_reader_does_not_take_all_places(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("manager.images.relay.PLACE_SECONDS_MAX", 0.05)
    for _ in range(RELAYED_PER_READER_MAX):
        await leader.relay.open("w2", WANTED)
    with pytest.raises(UnavailableError, match="already relaying too many images"):
        await leader.relay.open("w2", WANTED)
    await leader.relay.open("w4", WANTED)
    leader.streams[0].abort("it is through")
    await asyncio.sleep(0.01)
    await leader.relay.open("w2", WANTED)


async def test_a_node_that_is_not_there_takes_no_place(leader: Leader) -> None:
    def post(node_id: str, _message: SendBlob) -> None:
        raise UnavailableError(f"node {node_id} is not connected")

    answer, leader.post = leader.post, post
    for _ in range(2 * RELAYED_MAX):
        with pytest.raises(UnavailableError, match="node w1 is not connected"):
            await leader.relay.open("w2", WANTED)
    leader.post = answer
    await leader.relay.open("w2", WANTED)


def test_the_headers_of_a_request() -> None:
    assert WantedBlob.parse("w1", L1, "7") == WANTED
    assert WantedBlob.parse("w1", L1, "9" * 400).offset <= 10**15


@pytest.mark.parametrize(
    ("node", "digest", "offset"),
    [
        ("", L1, "0"),
        ("w1", "sha256:abc", "0"),
        ("w1", "../../etc/passwd", "0"),
        ("w1", L1, ""),
        ("w1", L1, "-1"),
        ("w1", L1, "1.5"),
        ("w1", L1, "٣"),
    ],
)
def test_a_malformed_request_is_refused(node: str, digest: str, offset: str) -> None:
    with pytest.raises(InvalidInputError, match="must specify a node, a digest and an offset"):
        WantedBlob.parse(node, digest, offset)
