"""Bulk streams send with BBR."""

import asyncio
import errno
import socket
from types import SimpleNamespace

import pytest

from common.protocol import byte_stream, stream
from common.protocol.tls_channel import AGENT_END

OPTION = socket.IPPROTO_TCP, socket.TCP_CONGESTION


@pytest.mark.parametrize(("bounds", "name"), [(byte_stream.BOUNDS, b"bbr"), (AGENT_END, b"reno")])
async def test_only_bulk_streams_switch_to_bbr(bounds, name):
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as client,
    ):
        try:
            client.setsockopt(*OPTION, b"bbr")
        except (FileNotFoundError, PermissionError):
            pytest.skip("BBR is not available")
        client.setsockopt(*OPTION, b"reno")
        _, framed = await asyncio.get_running_loop().create_connection(
            lambda: stream.FramedStream(bounds), sock=client
        )
        found = client.getsockopt(*OPTION, 16).rstrip(b"\0")
        framed.abort("done")
        await framed.until_ended()
    assert found == name


@pytest.mark.parametrize(("code", "count"), [(errno.ENOENT, 1), (errno.EPERM, 2), (errno.EBADF, 2)])
def test_a_refusal_is_no_error_and_a_missing_module_is_tried_once(monkeypatch, code, count):
    def refuse(*option):
        attempts.append(option)
        raise OSError(code, "refused")

    attempts = []
    monkeypatch.setattr(stream, "_missing_algorithms", set())
    for _ in range(2):
        stream.prefer_bbr(SimpleNamespace(setsockopt=refuse))
    assert attempts == [(*OPTION, b"bbr")] * count
