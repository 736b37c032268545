"""What other nodes can read here, at any moment of a pull."""

import asyncio
from pathlib import Path

import pytest

from common.errors import UnavailableError
from tests.support.archives import digest
from tests.support.fake_clock import settle
from worker.images.blobs import Blobs
from worker.images.readable import ReadableBlobs
from worker.images.unpacker.process import DownloadProgress

DATA = b"some layer"
BLOB = digest(DATA)


class Store:
    def __init__(self, root: Path) -> None:
        self.blobs = Blobs(root)
        self.blobs.open((), 0.0)
        self.config = root / "config"
        self.manifests: set[str] = set()
        self.readable = ReadableBlobs(
            self.blobs, lambda _: self.config, self.manifests.__contains__
        )
        self.changes = 0
        self.readable.on_change = self.change

    def change(self) -> None:
        self.changes += 1

    async def read(self, key: str = BLOB) -> bytes | None:
        found = await self.readable.open(key)
        if found is None:
            return None
        with found:
            return await found.read_at(0, await found.available(0, 0.01))


@pytest.fixture
def store(tmp_path: Path) -> Store:
    return Store(tmp_path)


async def test_a_stored_layer_or_config(store: Store) -> None:
    assert (await store.read(), store.readable.has(BLOB)) == (None, False)
    store.config.write_bytes(b"{}")
    assert (await store.read(), store.readable.has(BLOB)) == (b"{}", True)
    store.blobs.path(BLOB).write_bytes(DATA)
    assert (await store.read(), store.readable.has(BLOB)) == (DATA, True)


async def test_a_manifest_is_not_given(store: Store) -> None:
    store.blobs.path(BLOB).write_bytes(DATA)
    store.manifests.add(BLOB)
    assert (await store.read(), store.readable.has(BLOB)) == (None, False)


async def test_a_layer_from_its_first_byte_to_its_place_in_the_store(store: Store) -> None:
    progress = DownloadProgress(len(DATA))
    with store.readable.pull() as pull:
        store.blobs.partial(BLOB).write_bytes(DATA[:4])
        progress.reach(4)
        pull.add_download(BLOB, progress)
        assert (await store.read(), store.readable.has(BLOB)) == (DATA[:4], False)

        store.blobs.partial(BLOB).write_bytes(DATA)
        progress.reach(len(DATA))
        pull.add_verified(BLOB)
        assert (await store.read(), store.readable.has(BLOB)) == (DATA, True)
        assert (store.readable.verified(), store.changes) == ({BLOB}, 1)

        store.blobs.add(BLOB, store.blobs.partial(BLOB))
        assert (await store.read(), store.readable.has(BLOB)) == (DATA, True)
    assert (await store.read(), store.readable.has(BLOB)) == (DATA, True)
    assert (store.readable.verified(), store.changes) == (frozenset(), 2)


async def test_a_reader_that_comes_too_early_gets_it_when_the_download_begins(store: Store) -> None:
    reading = asyncio.ensure_future(store.read())
    with store.readable.pull() as pull:
        await settle()
        pull.expect_config(digest(b"{}"), 2)  # of another one
        await settle()
        store.blobs.partial(BLOB).write_bytes(DATA)

        pull.add_download(BLOB, DownloadProgress(len(DATA), len(DATA)))

        assert await reading == DATA


async def test_a_config_is_read_before_any_file_has_it(store: Store) -> None:
    with store.readable.pull() as pull:
        pull.expect_config(BLOB, len(DATA))
        reading = asyncio.ensure_future(store.readable.open(BLOB))
        with await reading as found:
            waiting = asyncio.ensure_future(found.available(0, 60.0))
            await settle()
            pull.add_config(BLOB, DATA)
            assert await waiting == len(DATA)
            assert await found.read_at(0, 100) == DATA


async def test_a_reader_learns_at_once_that_a_pull_has_failed(store: Store) -> None:
    store.blobs.partial(BLOB).write_bytes(DATA[:4])
    with store.readable.pull() as pull:
        pull.add_download(BLOB, DownloadProgress(len(DATA), 4))
        found = await store.readable.open(BLOB)
        waiting = asyncio.ensure_future(found.available(4, 60.0))
        await settle()

    with found, pytest.raises(UnavailableError, match="interrupted"):
        await waiting
    assert await store.read() is None


async def test_a_wrong_download_is_read_no_further_once_it_is_begun_anew(store: Store) -> None:
    with store.readable.pull() as pull:
        store.blobs.partial(BLOB).write_bytes(b"wron")
        pull.add_download(BLOB, DownloadProgress(len(DATA), 4))
        with await store.readable.open(BLOB) as former:
            store.blobs.partial(BLOB).unlink()
            store.blobs.partial(BLOB).write_bytes(DATA)
            pull.add_download(BLOB, DownloadProgress(len(DATA), len(DATA)))

            with pytest.raises(UnavailableError, match="interrupted"):
                await former.available(4, 60.0)
        assert await store.read() == DATA
