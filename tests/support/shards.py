"""A pytest plugin for ``--shard``, which divides the test files among processes."""

import zlib
from pathlib import Path

import pytest

SHARDS = 2


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--shard",
        type=int,
        choices=range(SHARDS),
        help="run only this share of the test files in the given directories",
    )


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Unlike a worker of xdist, a shard compiles and imports only the files that it runs."""
    shard = config.getoption("shard")
    if shard is None or not collection_path.match("test_*.py"):
        return None
    name = bytes(collection_path.relative_to(config.rootpath))
    return zlib.crc32(name) % SHARDS != shard or None  # False would override --ignore
