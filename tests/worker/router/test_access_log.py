"""The lines of the access log, and the bounds of its files."""

import json

import pytest

from worker.router import access_log
from worker.router.access_log import LogFiles
from worker.router.log_format import line_of


def datagram(host=b"shop.test", path=b"/", agent=b""):
    texts = (one.hex() or "-" for one in (b"GET", host, path, agent))
    return f"192.0.2.1 - https 200 12 3 {' '.join(texts)}\n".encode()


def test_a_clients_bytes_stay_escaped_text_on_one_line():
    line = line_of(datagram(agent=b'"}\n{\x1b[2J\xff\xc2\x9b'), 0.25)
    assert line.removesuffix(b"\n").decode("ascii").isprintable()
    assert json.loads(line) == {
        "time": "1970-01-01T00:00:00.250Z",
        "client": "192.0.2.1",
        "scheme": "https",
        "method": "GET",
        "host": "shop.test",
        "path": "/",
        "user_agent": '"}\n{\x1b[2J\\xff\x9b',
        "status": 200,
        "bytes": 12,
        "duration_ms": 3,
    }


@pytest.mark.parametrize(
    "path", [b"/a/b?secret", b"/a/b#secret", b"/a;id=secret/b;secret?\nsecret"]
)
def test_credentials_are_left_out(path):
    entry = json.loads(line_of(datagram(b"ann:secret@shop.test", path), 0))
    assert (entry["host"], entry["path"]) == ("shop.test", "/a/b")


@pytest.mark.parametrize(
    "text", [b"", b"\xff", b"192.0.2.1:4 [date] public/2: SSL handshake failure"]
)
def test_other_messages_are_no_lines(text):
    assert line_of(text, 0) == b""


def test_files_are_rotated_and_bounded(tmp_path, monkeypatch):
    monkeypatch.setattr(access_log, "FILE_BYTES_MAX", 6)
    monkeypatch.setattr(access_log, "FREE_BYTES_MIN", 0)
    for number in range(10, 30):
        LogFiles(tmp_path).append(b"%d\n" % number)
    assert [path.read_text() for path in sorted(tmp_path.iterdir())] == [
        f"{number}\n{number + 1}\n" for number in (28, 26, 24, 22, 20)
    ]


def test_nothing_is_written_to_a_disk_that_is_nearly_full(tmp_path, monkeypatch):
    monkeypatch.setattr(access_log, "FREE_BYTES_MIN", 2**70)
    with pytest.raises(OSError, match="are free"):
        LogFiles(tmp_path).append(b"{}\n")
    assert not list(tmp_path.iterdir())
