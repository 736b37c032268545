"""``swarmctl access`` and ``SWARM_ACCESS`` against a manager's API port with real TLS."""

import asyncio
import base64
import json
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from cli.swarmctl.access.credential_file import decode, encode
from cli.swarmctl.main import main
from common.pki.authority import new_root
from tests.support.api_port import OpenPort, free_port, open_port
from tests.support.api_swarm import NOW


class Swarmctl:
    """``admin`` uses the unrestricted API."""

    def __init__(self, port: OpenPort, capture: pytest.CaptureFixture[str]) -> None:
        self.port, self._capture = port, capture
        self.file = port.directory / "out" / "ci.tar"
        self.file.parent.mkdir()

    async def __call__(self, *words: object) -> tuple[int, str, str]:
        def run() -> int:
            with pytest.raises(SystemExit) as ended:
                main([str(word) for word in words])
            return int(ended.value.code or 0)

        return await asyncio.to_thread(run), *self._capture.readouterr()

    async def admin(self, *words: object) -> tuple[int, str, str]:
        return await self("-H", f"tcp://127.0.0.1:{self.port.swarm.client.port}", *words)

    async def create(self, *flags: str) -> Path:
        flags = flags or ("--role", "admin")
        code, _, err = await self.admin("access", "create", "ci", *flags, "-o", self.file)
        assert (code, err) == (0, "")
        return self.file

    async def names(self, *flags: str) -> list[str]:
        _, out, _ = await self.admin("access", "ls", "--format", "{{.Name}}:{{.State}}", *flags)
        return out.split()


@pytest.fixture
async def swarmctl(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> AsyncIterator[Swarmctl]:
    async with open_port(tmp_path) as port:
        yield Swarmctl(port, capsys)


async def test_life_of_a_credential(swarmctl: Swarmctl, monkeypatch: pytest.MonkeyPatch) -> None:
    grants = ("--allow", "exec", "--allow-port", "8080", "--allow-base-image", "postgres")
    file = await swarmctl.create("--role", "deploy", "--stack", "shop", "--expires", "2d", *grants)
    assert (file.stat().st_mode & 0o777, list(file.parent.iterdir())) == (0o600, [file])
    assert file.read_bytes() == encode(decode(file.read_bytes()))
    assert (
        next(iter(swarmctl.port.swarm.store.state.credentials.values())).expires_at == NOW + 172800
    )

    monkeypatch.setenv("SWARM_ACCESS", base64.encodebytes(file.read_bytes()).decode())
    code, out, _ = await swarmctl("access", "whoami")
    assert code == 0
    assert "Role:      deploy\nStacks:    shop\n" in out
    assert " ".join(grants) in out
    code, _, err = await swarmctl("access", "ls")
    assert code == 1
    assert "credential ci is not allowed" in err
    assert "uses no credential" in (await swarmctl.admin("access", "whoami"))[1]

    _, text, _ = await swarmctl.admin("access", "renew", "ci", "-o", "-", "--base64")
    assert "credential ci was renewed" in (await swarmctl("access", "whoami"))[2]
    monkeypatch.setenv("SWARM_ACCESS", text)
    assert await swarmctl("access", "whoami", "-f", "{{.Name}}") == (0, "ci\n", "")
    assert json.loads((await swarmctl.admin("access", "inspect", "ci"))[1])[0]["State"] == "active"

    assert await swarmctl.admin("access", "revoke", "ci") == (0, "ci\n", "")
    assert "credential ci was revoked" in (await swarmctl("service", "ls"))[2]
    assert (await swarmctl.names(), await swarmctl.names("--all")) == ([], ["ci:revoked"])


async def test_nothing_is_issued_without_a_place_for_the_file(
    swarmctl: Swarmctl, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = await swarmctl.create()
    before = file.read_bytes()
    monkeypatch.setattr("cli.swarmctl.main.protect_terminal", lambda: None)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    for output in (file.parent / "missing" / "x.tar", file.parent, "-", ""):
        for words in (("create", "other", "--role", "view"), ("renew", "ci")):
            code, _, err = await swarmctl.admin("access", *words, "-o", output)
            assert code, output
            assert "cannot write" in err or "terminal" in err
    _, _, err = await swarmctl.admin("access", "create", "ci", "--role", "view", "-o", file)
    assert "already exists" in err
    assert (file.read_bytes(), list(file.parent.iterdir())) == (before, [file])
    assert await swarmctl.names("--all") == ["ci:active"]
    assert (await swarmctl("--access", file, "access", "whoami"))[0] == 0


async def test_a_credential_is_revoked_if_its_file_is_lost(
    swarmctl: Swarmctl, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_data: bytes) -> None:
        raise BrokenPipeError(32, "Broken pipe")

    with monkeypatch.context() as patch:
        patch.setattr("cli.swarmctl.access.file_output.encode", fail)
        code, _, err = await swarmctl.admin("access", "create", "ci", "--role", "view", "-o", "-")
    assert (code, "the new credential was revoked" in err) == (1, True)
    assert await swarmctl.names("--all") == ["ci:revoked"]


async def test_names_of_the_port_are_added_and_removed(swarmctl: Swarmctl) -> None:
    update = ("swarm", "update")
    assert (await swarmctl.admin(*update, "--api-name", "a.test", "--api-name", "b.test"))[0] == 0
    assert (await swarmctl.admin(*update, "--api-name", "c.test", "--api-name-rm", "A.test"))[
        0
    ] == 0
    assert "not a name" in (await swarmctl.admin(*update, "--api-name-rm", "a.test"))[2]
    _, out, _ = await swarmctl.admin("access", "port")
    assert "Names:     b.test, c.test\n" in out
    assert out.endswith(": listening\n")
    assert (await swarmctl.admin(*update, "--api-port", "0"))[0] == 0
    assert "closed" in (await swarmctl.admin("access", "port"))[1]


async def test_connection_errors_name_their_cause(swarmctl: Swarmctl) -> None:
    path = await swarmctl.create()
    good, closed = decode(path.read_bytes()), f"127.0.0.1:{free_port()}"
    other_name = good.addresses[0].replace("127.0.0.1", "localhost")
    cases = {
        "the API port is closed": good._replace(addresses=(closed,)),
        "--api-name": good._replace(addresses=(other_name,)),
        "another swarm, or was issued before": good._replace(ca=new_root(NOW).certificate),
        "needs a credential": good._replace(certificate=b"", key=b""),
        "ca.pem is not a valid certificate": good._replace(ca=b"\xff"),
        "cert.pem or key.pem is damaged": good._replace(key=good.key[:100]),
        "key.pem does not belong to cert.pem": good._replace(key=new_root(NOW).key),
    }
    for message, file in cases.items():
        path.write_bytes(encode(file))
        code, _, err = await swarmctl("--access", path, "service", "ls")
        assert code == 1
        assert message in err
    path.write_bytes(encode(good._replace(addresses=(closed, other_name, *good.addresses))))
    assert await swarmctl("--access", path, "service", "ls", "-q") == (0, "", "")
