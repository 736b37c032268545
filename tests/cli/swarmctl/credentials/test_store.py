"""Docker's config.json and its helpers, as the docker CLI leaves them and finds them again."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from cli.swarmctl.credentials.config_file import CONFIG_BYTES_MAX, ConfigFile, config_path
from cli.swarmctl.credentials.helper import CredentialHelper
from cli.swarmctl.credentials.store import HUB_SERVER, CredentialStore, server_of
from common.errors import InvalidInputError, SystemFailureError
from common.images.registry_auth import ANONYMOUS, Credentials

A_B = "YTpi"  # a:b
HOST = "reg.example:5000"
ANNA = Credentials(username="anna", password="pw", server_address=HOST)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "docker" / "config.json"


@pytest.fixture
def store(path: Path) -> CredentialStore:
    return CredentialStore(ConfigFile(path))


@pytest.fixture
def write(path: Path) -> Callable[[Any], None]:
    def put(content: Any) -> None:
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(content if isinstance(content, bytes) else json.dumps(content).encode())

    return put


SERVERS = {
    "reg.example": "reg.example",
    "https://reg.example/v2/": "reg.example",
    "http://Reg.Example:5000": "reg.example:5000",
    "localhost:5000/team": "localhost:5000",
    "[::1]:5000": "[::1]:5000",
    "docker.io": HUB_SERVER,
    "index.docker.io": HUB_SERVER,
    HUB_SERVER: HUB_SERVER,
}


@pytest.mark.parametrize(("address", "server"), SERVERS.items(), ids=SERVERS)
def test_registries_have_one_name(address: str, server: str) -> None:
    assert server_of(address) == server


@pytest.mark.parametrize(
    "address", ["", "https://", "/x", "a b", "https://user:secret@reg.example"]
)
def test_what_is_no_registry_is_refused(address: str) -> None:
    with pytest.raises(InvalidInputError, match="invalid registry") as raised:
        server_of(address)
    assert "secret" not in str(raised.value)


def test_the_file_is_where_docker_has_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    assert config_path({}) == tmp_path / ".docker" / "config.json"
    assert config_path({"DOCKER_CONFIG": "/x"}) == Path("/x/config.json")


# ------------------------------------------------------------------------------------------- read

FOUND: dict[str, tuple[Any, str, tuple[str, str, str]]] = {
    "by the very name": ({"auths": {HOST: {"auth": A_B}}}, HOST, ("a", "b", "")),
    "with a scheme and a path": ({"auths": {f"https://{HOST}/v1/": {"auth": A_B}}}, HOST, ("a", "b", "")),
    "the very name first": (
        {"auths": {f"http://{HOST}": {"auth": "eDp5"}, HOST: {"auth": A_B}}}, HOST, ("a", "b", ""),
    ),
    "the hub's, under its old name": ({"auths": {HUB_SERVER: {"auth": A_B}}}, HUB_SERVER, ("a", "b", "")),
    "the hub's, under its new one": ({"auths": {"docker.io": {"auth": A_B}}}, HUB_SERVER, ("a", "b", "")),
    "a password with colons": ({"auths": {HOST: {"auth": "YTpiOmM="}}}, HOST, ("a", "b:c", "")),
    "an identity token": (
        {"auths": {HOST: {"auth": "YTo=", "identitytoken": "t"}}}, HOST, ("a", "", "t"),
    ),
    "user and password in words": ({"auths": {HOST: {"username": "a", "password": "b"}}}, HOST, ("a", "b", "")),
    "an empty entry": ({"auths": {HOST: {}}}, HOST, ("", "", "")),
    "another registry's": ({"auths": {"other": {"auth": A_B}}}, HOST, ("", "", "")),
    "another port's": ({"auths": {"reg.example": {"auth": A_B}}}, HOST, ("", "", "")),
    "no section": ({"HttpHeaders": {}}, HOST, ("", "", "")),
    "an empty section": ({"auths": None}, HOST, ("", "", "")),
    "an empty file": (b"", HOST, ("", "", "")),
    "a byte order mark and CRLF": (
        b'\xef\xbb\xbf{\r\n"auths": {"reg.example:5000": {"auth": "YTpi"}}\r\n}', HOST, ("a", "b", ""),
    ),
}  # fmt: skip


@pytest.mark.parametrize(("content", "server", "expected"), FOUND.values(), ids=FOUND)
def test_reads_credentials(store, write, content, server, expected) -> None:
    write(content)
    found = store.get(server)
    assert (found.username, found.password, found.identity_token) == expected


def test_without_a_file_there_are_none(store: CredentialStore) -> None:
    assert store.get(HOST) == ANONYMOUS


DAMAGED = {
    "no JSON": (b'{"auths": {"x": secret', "Expecting value at line 1"),
    "no object": (b"[1]", "it is not a JSON object"),
    "no text": (b"\xff\xfe{\x00}\x00", "it is not UTF-8"),
    "nested for ever": (b'{"a":' * 100_000, "nested too deeply"),
    "too much": (b" " * (CONFIG_BYTES_MAX + 1), "it is larger than"),
    "a section of another kind": (b'{"auths": [1]}', "auths is not a JSON object"),
    "helpers of another kind": (b'{"credHelpers": "x"}', "credHelpers is not a JSON object"),
    "credentials that are none": (b'{"auths": {"reg.example:5000": {"auth": "%"}}}', "are invalid"),
    "credentials of another kind": (b'{"auths": {"reg.example:5000": 7}}', "are invalid"),
}


@pytest.mark.parametrize(("content", "says"), DAMAGED.values(), ids=DAMAGED)
def test_a_damaged_file_is_named_and_stays_as_it_is(store, write, path, content, says) -> None:
    write(content)
    with pytest.raises(InvalidInputError, match=says) as raised:
        store.get(HOST)
    assert str(path) in str(raised.value)
    assert "secret" not in str(raised.value)
    if "credentials" not in str(raised.value):  # else logging in again repairs it
        with pytest.raises(InvalidInputError):
            store.put(ANNA)
    assert path.read_bytes() == content


# ------------------------------------------------------------------------------------------ write


def test_keeps_credentials_as_docker_does(store: CredentialStore, path: Path) -> None:
    assert store.put(ANNA) is True
    assert (
        path.read_text()
        == '{\n\t"auths": {\n\t\t"reg.example:5000": {\n\t\t\t"auth": "YW5uYTpwdw=="\n\t\t}\n\t}\n}'
    )
    assert (path.stat().st_mode & 0o777, path.parent.stat().st_mode & 0o777) == (0o600, 0o700)
    assert store.get(HOST) == ANNA
    assert store.put(ANNA) is False  # nothing new


def test_keeps_an_identity_token(store: CredentialStore) -> None:
    given = Credentials(username="a", identity_token="t", server_address=HOST)
    store.put(given)
    assert store.get(HOST) == given


def test_all_else_stays_byte_for_byte(store, write, path) -> None:
    before = (
        b'\xef\xbb\xbf{\r\n  "HttpHeaders" : {"b":1.0, "a": "\\u00e9"},\r\n'
        b'  "auths": {\r\n    "other": {"auth":"x"}\r\n  },\r\n  "psFormat": "z"\r\n}\r\n'
    )
    write(before)
    path.chmod(0o644)
    store.put(ANNA)
    entry = b',\r\n    "reg.example:5000": {\r\n      "auth": "YW5uYTpwdw=="\r\n    }'
    assert path.read_bytes() == before.replace(b'{"auth":"x"}', b'{"auth":"x"}' + entry)
    assert path.stat().st_mode & 0o777 == 0o600
    store.erase(HOST)
    assert path.read_bytes() == before


def test_other_spellings_give_way(store, write, path) -> None:
    write({"auths": {f"https://{HOST}/v1/": {"auth": A_B}, "other": {}}})
    store.put(ANNA)
    assert list(json.loads(path.read_text())["auths"]) == ["other", HOST]
    write({"auths": {f"https://{HOST}/v1/": {"auth": A_B}, HOST: {"auth": A_B}, "other": {}}})
    store.erase(HOST)
    assert json.loads(path.read_text()) == {"auths": {"other": {}}}


def test_a_symbolic_link_stays_one(store, path, tmp_path) -> None:
    path.parent.mkdir()
    target = tmp_path / "dotfiles" / "docker.json"
    path.symlink_to(Path("..") / "dotfiles" / "docker.json")
    store.put(ANNA)
    assert path.is_symlink()
    assert (store.get(HOST), target.stat().st_mode & 0o777) == (ANNA, 0o600)
    assert [entry.name for entry in path.parent.iterdir()] == ["config.json"]


# ---------------------------------------------------------------------------------------- helpers


@pytest.fixture
def helper(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[str], Path]:
    """Installs ``docker-credential-mine``, a shell script; gives where it may note what it was asked."""
    directory = tmp_path / "bin"
    directory.mkdir()
    monkeypatch.setenv("PATH", f"{directory}:/usr/bin:/bin")
    monkeypatch.setenv("NOTES", str(tmp_path / "notes"))

    def install(script: str) -> Path:
        program = directory / "docker-credential-mine"
        program.write_text(f'#!/bin/sh\n{{ echo "$@"; cat; echo; }} >> "$NOTES"\n{script}\n')
        program.chmod(0o755)
        return tmp_path / "notes"

    return install


ASKED = {
    "the one for all": {"credsStore": "mine", "auths": {HOST: {"auth": A_B}}},
    "the registry's own": {"credsStore": "other", "credHelpers": {HOST: "mine"}},
    "the registry's own, with a scheme": {"credHelpers": {f"https://{HOST}": "mine"}},
}


@pytest.mark.parametrize("config", ASKED.values(), ids=ASKED)
def test_asks_the_helper(store, write, helper, config) -> None:
    notes = helper("""echo '{"ServerURL":"x","Username":"anna","Secret":"pw"}'""")
    write(config)
    assert store.get(HOST) == ANNA
    assert notes.read_text() == f"get\n{HOST}\n"


def test_the_user_of_a_token_means_a_token(store, write, helper) -> None:
    helper("""echo '{"Username":"<token>","Secret":"t"}'""")
    write({"credsStore": "mine"})
    assert store.get(HOST) == Credentials(identity_token="t", server_address=HOST)


def test_a_helper_keeps_and_forgets(store, write, path, helper) -> None:
    notes = helper("")
    write({"credsStore": "mine", "auths": {HOST: {"auth": A_B}}})
    assert store.put(ANNA) is False  # not where all can read it
    assert json.loads(path.read_text())["auths"] == {HOST: {}}
    store.put(Credentials(username="a", identity_token="t", server_address=HOST))
    store.erase(HOST)
    assert json.loads(path.read_text())["auths"] == {}
    actions = notes.read_text().splitlines()
    assert (actions[0], actions[2], actions[4:]) == ("store", "store", ["erase", HOST])
    assert json.loads(actions[1]) == {"ServerURL": HOST, "Username": "anna", "Secret": "pw"}
    assert json.loads(actions[3]) == {"ServerURL": HOST, "Username": "<token>", "Secret": "t"}


def test_a_helper_may_know_nothing(store, write, helper) -> None:
    helper("echo credentials not found in native keychain; exit 1")
    write({"credsStore": "mine"})
    assert store.get(HOST) == ANONYMOUS
    store.erase(HOST)


FAILURES = {
    "it fails": ("echo the keychain is locked; exit 1", "get failed: the keychain is locked"),
    "it fails without a word": ("exit 3", "get failed: exit code 3"),
    "its answer is none": ("echo hello", "unexpected output"),
    "its answer lacks the secret": ("echo '{}'", "unexpected output"),
    "it hangs": ("sleep 2", "timed out after 0.2 seconds"),
}


@pytest.mark.parametrize(("script", "says"), FAILURES.values(), ids=FAILURES)
def test_a_helper_that_fails_says_so(path, write, helper, script, says) -> None:
    helper(script)
    write({"credsStore": "mine"})
    seconds = 0.2 if "timed out" in says else 30.0
    store = CredentialStore(
        ConfigFile(path), lambda name: CredentialHelper(name, seconds_max=seconds)
    )
    with pytest.raises(SystemFailureError, match=f"docker-credential-mine.*{says}"):
        store.get(HOST)


def test_a_helper_that_is_not_there_is_named(store, write) -> None:
    write({"credsStore": "nowhere"})
    with pytest.raises(SystemFailureError, match="docker-credential-nowhere is not installed"):
        store.get(HOST)
    write({"credsStore": "../x"})
    with pytest.raises(InvalidInputError, match="invalid credential helper name"):
        store.get(HOST)


def test_no_message_repeats_a_password(store, write, helper) -> None:
    notes = helper('tail -n 2 "$NOTES"; exit 1')
    write({"credsStore": "mine"})
    with pytest.raises(SystemFailureError, match="store failed") as raised:
        store.put(Credentials(username="a", password='hunt"er2', server_address=HOST))
    assert "er2" in notes.read_text()
    assert "er2" not in str(raised.value)
