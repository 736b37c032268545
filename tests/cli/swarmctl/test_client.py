import io
from pathlib import Path

import pytest

from cli.swarmctl.client import (
    ApiError,
    CannotConnectError,
    Client,
    LostConnectionError,
    chosen_host,
)
from common.error_codes import CODE_HEADER, ErrorCode
from tests.support.unix_api import Answer, UnixApi

MEGABYTE = 1024 * 1024


@pytest.fixture
def client(api: UnixApi) -> Client:
    return Client(api.host, {})


HOSTS = {
    "the flag first": (
        "unix:///f",
        {"SWARM_HOST": "unix:///s", "DOCKER_HOST": "unix:///d"},
        "unix:///f",
    ),
    "then SWARM_HOST": (None, {"SWARM_HOST": "unix:///s", "DOCKER_HOST": "unix:///d"}, "unix:///s"),
    "then DOCKER_HOST": (None, {"SWARM_HOST": "", "DOCKER_HOST": "unix:///d"}, "unix:///d"),
    "then the default": (None, {}, "unix:///run/swarmd/swarmd.sock"),
}


@pytest.mark.parametrize(("flag", "environment", "expected"), HOSTS.values(), ids=HOSTS)
def test_chooses_the_host(flag: str | None, environment: dict[str, str], expected: str) -> None:
    assert chosen_host(flag, environment) == expected


def test_sends_and_reads_json(api: UnixApi, client: Client) -> None:
    api.answer("POST /services/create", Answer(status=201, body={"ID": "é"}))
    assert client.post("/services/create", {"Name": "web"}, a="b c") == {"ID": "é"}
    sent = api.sent("POST /services/create")
    assert (sent.json, sent.query) == ({"Name": "web"}, {"a": "b c"})


def test_an_empty_answer_is_nothing(api: UnixApi, client: Client) -> None:
    api.answer("DELETE /services/web", Answer(status=200))
    assert client.delete("/services/web") is None


def test_names_are_quoted(api: UnixApi, client: Client) -> None:
    api.answer("GET /services/a?b", {"ok": 1})
    assert client.get("/services/a?b") == {"ok": 1}


REFUSALS = {
    "Docker's body": (Answer(status=409, body={"message": "name taken"}), 409, "name taken"),
    "plain text": (Answer(status=500, body=b"boom\n"), 500, "boom"),
    "JSON of another kind": (Answer(status=500, body=[1]), 500, "[1]"),
    "no text": (Answer(status=503), 503, "503 Service Unavailable"),
}


@pytest.mark.parametrize(("answer", "status", "text"), REFUSALS.values(), ids=REFUSALS)
def test_a_refusal_is_an_error_with_its_text(
    api: UnixApi, client: Client, answer: Answer, status: int, text: str
) -> None:
    api.answer("GET /x", answer)
    with pytest.raises(ApiError) as raised:
        client.get("/x")
    assert (raised.value.status, str(raised.value)) == (status, text)


CODES = {
    "the daemon's code": ({CODE_HEADER: "no-leader"}, "any words", ErrorCode.NO_LEADER),
    "a code overrides the message": ({CODE_HEADER: "other"}, "page not found", ErrorCode.OTHER),
    "a code of a later release": ({CODE_HEADER: "new"}, "page not found", ErrorCode.OTHER),
    "no code, a known message": ({}, "page not found", ErrorCode.UNKNOWN_ENDPOINT),
    "no code, another message": ({}, "service page not found", ErrorCode.OTHER),
}


@pytest.mark.parametrize(("headers", "message", "code"), CODES.values(), ids=CODES)
def test_an_error_has_a_code(
    api: UnixApi, client: Client, headers: dict[str, str], message: str, code: ErrorCode
) -> None:
    api.answer("POST /x", Answer(status=404, body={"message": message}, headers=headers))
    for send in (client.post, client.post_upgrade):
        with pytest.raises(ApiError) as raised:
            send("/x")
        assert raised.value.code is code


LOST = {
    "closed without a word": (Answer(raw=b""), "closed the connection"),
    "not HTTP": (Answer(raw=b"SSH-2.0-OpenSSH\r\n"), "closed the connection"),
    "fewer bytes than said": (Answer(body=b"[1,", length=100), "before the end of its response"),
    "chunks without an end": (Answer(chunks=[b"[1,"], cut=True), "before the end of its response"),
    "not JSON": (Answer(body=b"<html>"), r"is this a swarmd socket\? b'<html>'"),
}


@pytest.mark.parametrize(("answer", "text"), LOST.values(), ids=LOST)
def test_a_broken_answer_says_so(api: UnixApi, client: Client, answer: Answer, text: str) -> None:
    api.answer("GET /x", answer)
    with pytest.raises(LostConnectionError, match=text):
        client.get("/x")


def test_streams_come_in_pieces(api: UnixApi, client: Client) -> None:
    api.answer("GET /events", Answer(chunks=[b"one\n", b"two\n"]))
    assert b"".join(client.stream("/events")) == b"one\ntwo\n"


def test_a_stream_that_breaks_gives_what_came_before(api: UnixApi, client: Client) -> None:
    api.answer("GET /events", Answer(chunks=[b"one\n"], cut=True))
    stream = client.stream("/events")
    assert next(stream) == b"one\n"
    with pytest.raises(LostConnectionError):
        next(stream)


def test_uploads_whole_files(api: UnixApi, client: Client) -> None:
    api.answer("POST /images/load", Answer(body={"stream": "ok"}))
    body = b"x" * (3 * MEGABYTE + 1)
    assert b"ok" in b"".join(client.upload("/images/load", io.BytesIO(body), quiet="1"))
    assert api.sent("POST /images/load").body == body


def test_an_upload_refused_midway_says_why(api: UnixApi, client: Client) -> None:
    api.answer("POST /images/load", Answer(status=400, body={"message": "no tar"}, unread=True))
    with pytest.raises(ApiError, match="no tar"):
        list(client.upload("/images/load", io.BytesIO(b"x" * 20 * MEGABYTE)))


def test_an_upload_that_breaks_off_says_so(api: UnixApi, client: Client) -> None:
    api.answer("POST /images/load", Answer(raw=b"", unread=True))
    with pytest.raises(LostConnectionError, match="closed the connection"):
        list(client.upload("/images/load", io.BytesIO(b"x" * 20 * MEGABYTE)))


NOWHERE = {
    "no socket": ("unix:///nowhere/at.all", "No such file or directory. Is swarmd running?"),
    "no path": ("unix://", "invalid host"),
    "another scheme": ("http://host", "invalid host 'http://host': use unix:///path"),
    "no scheme": ("/run/x.sock", "invalid host"),
    "a port that is none": ("tcp://127.0.0.1:x", "invalid port 'x'"),
    "nobody there": ("tcp://127.0.0.1:1", "Connection refused. Is swarmd running?"),
}


@pytest.mark.parametrize(("host", "text"), NOWHERE.values(), ids=NOWHERE)
def test_says_where_it_cannot_connect(host: str, text: str) -> None:
    with pytest.raises(CannotConnectError, match=text):
        Client(host, {}).get("/x")


def test_certificates_that_are_not_there_are_named(tmp_path: Path) -> None:
    client = Client("tcp://127.0.0.1:1", {"DOCKER_CERT_PATH": str(tmp_path)})
    with pytest.raises(CannotConnectError, match="certificates"):
        client.get("/x")


def test_headers_go_along_with_each_request(api: UnixApi, client: Client) -> None:
    api.answer("GET /x", {})
    api.answer("POST /images/create", Answer(chunks=[b'{"a":1}\n{"b"', b":2}\n"]))
    sending = client.on_node("w1").with_headers(**{"X-Registry-Auth": "secret"})
    sending.get("/x")
    assert list(sending.progress("/images/create", tag="1")) == [{"a": 1}, {"b": 2}]
    for request in api.requests:
        assert (request.headers["X-Swarmd-Node"], request.headers["X-Registry-Auth"]) == (
            "w1",
            "secret",
        )
    client.get("/x")
    assert "X-Registry-Auth" not in api.requests[-1].headers


@pytest.mark.parametrize("line", [b"[1]\n", b"<html>\n", b'{"a":'])
def test_progress_that_is_none_says_so(api: UnixApi, client: Client, line: bytes) -> None:
    api.answer("POST /images/create", Answer(chunks=[line]))
    with pytest.raises(LostConnectionError, match="is incomplete"):
        list(client.progress("/images/create"))
