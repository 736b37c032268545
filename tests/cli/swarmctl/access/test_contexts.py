"""Which daemon the global flags, the variables and Docker's contexts select."""

import hashlib
import io
import json
import tarfile
from contextvars import copy_context
from pathlib import Path

import pytest

from cli.swarmctl import root
from cli.swarmctl.access.credential_file import encode
from cli.swarmctl.client import DEFAULT_HOST, current_client
from cli.swarmctl.main import main


@pytest.fixture(autouse=True)
def store(docker_config: Path, credential, monkeypatch, tmp_path: Path) -> None:
    for name in ("SWARM_ACCESS", "SWARM_HOST", "DOCKER_HOST", "DOCKER_CONTEXT"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.chdir(tmp_path)
    Path("ci.tar").write_bytes(encode(credential._replace(addresses=("file.test:1",))))
    with tarfile.open(fileobj=io.BytesIO(encode(credential))) as archive:
        files = {one.name: archive.extractfile(one).read() for one in archive}

    def add(name: str, endpoint: dict | None = None, *, has_tls: bool = False) -> None:
        digest = hashlib.sha256(name.encode()).hexdigest()
        meta = json.dumps({"Endpoints": {"docker": endpoint}}).encode()
        wanted = {f"meta/{digest}/meta.json": meta if endpoint else files["meta.json"]}
        for path in list(files)[1:] if has_tls else ():
            wanted[path.replace("tls/", f"tls/{digest}/")] = files[path]
        for path, data in wanted.items():
            (file := docker_config.parent / "contexts" / path).parent.mkdir(
                parents=True, exist_ok=True
            )
            file.write_bytes(data)

    add("prod", has_tls=True)
    add("bare")
    add("desktop", {"Host": "unix://desktop.sock"})
    add("remote", {"Host": "ssh://me@remote.test"})
    add("tls", {"Host": f"tcp://{credential.addresses[1]}"}, has_tls=True)
    add("insecure", {"Host": "tcp://127.0.0.1:1", "SkipTLSVerify": True})


FILE, PROD = "tcp://file.test:1", "tcp://127.0.0.1"
CHOICES = {
    "-H before all variables": ("host=unix://h", "SWARM_ACCESS=ci.tar", "prod", "unix://h"),
    "--access too": ("access=ci.tar", "SWARM_HOST=unix://s", "", FILE),
    "--context too": ("context=remote", "SWARM_ACCESS=ci.tar DOCKER_HOST=unix://d", "", "ssh://me@remote.test"),
    "SWARM_ACCESS before the hosts": ("", "SWARM_ACCESS=ci.tar SWARM_HOST=unix://s", "", FILE),
    "DOCKER_HOST before DOCKER_CONTEXT": ("", "DOCKER_HOST=unix://d DOCKER_CONTEXT=prod", "", "unix://d"),
    "DOCKER_CONTEXT before the current one": ("", "DOCKER_CONTEXT=desktop", "prod", "unix://desktop.sock"),
    "the context default": ("context=default", "DOCKER_HOST=unix://d", "prod", "unix://d"),
    "a current credential": ("", "", "prod", PROD),
    "no other current context": ("", "", "desktop", DEFAULT_HOST),
    "nor a missing one": ("", "", "gone", DEFAULT_HOST),
}  # fmt: skip


@pytest.mark.parametrize("case", CHOICES)
def test_precedence(case: str, docker_config: Path, monkeypatch) -> None:
    flag, variables, current, expected = CHOICES[case]
    docker_config.write_text(json.dumps({"currentContext": current}))
    for variable in variables.split():
        monkeypatch.setenv(*variable.split("="))
    flags = dict.fromkeys(("host", "access", "context")) | dict([flag.split("=")] if flag else [])

    def chosen() -> str:
        root.setup.function(**flags, stale=False)
        return current_client().host

    assert copy_context().run(chosen).startswith(expected)


def swarmctl(capsys, words: str) -> tuple[int, str]:
    with pytest.raises(SystemExit) as ended:
        main(words.split())
    return int(ended.value.code or 0), "".join(capsys.readouterr())


def test_a_context_has_its_certificates_and_all_addresses(managers, capsys) -> None:
    managers[0].stop()
    assert swarmctl(capsys, "-c prod swarm inspect --format {{.Id}}") == (0, "b\n")
    assert swarmctl(capsys, "-c tls swarm inspect --format {{.Id}}") == (0, "b\n")


ERRORS = {
    "-H unix://h -c prod": (2, "cannot specify both --host and --context"),
    "--access ci.tar -c prod": (2, "cannot specify both --access and --context"),
    "-c gone": (1, 'context "gone" not found'),
    "-c bare": (1, "ca.pem is missing"),
    "-c insecure": (1, "SkipTLSVerify"),
    "": (1, "SWARM_ACCESS is empty"),
}


@pytest.mark.parametrize("flags", ERRORS)
def test_errors(flags: str, capsys, monkeypatch) -> None:
    monkeypatch.setenv("SWARM_ACCESS", "")
    monkeypatch.setenv("SWARM_HOST", "unix://none.sock")
    code, text = swarmctl(capsys, f"{flags} service ls")
    assert code == ERRORS[flags][0]
    assert ERRORS[flags][1] in text


def test_a_command_without_a_daemon_needs_no_valid_file(capsys, monkeypatch) -> None:
    monkeypatch.setenv("SWARM_ACCESS", "missing.tar")
    assert swarmctl(capsys, "completion bash")[0] == 0
