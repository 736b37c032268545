"""Completion with the tab key: what a word may be, and how the shells ask."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from cli.swarmctl.completion.complete import candidates
from cli.swarmctl.completion.scripts import SCRIPTS
from tests.cli.swarmctl.conftest import Run
from tests.support.unix_api import Answer, UnixApi


@pytest.fixture(autouse=True)
def swarm(api: UnixApi, monkeypatch: pytest.MonkeyPatch) -> UnixApi:
    """Two services of a stack, a container, an image, a node, a volume, a network."""
    monkeypatch.setenv("SWARM_HOST", api.host)
    labels = {"com.docker.stack.namespace": "shop"}
    services = [{"Spec": {"Name": name, "Labels": labels}} for name in ("shop_web", "shop_db")]
    api.answer("GET /services", services)
    api.answer("GET /containers/json", [{"Names": ["/web"]}, {"Names": ["/worker"]}])
    api.answer("GET /images/json", [{"RepoTags": ["nginx:1", "nginx:2"]}, {"RepoTags": None}])
    api.answer("GET /swarmd/images", {"Images": [{"RepoTags": ["nginx:1", "nginx:3"]}]})
    api.answer("GET /nodes", [{"ID": "n1", "Description": {"Hostname": "host1"}}])
    api.answer("GET /volumes", {"Volumes": [{"Name": "data"}]})
    api.answer("GET /networks", [{"Name": "front"}])
    api.answer("GET /secrets", [{"Spec": {"Name": "key"}}])
    api.answer("GET /configs", [{"Spec": {"Name": "site"}}])
    return api


WORDS = {
    "a command": (["ser"], ["service"]),
    "a subcommand": (["service", "ro"], ["rollback"]),
    "a subcommand of a subcommand": (["swarm", "snapshot", "s"], ["save"]),
    "services": (["service", "ps", ""], ["shop_db", "shop_web"]),
    "one more of them": (["service", "ps", "shop_db", "shop_w"], ["shop_web"]),
    "what scales": (["service", "scale", "shop_w"], ["shop_web="]),
    "containers": (["logs", "-f", "w"], ["web", "worker"]),
    "containers by the long name": (["container", "rm", "we"], ["web"]),
    "nothing where a program's arguments stand": (["exec", "web", ""], []),
    "an image": (["run", "-it", "--name", "x", "nginx:"], ["nginx:1", "nginx:2"]),
    "an image of any node": (["service", "create", "nginx"], ["nginx:1", "nginx:2", "nginx:3"]),
    "another image": (["service", "update", "--image", "nginx:3"], ["nginx:3"]),
    "a container for its files": (["cp", "web"], ["web:"]),
    "the target of a move": (["volume", "move", "db", "h"], ["host1"]),
    "the source of a move": (["volume", "move", "--from", "h"], ["host1"]),
    "nodes": (["node", "update", "--availability", "drain", "h"], ["host1"]),
    "volumes": (["volume", "rm", ""], ["data"]),
    "networks, then containers": (["network", "connect", "front", "web"], ["web"]),
    "a network of a flag": (["run", "--network", ""], ["front"]),
    "secrets": (["secret", "rm", ""], ["key"]),
    "a config to add": (["service", "update", "--config-add", "s"], ["site"]),
    "stacks": (["stack", "ps", ""], ["shop"]),
    "anything": (["inspect", "s"], ["shop_db", "shop_web", "site"]),
    "flags": (["service", "ps", "--no"], ["--no-resolve", "--no-trunc"]),
    "the choices of a flag": (["node", "update", "--role", ""], ["manager", "worker"]),
    "nothing for the value of another flag": (["run", "--name", ""], []),
    "an argument after a switch": (["exec", "-it", "web", ""], []),
    "global flags": (["--st"], ["--stale"]),
    "after global flags": (["--stale", "service", "ls", "--q"], ["--quiet"]),
    "files are the shell's": (["stack", "deploy", "-c", ""], []),
    "nothing of a command that there is not": (["nope", ""], []),
}


@pytest.mark.parametrize(("words", "expected"), WORDS.values(), ids=WORDS)
def test_completes(words: list[str], expected: list[str]) -> None:
    assert candidates(words) == expected


def test_knows_the_images_of_its_node_where_no_manager_tells(api: UnixApi) -> None:
    api.answer("GET /swarmd/images", Answer(status=503, body={"message": "not a manager"}))
    assert candidates(["service", "create", "nginx"]) == ["nginx:1", "nginx:2"]


def test_asks_the_node_that_is_named(api: UnixApi) -> None:
    assert candidates(["logs", "--node", "w1", "we"]) == ["web"]
    assert api.sent("GET /containers/json").headers["X-Swarmd-Node"] == "w1"


def test_is_silent_when_no_swarmd_answers(run: Run) -> None:
    assert run("__complete", "-H", "unix:///nowhere", "service", "ps", "") == (0, "", "")


ASKED = {
    "bash": "{script}\nCOMP_LINE='{line}' COMP_POINT={point}\n_swarmctl\nprintf '%s\\n' \"${{COMPREPLY[@]}}\"",
    "fish": "{script}\ncomplete -C '{line}'",
}
LINES = {
    "a name": ("swarmctl service ps shop_w", "shop_web"),
    "the next word": ("swarmctl volume rm ", "data"),
}


@pytest.mark.parametrize(("line", "expected"), LINES.values(), ids=LINES)
@pytest.mark.parametrize("shell", ASKED)
def test_the_scripts_complete_in_their_shells(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, shell: str, line: str, expected: str
) -> None:
    if shutil.which(shell) is None:
        pytest.skip(f"there is no {shell}")
    program = tmp_path / "swarmctl"
    program.write_text(f'#!/bin/sh\nexec {sys.executable} -m cli.swarmctl.main "$@"\n')
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    asked = ASKED[shell].format(script=SCRIPTS[shell], line=line, point=len(line))
    ended = subprocess.run([shell, "-c", asked], capture_output=True, text=True, check=False)
    assert (ended.stdout, ended.stderr) == (f"{expected}\n", "")


def test_bash_replaces_only_what_follows_a_colon(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    test_the_scripts_complete_in_their_shells(
        tmp_path, monkeypatch, "bash", "swarmctl run nginx:2", "2"
    )


def test_prints_the_script_of_the_shell(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHELL", "/usr/bin/zsh")
    assert run("completion") == (0, SCRIPTS["zsh"], "")
    assert run("completion", "bash") == (0, SCRIPTS["bash"], "")
    code, _, error = run("completion", "csh")
    assert (code, "use bash, zsh or fish" in error) == (2, True)
