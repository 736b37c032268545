"""``ssh://`` addresses: ssh runs ``system dial-stdio`` on the other host. A stand-in for ssh runs it on this one."""

import os
import sys
from pathlib import Path

import pytest

from common.engine_client import ssh
from common.engine_client.client import (
    CONNECT_TIMEOUT_SECONDS,
    ApiError,
    CannotConnectError,
    Client,
)
from common.engine_client.ssh import ssh_command
from tests.support.unix_api import Answer, UnixApi

SSH = """#!/bin/sh
while [ "$1" != -- ]; do shift; done
[ "$2" != nowhere ] || {{ echo 'ssh: connect to host nowhere port 22: Connection refused' >&2; exit 255; }}
shift 2
echo >>{programs}/logins
PATH={programs}:/usr/bin:/bin
exec sh -c "$*"
"""
SWARMCTL = """#!/bin/sh
exec {python} -m cli.swarmctl.main "$@"
"""
OLD = """#!/bin/sh
exit 2
"""

ADDRESSES = {
    "a host": ("ssh://host", ["--", "host"]),
    "a user and a port": ("ssh://me@host:2222", ["-l", "me", "-p", "2222", "--", "host"]),
    "an address of IPv6": ("ssh://[::1]", ["--", "::1"]),
}


@pytest.mark.parametrize(("address", "words"), ADDRESSES.values(), ids=ADDRESSES)
def test_the_address_becomes_words_for_ssh(address: str, words: list[str]) -> None:
    command = ssh_command(address)
    assert command[:-1] == [
        "ssh",
        "-o",
        "ConnectTimeout=30",
        "-T",
        "-o",
        "ServerAliveInterval=15",
        *words,
    ]
    assert "swarmctl system dial-stdio" in command[-1]


def test_the_path_is_the_socket_on_the_other_host() -> None:
    assert (
        "swarmctl -H unix:///run/x.sock system dial-stdio" in ssh_command("ssh://h/run/x.sock")[-1]
    )


WRONG = {
    "no host": ("ssh://", r"use ssh://\[user@\]host"),
    "a password": ("ssh://me:secret@host", "must not contain a password"),
    "a port that is none": ("ssh://host:x", "invalid host"),
    "a query": ("ssh://host/a?b", "must not have a query or fragment"),
}


@pytest.mark.parametrize(("address", "text"), WRONG.values(), ids=WRONG)
def test_a_wrong_address_is_refused(address: str, text: str) -> None:
    with pytest.raises(CannotConnectError, match=text):
        Client(address, {}).get("/x")


@pytest.fixture
def programs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The directory of programs on "the other host"; ``ssh`` is found there, too."""
    directory = tmp_path / "bin"
    directory.mkdir()
    _write(directory / "ssh", SSH.format(programs=directory))
    monkeypatch.setenv("PATH", f"{directory}:{os.environ['PATH']}")
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[3]))
    return directory


def _write(path: Path, text: str) -> None:
    path.write_text(text)
    path.chmod(0o755)


@pytest.mark.parametrize("name", ["swarmctl", "docker"])
def test_requests_and_answers_go_through(api: UnixApi, programs: Path, name: str) -> None:
    """By a docker CLI where swarmctl is of a release that has no such command."""
    _write(programs / "swarmctl", OLD)
    _write(programs / name, SWARMCTL.format(python=sys.executable))
    big = os.urandom(3 << 20)
    api.answer("GET /x", {"ok": 1})
    api.answer("GET /big", Answer(body=big))
    client = Client(f"ssh://host{api.host.removeprefix('unix://')}", {})
    assert client.get("/x") == {"ok": 1}
    assert b"".join(client.stream("/big")) == big


def test_a_stream_goes_both_ways_and_each_direction_ends_by_itself(
    api: UnixApi, programs: Path
) -> None:
    _write(programs / "swarmctl", SWARMCTL.format(python=sys.executable))
    sent = os.urandom(1 << 20)

    def echo(connection) -> None:
        received = b""
        while piece := connection.recv(65536):
            received += piece
        connection.sendall(received)

    api.answer("POST /attach", Answer(talk=echo))
    duplex = Client(f"ssh://host{api.host.removeprefix('unix://')}", {}).post_upgrade("/attach")
    os.set_blocking(duplex.fileno(), True)
    rest = sent
    while rest:
        rest = rest[duplex.send(rest) :]
    duplex.end_input()
    received = b""
    while piece := duplex.receive():
        received += piece
    duplex.close()
    assert received == sent


@pytest.fixture
def client(api: UnixApi, programs: Path) -> Client:
    _write(programs / "swarmctl", SWARMCTL.format(python=sys.executable))
    api.answer("GET /x", {"ok": 1})
    return Client(f"ssh://host{api.host.removeprefix('unix://')}", {})


def logins(programs: Path) -> int:
    return (programs / "logins").read_text().count("\n")


def test_requests_share_a_login(api, programs, client):
    api.answer("POST /refused", Answer(status=409, body={"message": "no"}))
    api.answer("GET /chunks", Answer(chunks=[b"a", b"b"]))
    with pytest.raises(ApiError, match="no"):
        client.post("/refused", {"a": 1})
    assert b"".join(client.stream("/chunks")) == b"ab"
    assert client.with_timeout(60).get("/x") == client.on_node("w1").get("/x") == {"ok": 1}
    assert logins(programs) == 1


def test_a_connection_that_is_unread_closing_or_old_is_not_reused(
    api, programs, client, monkeypatch
):
    api.answer("GET /last", Answer(body=2, headers={"Connection": "close"}))
    with client.download("/x"):
        pass
    assert (client.get("/last"), logins(programs)) == (2, 2)
    assert (client.get("/x"), logins(programs)) == ({"ok": 1}, 3)
    monkeypatch.setattr(ssh, "IDLE_SECONDS_MAX", 0)
    assert (client.get("/x"), logins(programs)) == ({"ok": 1}, 4)


def test_only_a_login_extends_the_timeout(client, monkeypatch):
    timeouts, keep = [], ssh.SshPool.keep

    def record(pool, process):
        timeouts.append(process.sock.gettimeout())
        keep(pool, process)

    monkeypatch.setattr(ssh.SshPool, "keep", record)
    for _ in range(2):
        client.with_timeout(60).get("/x")
    assert timeouts == [60 + CONNECT_TIMEOUT_SECONDS, 60]


def test_a_connection_that_has_ended_while_idle_is_replaced(programs):
    pool = ssh.SshPool("ssh://nowhere")
    first = pool.take()
    assert first.sock.recv(1) == b""
    pool.keep(first)
    with pool.take().sock as second:
        assert second is not first.sock


def test_says_what_ssh_says(programs: Path) -> None:
    with pytest.raises(CannotConnectError, match="connect to host nowhere port 22: Connection ref"):
        Client("ssh://nowhere", {}).get("/x")


def test_says_that_the_other_host_has_no_swarmd(programs: Path) -> None:
    _write(programs / "swarmctl", SWARMCTL.format(python=sys.executable))
    with pytest.raises(CannotConnectError, match="Cannot connect to swarmd at unix:///nowhere/x"):
        Client("ssh://host/nowhere/x", {}).get("/x")
