"""A pytest plugin for ``--shard``, which divides the test files among processes."""

import zlib
from pathlib import Path

import pytest

SECOND_OF_TWO = (
    b"tests/manager/data/rewinds/",
    b"tests/models/",
    b"tests/simulation/twin/",
    b"tests/stories/",
    b"tests/worker/volumes/points/",
)
"""Evens out two shards, or a core is idle at the end. Adjust it if their summaries differ by minutes."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--shard",
        type=int,
        help="run only this share of the test files in the given directories, counted from 0",
    )
    parser.addoption("--shards", type=int, default=2, help="the number of shares")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Unlike a worker of xdist, a shard compiles and imports only the files that it runs."""
    shard = config.getoption("shard")
    if shard is None or not collection_path.match("test_*.py"):
        return None
    name = bytes(collection_path.relative_to(config.rootpath))
    shards = config.getoption("shards")
    share = 1 if shards == 2 and name.startswith(SECOND_OF_TWO) else zlib.crc32(name) % shards
    return share != shard or None  # False would override --ignore
