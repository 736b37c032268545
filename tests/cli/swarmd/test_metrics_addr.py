"""The option ``metrics-addr`` and its listener."""

import socket

import pytest

from cli.swarmd.metrics_listener import metrics_listener
from cli.swarmd.options import load
from common.errors import InvalidInputError, SystemFailureError


def address(tmp_path, value):
    return load({"metrics_addr": value}, tmp_path / "none", required=False).metrics_addr


@pytest.mark.parametrize(
    ("given", "expected"), [(None, ""), ("[::1]:9323", "[::1]:9323"), (":9323", "0.0.0.0:9323")]
)
def test_addresses_are_read_as_by_dockerd(tmp_path, given, expected):
    assert address(tmp_path, given) == expected


@pytest.mark.parametrize("given", ["9323", 80, "host", "h:0", "h:65536", "http://h:9323"])
def test_an_invalid_address_is_refused(tmp_path, given):
    with pytest.raises(InvalidInputError, match="metrics-addr"):
        address(tmp_path, given)


async def test_an_address_in_use_is_an_error():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        listener = metrics_listener(f"127.0.0.1:{taken.getsockname()[1]}", None)
        with pytest.raises(SystemFailureError, match="cannot listen on metrics-addr"):
            await listener.__aenter__()
