"""What an HTTP probe reads of a response."""

import socket

import pytest

from worker.router.http_probe import HEAD_BYTES_MAX, request_head, status_of

RESPONSES = {
    "an error": (b"HTTP/1.0 500 X\r\n\r\n", 500),
    "early hints": (b"HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 502\r\n\r\n", 502),
    "nothing": (b"", 0),
    "too long": (b"\n" * 2 * HEAD_BYTES_MAX + b"HTTP/1.1 200 OK\r\n", 0),
}


@pytest.mark.parametrize(("response", "expected"), RESPONSES.values(), ids=RESPONSES)
async def test_it_returns_the_final_status_or_a_reason(response, expected):
    client, server = socket.socketpair(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    with client, server:
        server.sendall(response)
        server.shutdown(socket.SHUT_WR)
        status, error = await status_of(client, request_head({"host": "a.test"}))
        assert server.recv(4096).startswith(b"GET / HTTP/1.1\r\nHost: a.test\r\n")
    assert (status, bool(error)) == (expected, not expected)
