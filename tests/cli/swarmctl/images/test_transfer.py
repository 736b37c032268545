"""pull, push, tag, save, history and search on an API with chosen answers: what is sent, what is shown, how it ends."""

import itertools
import json
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from common.images.registry_auth import decode_credentials
from tests.cli.swarmctl.conftest import Run
from tests.support.unix_api import Answer, UnixApi

HUB = "https://index.docker.io/v1/"
DIGEST = f"sha256:{'1' * 64}"
REFUSED = "toomanyrequests: slow down"


def stream(*messages: dict[str, Any]) -> Answer:
    return Answer(chunks=[json.dumps(message).encode() + b"\r\n" for message in messages])


@pytest.fixture(autouse=True)
def registry(api: UnixApi, docker_config: Path) -> None:
    """A node that pulls and pushes; the user has logged in at two registries."""
    done = stream({"status": "Pulling from app", "id": "1"}, {"status": f"Digest: {DIGEST}"})
    api.answer("POST /images/create", done)
    for name in ("reg:5000/team/app", "web"):
        api.answer(f"POST /images/{name}/push", done)
    docker_config.parent.mkdir()
    docker_config.write_text(
        json.dumps({"auths": {"reg:5000": {"auth": "YTpi"}, HUB: {"auth": "aHViOnB3"}}})
    )


APP, WEB = "reg:5000/team/app", "docker.io/library/web"
PULLS: dict[str, tuple[list[str], dict[str, str], str]] = {
    "a tag": ([f"{APP}:1.4"], {"fromImage": APP, "tag": "1.4"}, f"{APP}:1.4"),
    "the latest": ([APP], {"fromImage": APP, "tag": "latest"}, f"{APP}:latest"),
    "the hub's": (["web"], {"fromImage": WEB, "tag": "latest"}, f"{WEB}:latest"),
    "a digest, whatever the tag": (
        [f"web:1@{DIGEST}"], {"fromImage": WEB, "tag": DIGEST}, f"{WEB}:1@{DIGEST}",
    ),
    "all tags": (["-a", APP], {"fromImage": APP}, APP),
    "a platform": (
        ["--platform=linux/arm64", f"{APP}:1"],
        {"fromImage": APP, "tag": "1", "platform": "linux/arm64"},
        f"{APP}:1",
    ),
}  # fmt: skip


@pytest.mark.parametrize(("words", "query", "name"), PULLS.values(), ids=PULLS)
def test_pulls(api: UnixApi, run: Run, words, query, name) -> None:
    assert run("pull", "-q", *words) == (0, f"{name}\n", "")
    code, out, err = run("image", "pull", *words)
    shown = ["1: Pulling from app", f"Digest: {DIGEST}", name]
    if ":latest" in name:
        shown.insert(0, "Using default tag: latest")
    assert (code, out.splitlines(), err) == (0, shown, "")
    assert api.sent("POST /images/create").query == query


USERS = {APP: "a", "web": "hub", "docker.io/team/web": "hub", "other:5000/web": ""}


@pytest.mark.parametrize(("image", "user"), USERS.items())
def test_sends_the_credentials_for_the_registry(
    api: UnixApi, run: Run, image: str, user: str
) -> None:
    run("pull", image)
    header = api.sent("POST /images/create").headers["X-Registry-Auth"]
    assert decode_credentials(header).username == user


def test_pulls_on_another_node(api: UnixApi, run: Run) -> None:
    assert run("pull", "--node", "w1", "reg:5000/team/app:1")[0] == 0
    headers = api.sent("POST /images/create").headers
    assert headers["X-Swarmd-Node"] == "w1"
    assert decode_credentials(headers["X-Registry-Auth"]).password == "b"


def test_the_platform_may_stand_in_the_environment(
    api: UnixApi, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DOCKER_DEFAULT_PLATFORM", "linux/arm64")
    run("pull", "web")
    assert api.sent("POST /images/create").query["platform"] == "linux/arm64"


def test_pushes(api: UnixApi, run: Run) -> None:
    code, out, _ = run("push", "reg:5000/team/app")
    assert (code, out.splitlines()[0]) == (0, "Using default tag: latest")
    sent = api.sent("POST /images/reg:5000/team/app/push")
    assert sent.query == {"tag": "latest"}
    assert decode_credentials(sent.headers["X-Registry-Auth"]).username == "a"
    assert run("image", "push", "-q", "-a", "web") == (0, "docker.io/library/web\n", "")
    assert api.sent("POST /images/web/push").query == {}
    assert run("push", "--platform", "linux/arm/v7", "web:1")[0] == 0
    assert json.loads(api.sent("POST /images/web/push").query["platform"]) == {
        "os": "linux", "architecture": "arm", "variant": "v7",
    }  # fmt: skip


@pytest.mark.parametrize(
    "words", [["pull", "reg:5000/team/app"], ["push", "-q", "reg:5000/team/app"]]
)
def test_an_error_ends_it_wherever_it_stands(api: UnixApi, run: Run, words: list[str]) -> None:
    request = f"POST /images/{'create' if words[0] == 'pull' else 'reg:5000/team/app/push'}"
    api.answer(request, stream({"errorDetail": {"message": REFUSED}, "error": REFUSED}))
    code, _, err = run(*words)
    assert (code, err) == (1, f"Error: {REFUSED}\n")
    api.answer(request, Answer(status=500, body={"message": f"\x1b[2J{REFUSED}"}))
    code, _, err = run(*words)
    assert (code, err) == (1, f"Error response from daemon: {REFUSED}\n")
    api.answer(request, Answer(chunks=[b'{"status":"Wait'], cut=True))
    code, _, err = run(*words)
    assert (code, "closed the connection" in err) == (1, True)


def test_an_interrupt_ends_the_pull(api: UnixApi) -> None:
    waiting = b'{"status":"Waiting","id":"a1","progressDetail":{}}\n' * 100
    api.answer("POST /images/create", Answer(chunks=itertools.repeat(waiting)))
    command = [sys.executable, "-m", "cli.swarmctl.main", "-H", api.host, "pull", "web:1"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdout
        assert process.stdout.readline() == b"a1: Waiting\n"
        process.send_signal(signal.SIGINT)
        assert process.communicate(timeout=20) == (b"", b"")
        assert process.returncode == 130  # and its connection is closed, which ends the pull


WRONG = {
    "a name in capitals": (["pull", "UPPER"], 1, "must be lowercase"),
    "all tags of a tag": (["pull", "-a", "web:1"], 1, "tag can't be used with --all-tags/-a"),
    "to push a digest": (["push", f"web@{DIGEST}"], 1, "cannot push a digest reference"),
    "to tag a digest": (["tag", "web", f"x@{DIGEST}"], 1, "refusing to create a tag with a digest"),
    "half a platform": (["push", "--platform", "linux/", "web"], 2, "invalid platform 'linux/'"),
    "to save into nowhere": (["save", "-o", "/nowhere/x", "web"], 1, "/nowhere does not exist"),
}  # fmt: skip


@pytest.mark.parametrize(("words", "code", "says"), WRONG.values(), ids=WRONG)
def test_what_is_wrong_is_never_sent(api: UnixApi, run: Run, words, code, says) -> None:
    ended, _, err = run(*words)
    assert (ended, says in err, api.requests) == (code, True, [])


def test_broken_credentials_are_told_and_do_without(
    api: UnixApi, run: Run, docker_config: Path
) -> None:
    docker_config.write_text('{"credsStore": "nowhere"}')
    code, _, err = run("pull", "-q", "web")
    assert code == 0
    assert err.startswith(
        "WARNING: Continuing without credentials for docker.io: "
        "the credential helper docker-credential-nowhere is not installed"
    )
    assert not decode_credentials(api.sent("POST /images/create").headers["X-Registry-Auth"])


def test_tags(api: UnixApi, run: Run) -> None:
    api.answer("POST /images/web:1/tag", Answer(status=201))
    assert run("tag", "web:1", "reg:5000/web") == (0, "", "")
    assert api.sent("POST /images/web:1/tag").query == {"repo": "reg:5000/web", "tag": "latest"}
    run("image", "tag", "web:1", "web:2")
    assert api.sent("POST /images/web:1/tag").query == {"repo": "docker.io/library/web", "tag": "2"}


def test_tag_prints_the_warning_of_the_node(api: UnixApi, run: Run) -> None:
    api.answer(
        "POST /images/web:1/tag", Answer(status=201, body={"SwarmdWarnings": ["not stored"]})
    )
    assert run("tag", "web:1", "web:2") == (0, "", "WARNING: not stored\n")


def test_saves_into_a_file_whole_or_not_at_all(api: UnixApi, run: Run, tmp_path: Path) -> None:
    path = tmp_path / "images.tar"
    api.answer("GET /images/get", Answer(chunks=[b"one", b"two"]))
    assert run("save", "-o", str(path), "--platform", "linux/arm64", "web", "app:1") == (0, "", "")
    assert path.read_bytes() == b"onetwo"
    assert api.sent("GET /images/get").query == {
        "names": "web", "platform": '{"os":"linux","architecture":"arm64"}',
    }  # fmt: skip
    assert "names=web&names=app%3A1" in api.sent("GET /images/get").target
    api.answer("GET /images/get", Answer(chunks=[b"half"], cut=True))
    assert run("image", "save", "-o", str(path), "web")[0] == 1
    assert path.read_bytes() == b"onetwo"
    assert run("save", "-o", "/dev/null", "web")[0] == 1


HISTORY = [
    {
        "Id": f"sha256:{'a' * 64}",
        "Created": 1398108230,
        "CreatedBy": "RUN\tmake " + "x" * 60,
        "Size": 182964289,
        "Comment": "hi",
    },
    {"Id": "<missing>", "Created": 0, "CreatedBy": "", "Size": 0},
]


def test_history(api: UnixApi, run: Run) -> None:
    api.answer("GET /images/web/history", HISTORY)
    head, first, second = run("history", "web")[1].splitlines()
    assert head.split("  ")[0] == "IMAGE"
    assert first.split()[0] == "a" * 12
    assert f"RUN make {'x' * 35}…   183MB     hi" in first
    assert second.split() == ["<missing>", "N/A", "0B"]
    raw = run("image", "history", "-H=false", "--no-trunc", "web")[1].splitlines()
    assert "CREATED AT" in raw[0]
    assert f"2014-04-21T19:23:50Z   RUN make {'x' * 60}   182964289   hi" in raw[1]
    assert run("history", "-q", "web")[1] == f"{'a' * 12}\n<missing>\n"


def test_search(api: UnixApi, run: Run) -> None:
    found = {"name": "alpine", "description": "small\n\x1b[31m" + "x" * 60, "star_count": 9}
    api.answer("GET /images/search", [found | {"is_official": True}, {"name": "x/y"}])
    code, out, _ = run("search", "--limit", "5", "-f", "stars=3", "al")
    assert (code, out.splitlines()) == (
        0,
        [
            "NAME      DESCRIPTION                                     STARS     OFFICIAL",
            f"alpine    small {'x' * 38}…   9         [OK]",
            "x/y                                                       0",
        ],
    )
    sent = api.sent("GET /images/search")
    assert sent.query == {"term": "al", "limit": "5", "filters": '{"stars":{"3":true}}'}
    assert decode_credentials(sent.headers["X-Registry-Auth"]).username == "hub"
    assert (
        run("search", "--format", "{{.Name}} {{.IsOfficial}}", "al")[1]
        == "alpine true\nx/y false\n"
    )


IMAGE = {
    "Id": f"sha256:{'a' * 64}",
    "Created": 1398108230,
    "Size": 1983000,
    "RepoTags": ["web:1", "reg:5000/web:2"],
    "RepoDigests": [f"web@{DIGEST}", f"old@{DIGEST}"],
}


def test_lists_digests(api: UnixApi, run: Run) -> None:
    api.answer("GET /images/json", [IMAGE, IMAGE | {"RepoTags": None, "RepoDigests": None}])
    rows = [line.split()[:3] for line in run("images", "--digests")[1].splitlines()]
    assert rows == [
        ["REPOSITORY", "TAG", "DIGEST"],
        ["web", "1", DIGEST],
        ["reg:5000/web", "2", "<none>"],
        ["old", "<none>", DIGEST],
        ["<none>", "<none>", "<none>"],
    ]
    assert run("images")[1].splitlines()[0].split()[:4] == ["REPOSITORY", "TAG", "IMAGE", "ID"]


def test_the_short_forms_are_there(api: UnixApi, run: Run, tmp_path: Path) -> None:
    (tmp_path / "a.tar").write_bytes(b"tar")
    api.answer("DELETE /images/web", [{"Untagged": "web:latest"}])
    api.answer("POST /images/load", stream({"stream": "Loaded image: web:1\n"}))
    api.answer("POST /images/prune", {"ImagesDeleted": None, "SpaceReclaimed": 0})
    assert run("rmi", "--no-prune", "web")[1] == "Untagged: web:latest\n"
    assert api.sent("DELETE /images/web").query == {"noprune": "1"}
    assert run("load", "-i", str(tmp_path / "a.tar"))[1] == "Loaded image: web:1\n"
    assert run("import", str(tmp_path / "a.tar"), "web:2")[0] == 0
    assert run("image", "prune", "-f", "-a")[1] == "Total reclaimed space: 0B\n"
    assert api.sent("POST /images/prune").query == {"filters": '{"dangling":{"false":true}}'}
