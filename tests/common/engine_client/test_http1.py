"""Responses byte by byte, as servers send them."""

import pytest

from common.engine_client.http1 import ProtocolError, Response, quoted, send


class Line:
    """A connection that gives these pieces, then its end; it keeps what is sent."""

    def __init__(self, *pieces: bytes) -> None:
        self.pieces, self.sent = list(pieces), b""

    def recv(self, size: int) -> bytes:
        if not self.pieces:
            return b""
        piece = self.pieces.pop(0)
        if piece[size:]:
            self.pieces.insert(0, piece[size:])
        return piece[:size]

    def sendall(self, data: bytes) -> None:
        self.sent += data


def body(response: Response) -> bytes:
    found = b""
    while data := response.read(3):
        found += data
    return found


OK = b"HTTP/1.1 200 OK\r\n"
BODIES = {
    "of a length": (OK + b"content-length: 4\r\n\r\nabcdef", b"abcd"),
    "of no length, until the connection is closed": (OK + b"\r\nabcdef", b"abcdef"),
    "empty": (OK + b"Content-Length: 0\r\n\r\n", b""),
    "in chunks, with extensions and trailers": (
        OK
        + b"Transfer-Encoding: chunked\r\n\r\n4;x=1\r\nabcd\r\nA\r\n0123456789\r\n0\r\nT: 1\r\n\r\n",
        b"abcd0123456789",
    ),
    "after 100 Continue": (
        b"HTTP/1.1 100 Continue\r\n\r\n" + OK + b"Content-Length: 1\r\n\r\nx",
        b"x",
    ),
    "none with 204": (b"HTTP/1.1 204 No Content\r\n\r\n", b""),
}


@pytest.mark.parametrize(("text", "expected"), BODIES.values(), ids=BODIES)
def test_the_body_is_whole_however_it_is_cut_into_pieces(text: bytes, expected: bytes) -> None:
    assert body(Response(Line(text), "GET")) == expected
    assert body(Response(Line(*(bytes([byte]) for byte in text)), "GET")) == expected


BROKEN = {
    "nothing": b"",
    "not HTTP": b"SSH-2.0-OpenSSH\r\n",
    "half of the headers": OK + b"Content-",
    "fewer bytes than said": OK + b"Content-Length: 4\r\n\r\nab",
    "a chunk that is cut off": OK + b"Transfer-Encoding: chunked\r\n\r\n4\r\nab",
    "chunks without an end": OK + b"Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\n",
    "a chunk without a size": OK + b"Transfer-Encoding: chunked\r\n\r\nxyz\r\nab\r\n",
    "a line without an end": b"H" * 10**6,
    "headers without an end": OK + b"A: b\r\n" * 10**6,
}


@pytest.mark.parametrize("text", BROKEN.values(), ids=BROKEN)
def test_a_response_that_is_none_or_ends_too_early_is_an_error(text: bytes) -> None:
    with pytest.raises(ProtocolError):
        body(Response(Line(text), "GET"))


def test_what_follows_the_headers_of_an_upgrade_is_kept_for_the_stream() -> None:
    response = Response(Line(b"HTTP/1.1 101 UPGRADED\r\nUpgrade: tcp\r\n\r\nhello"), "POST")
    assert (response.status, response.reason, response.rest()) == (101, "UPGRADED", b"hello")


REQUESTS = {
    "without a body": ("GET", None, b"GET /x HTTP/1.1\r\nHost: h\r\n\r\n"),
    "with none where one is usual": (
        "POST",
        None,
        b"POST /x HTTP/1.1\r\nHost: h\r\nContent-Length: 0\r\n\r\n",
    ),
    "with bytes": (
        "POST",
        b"ab",
        b"POST /x HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\nab",
    ),
    "in chunks, of which an empty one is not the end": (
        "PUT",
        [b"ab", b"", b"c"],
        b"PUT /x HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n1\r\nc\r\n0\r\n\r\n",
    ),
}


@pytest.mark.parametrize(("method", "data", "expected"), REQUESTS.values(), ids=REQUESTS)
def test_sends_requests(method: str, data: bytes | list[bytes] | None, expected: bytes) -> None:
    line = Line()
    send(line, method, "/x", {"Host": "h"}, data)
    assert line.sent == expected


def test_a_header_cannot_bring_another_one() -> None:
    with pytest.raises(ValueError, match="line breaks"):
        send(Line(), "GET", "/x", {"X-Swarmd-Node": "a\r\nX-Other: b"}, None)


def test_quotes_what_is_not_a_letter_or_a_digit() -> None:
    assert quoted("/a b/é?%\udcff", keep="/") == "/a%20b/%C3%A9%3F%25%FF"
