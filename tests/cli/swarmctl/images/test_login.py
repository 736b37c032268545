"""login and logout: what swarmd is asked, what the user is told, what config.json holds afterwards."""

import io
import json
import os
import pty
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.cli.swarmctl.conftest import Run
from tests.support.unix_api import Answer, UnixApi

HUB = "https://index.docker.io/v1/"
DENIED = Answer(status=401, body={"message": "unauthorized: incorrect username or password"})
ANNA = {"auth": "YW5uYTpwdw=="}


@pytest.fixture(autouse=True)
def registry(api: UnixApi) -> None:
    api.answer("POST /auth", {"Status": "Login Succeeded", "IdentityToken": ""})


@pytest.fixture
def stdin(monkeypatch: pytest.MonkeyPatch) -> Callable[[bytes], None]:
    """Says what is piped in."""

    def pipe(content: bytes) -> None:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(content)))

    return pipe


def kept(path: Path) -> object:
    return json.loads(path.read_text())["auths"] if path.exists() else None


def test_logs_in_and_warns_of_the_plain_text(
    api: UnixApi, run: Run, stdin: Callable[[bytes], None], docker_config: Path
) -> None:
    stdin(b"pw\r\n")
    code, out, err = run("login", "-u", "anna", "--password-stdin", "https://reg:5000/v2/")
    assert (code, out) == (0, "Login Succeeded\n")
    assert f"WARNING! Your credentials are stored unencrypted in '{docker_config}'." in err
    assert api.sent("POST /auth").json == {
        "username": "anna", "password": "pw", "serveraddress": "reg:5000",
    }  # fmt: skip
    assert kept(docker_config) == {"reg:5000": ANNA}


def test_without_a_name_it_is_the_hub(api: UnixApi, run: Run, docker_config: Path) -> None:
    code, _, err = run("login", "-u", "anna", "-p", "pw")
    assert code == 0
    assert "WARNING! Using --password via the CLI is insecure. Use --password-stdin." in err
    assert api.sent("POST /auth").json["serveraddress"] == HUB
    assert kept(docker_config) == {HUB: ANNA}
    assert run("logout") == (0, f"Removing login credentials for {HUB}\n", "")
    assert kept(docker_config) == {}


def test_an_identity_token_takes_the_place_of_the_password(
    api: UnixApi, run: Run, docker_config: Path
) -> None:
    api.answer("POST /auth", {"Status": "Login Succeeded", "IdentityToken": "t"})
    run("login", "-u", "anna", "-p", "pw", "reg:5000")
    assert kept(docker_config) == {"reg:5000": {"auth": "YW5uYTo=", "identitytoken": "t"}}
    assert run("login", "reg:5000")[0] == 0
    assert api.sent("POST /auth").json == {
        "username": "anna", "identitytoken": "t", "serveraddress": "reg:5000",
    }  # fmt: skip


def test_what_is_known_is_tried_first(api: UnixApi, run: Run, docker_config: Path) -> None:
    run("login", "-u", "anna", "-p", "pw", "reg:5000")
    code, out, err = run("login", "reg:5000")
    assert (code, err) == (0, "")
    assert out.splitlines()[0] == "Authenticating with existing credentials... [Username: anna]"
    api.answer("POST /auth", DENIED)
    code, _, err = run("login", "reg:5000")
    assert (code, err.splitlines()) == (
        1,
        [
            "Stored credentials invalid or expired",
            "Error: Cannot perform an interactive login from a non TTY device",
        ],
    )
    assert kept(docker_config) == {"reg:5000": ANNA}


def test_what_the_registry_refuses_is_not_kept(api: UnixApi, run: Run, docker_config: Path) -> None:
    api.answer("POST /auth", DENIED)
    code, out, err = run("login", "-u", "anna", "-p", "hunter2", "reg:5000")
    assert (code, out, kept(docker_config)) == (1, "", None)
    assert err.endswith("daemon: unauthorized: incorrect username or password\n")
    assert "hunter2" not in err


WRONG = {
    "nobody to ask": (["login", "reg:5000"], b"", "Cannot perform an interactive login from a non TTY device"),
    "a password of nobody": (["login", "--password-stdin"], b"x", "requires --username to be set"),
    "two passwords": (["login", "-p", "x", "--password-stdin"], b"x", "cannot specify both"),
    "a password of no text": (["login", "-u", "a", "--password-stdin"], b"\xff", "is not valid UTF-8"),
    "an endless password": (["login", "-u", "a", "--password-stdin"], b"x" * 70_000, "longer than"),
    "no registry": (["login", "-u", "a", "-p", "b", "https://"], b"", "invalid registry 'https://'"),
    "to leave no registry": (["logout", "a b"], b"", "invalid registry 'a b'"),
}  # fmt: skip


@pytest.mark.parametrize(("words", "piped", "says"), WRONG.values(), ids=WRONG)
def test_what_is_wrong_is_never_sent(api: UnixApi, run: Run, stdin, words, piped, says) -> None:
    stdin(piped)
    code, _, err = run(*words)
    assert (code, says in err, api.requests) == (1, True, [])


def test_a_damaged_file_is_named_and_stays(run: Run, docker_config: Path) -> None:
    docker_config.parent.mkdir()
    docker_config.write_text("{")
    for words in (["login", "-u", "a", "-p", "b", "reg:5000"], ["login"], ["logout"]):
        code, _, err = run(*words)
        assert (code, f"cannot use the configuration file {docker_config}" in err) == (1, True)
    assert docker_config.read_text() == "{"


def test_a_password_that_is_typed_is_not_shown(api: UnixApi, docker_config: Path) -> None:
    ours, its = pty.openpty()
    with subprocess.Popen(
        [sys.executable, "-m", "cli.swarmctl.main", "-H", api.host, "login", "reg:5000"],
        stdin=its,
        stdout=its,
        stderr=its,
        start_new_session=True,  # so that it does not ask the terminal of this test
    ) as process:
        os.close(its)
        shown = b""
        for prompt, typed in (
            (b"Username: ", b"anna\n"),
            (b"Password: ", b"pw\n"),
            (b"Succeeded", b""),
        ):
            while prompt not in shown:
                shown += os.read(ours, 4096)
            os.write(ours, typed)
        assert process.wait() == 0
    os.close(ours)
    assert b"pw" not in shown
    assert kept(docker_config) == {"reg:5000": ANNA}
