"""Reading ahead changes neither content nor errors, is bounded, and leaves no thread."""

import hashlib
import io
import random
import threading
from contextlib import closing

import pytest

from worker.images.read_ahead import BLOCK_BYTES, BLOCKS_MAX, ReadAhead


@pytest.mark.parametrize("size", [0, 1, BLOCK_BYTES, BLOCK_BYTES * (BLOCKS_MAX + 3) + 1])
def test_content_and_digest_are_the_sources(size):
    rng = random.Random(size)
    content, pieces = rng.randbytes(size), []
    with closing(ReadAhead(io.BytesIO(content))) as reader:
        assert reader.read(0) == b""
        while piece := reader.read(wanted := rng.choice((1, 512, BLOCK_BYTES, 3 * BLOCK_BYTES))):
            assert len(piece) <= wanted
            pieces.append(piece)
        assert reader.read(1) == b""
    assert b"".join(pieces) == content
    assert reader.digest == f"sha256:{hashlib.sha256(content).hexdigest()}"


class Truncated(io.BytesIO):
    def read(self, size):
        if data := super().read(size):
            return data
        raise EOFError("truncated")


def test_an_error_follows_the_content_before_it_and_never_becomes_an_end():
    with closing(ReadAhead(Truncated(b"intact"))) as reader:
        assert reader.read(100) == b"intact"
        for _ in range(2):
            with pytest.raises(EOFError, match="truncated"):
                reader.read(1)


class Endless:
    reads = 0

    def read(self, size):
        self.reads += 1
        return bytes(size)


def test_closing_stops_the_thread_of_an_endless_source():
    source, before = Endless(), set(threading.enumerate())
    with closing(ReadAhead(source)) as reader:
        reader.read(1)
    assert source.reads <= BLOCKS_MAX + 2
    assert set(threading.enumerate()) <= before
