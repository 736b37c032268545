"""A blob comes from several nodes at a time, in order, whatever some of them do."""

import asyncio
import random
from contextlib import aclosing

import pytest

from common.images.oci import Descriptor
from tests.support.archives import digest
from tests.support.fake_clock import settle
from tests.support.fake_nodes import FakeNode, FakeNodes, source
from worker.images.sharing.interfaces import PIECE_BYTES
from worker.images.sharing.reader import (
    PIECES_MAX,
    PIECES_PER_SOURCE,
    BlobReader,
    ReadAhead,
    SourcesFailedError,
)

DATA = random.Random(1).randbytes(9 * PIECE_BYTES + 1234)
BLOB = Descriptor(media_type="", digest=digest(DATA), size=len(DATA))
PARTS = 2
"""In which ``FakeNodes`` give a piece."""
HAVE = {BLOB.digest: DATA}


def reader_of(nodes: FakeNodes, ahead: ReadAhead | None = None) -> BlobReader:
    return BlobReader(nodes, [source(one) for one in nodes.nodes], BLOB, ahead or ReadAhead())


async def read(reader: BlobReader, offset: int = 0) -> bytes:
    async with aclosing(reader.pieces(offset)) as pieces:
        return b"".join([piece async for piece in pieces])


CASES = {
    # the nodes, and those that gave something
    "one node": ({"a": FakeNode(HAVE)}, {"a"}),
    "several nodes share the work": ({"a": FakeNode(HAVE), "b": FakeNode(HAVE)}, {"a", "b"}),
    "one dies": ({"a": FakeNode(HAVE, dies_after=2), "b": FakeNode(HAVE)}, {"a", "b"}),
    "one dies at once": ({"a": FakeNode(HAVE, dies_after=0), "b": FakeNode(HAVE)}, {"b"}),
    "one has it no more": ({"a": FakeNode(), "b": FakeNode(HAVE)}, {"b"}),
    "one cannot be reached": ({"a": FakeNode(is_unreachable=True), "b": FakeNode(HAVE)}, {"b"}),
    "one is silent": ({"a": FakeNode(HAVE, is_silent=True), "b": FakeNode(HAVE)}, {"b"}),
    "one trickles": ({"a": FakeNode(HAVE, is_slow=True), "b": FakeNode(HAVE)}, {"b"}),
    "all are slow, as they wait for one registry": (
        {"a": FakeNode(HAVE, is_slow=True), "b": FakeNode(HAVE, is_slow=True)},
        {"a", "b"},
    ),
}


@pytest.mark.parametrize("case", CASES)
async def test_all_bytes_come_in_order(case: str) -> None:
    made, givers = CASES[case]
    nodes = FakeNodes(**made)
    reader = reader_of(nodes)

    assert await read(reader) == DATA
    assert reader.givers.keys() == givers
    assert reader.givers == {one: f"name of {one}" for one in givers}


@pytest.mark.parametrize("offset", [1, PIECE_BYTES, len(DATA) - 1, len(DATA)])
async def test_a_broken_download_goes_on_where_it_was(offset: int) -> None:
    assert await read(reader_of(FakeNodes(a=FakeNode(HAVE))), offset) == DATA[offset:]


async def test_what_came_before_all_nodes_failed_is_not_lost() -> None:
    nodes = FakeNodes(a=FakeNode(HAVE, dies_after=2), b=FakeNode(is_unreachable=True))
    reader = reader_of(nodes)

    async with aclosing(reader.pieces(0)) as pieces:
        came = [await anext(pieces) for _ in range(2 * PARTS)]
        with pytest.raises(SourcesFailedError, match="a broke off"):
            await anext(pieces)

    assert b"".join(came) == DATA[: 2 * PIECE_BYTES]
    assert reader.failed.keys() == {"a", "b"}
    assert [one.node_id for one in reader.unreachable] == ["b"]


async def test_a_caller_that_stops_leaves_nothing_running() -> None:
    nodes, ahead = FakeNodes(a=FakeNode(HAVE), b=FakeNode(HAVE)), ReadAhead()
    tasks = asyncio.all_tasks()

    async with aclosing(reader_of(nodes, ahead).pieces(0)) as pieces:
        await anext(pieces)

    assert (nodes.under_way, ahead.pieces) == (0, 0)
    assert asyncio.all_tasks() == tasks


async def test_a_caller_that_is_cancelled_leaves_nothing_running() -> None:
    nodes, ahead = FakeNodes(a=FakeNode(HAVE)), ReadAhead()
    nodes.may_give.clear()
    reading = asyncio.ensure_future(read(reader_of(nodes, ahead)))
    await settle()
    assert nodes.under_way == PIECES_PER_SOURCE

    reading.cancel()
    with pytest.raises(asyncio.CancelledError):
        await reading

    assert (nodes.under_way, ahead.pieces) == (0, 0)


async def test_many_readers_have_few_pieces_in_memory_and_none_waits_for_another() -> None:
    count = 2 * PIECES_MAX
    nodes, ahead = FakeNodes(a=FakeNode(HAVE), b=FakeNode(HAVE), c=FakeNode(HAVE)), ReadAhead()
    generators = [reader_of(nodes, ahead).pieces(0) for _ in range(count)]

    first = [await anext(one) for one in generators]  # each holds one, and takes no other

    assert first == [DATA[: PIECE_BYTES // 3]] * count
    await settle()
    assert PIECES_MAX <= ahead.pieces <= PIECES_MAX + count
    for one in generators:
        await one.aclose()
    assert ahead.pieces == 0
