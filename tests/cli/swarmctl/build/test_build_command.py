"""swarmctl build and builder: what is asked of swarmd, and what the user sees."""

import base64
import io
import json
import re
import sys
import tarfile
from pathlib import Path
from typing import Any

import pytest

from tests.cli.swarmctl.conftest import Run
from tests.support.unix_api import Answer, UnixApi

IMAGE = f"sha256:{'ab' * 32}"
STEPS = {
    "steps": [
        {"number": 1, "name": "[1/2] FROM x", "line": 1, "end": 1},
        {"number": 2, "name": "[2/2] RUN make", "line": 2, "end": 3},
    ]
}


def lines(*events: dict[str, Any], last: dict[str, Any] | None = None) -> Answer:
    messages = [*({"build": event} for event in events), last or {"aux": {"ID": IMAGE}}]
    return Answer(chunks=[json.dumps(message).encode() + b"\r\n" for message in messages])


@pytest.fixture
def files(tmp_path: Path) -> Path:
    (tmp_path / "files").mkdir()
    (tmp_path / "files/Dockerfile").write_text("FROM x\nRUN make \\\n  all\n")
    return tmp_path / "files"


def sent_names(api: UnixApi) -> set[str]:
    with tarfile.open(fileobj=io.BytesIO(api.sent("POST /build").body)) as archive:
        return set(archive.getnames())


def test_an_image_from_a_directory(api: UnixApi, run: Run, files: Path) -> None:
    api.answer(
        "POST /build",
        lines(
            STEPS,
            {"started": 1},
            {"ended": 1, "cached": True},
            {"output": 2, "text": "cc a\ncc"},
            {"output": 2, "text": " b\n\x1b[31mred\n"},
            {"warning": "old words", "line": 2},
            {"ended": 2, "cached": False},
        ),
    )

    code, out, err = run("build", "-t", "web:1", str(files))

    assert (code, out) == (0, f"Built {IMAGE}\nTagged web:1\n")
    assert re.sub(r"\d\.\d+", "0.0", err) == (
        "#1 [1/2] FROM x\n#1 CACHED\n"
        "#2 [2/2] RUN make\n#2 0.0 cc a\n#2 0.0 cc b\n#2 0.0 red\n#2 DONE 0.0s\n"
        "WARNING: old words (line 2)\n"
    )
    assert api.sent("POST /build").query == {
        "progress": "steps",
        "dockerfile": "Dockerfile",
        "t": "web:1",
    }
    assert sent_names(api) == {"Dockerfile"}


FLAGS = {
    ("--build-arg", "a=1", "--build-arg", "HOME_OF_NOBODY"): {
        "buildargs": '{"a": "1", "HOME_OF_NOBODY": null}'
    },
    ("--label", "a=b"): {"labels": '{"a": "b"}'},
    ("--cpu-shares", "020", "--cpu-quota", "08"): {"cpushares": "20", "cpuquota": "8"},
    ("--target", "made", "--no-cache", "--pull"): {"target": "made", "nocache": "1", "pull": "1"},
    ("-m", "1g", "--memory-swap", "-1", "-c", "5"): {
        "memory": "1073741824",
        "memswap": "-1",
        "cpushares": "5",
    },
    ("--network", "none", "--platform", "linux/arm64"): {
        "networkmode": "none",
        "platform": "linux/arm64",
    },
    ("--add-host", "db:10.0.0.1",): {"extrahosts": "db:10.0.0.1"},
    ("--cache-from", "a:1"): {"cachefrom": '["a:1"]'},
    ("--build-context", "base=docker-image://a:1"): {"contexts": '{"base": "a:1"}'},
    ("--shm-size", "64m", "--rm", "--load"): {"shmsize": "67108864"},
    ("--ulimit", "nofile=5:6"): {"ulimits": '[{"Name": "nofile", "Soft": 5, "Hard": 6}]'},
}  # fmt: skip


@pytest.mark.parametrize("words", FLAGS)
def test_flags_become_parameters(
    api: UnixApi, run: Run, files: Path, words: tuple[str, ...]
) -> None:
    api.answer("POST /build", lines())

    assert run("build", "-q", *words, str(files)) == (0, f"{IMAGE}\n", "")
    query = dict(api.sent("POST /build").query)
    assert (query.pop("progress"), query.pop("dockerfile")) == ("steps", "Dockerfile")
    assert query == FLAGS[words]


REFUSED = {
    ("--secret", "id=a,src=/nowhere"): "file /nowhere not found",
    ("--secret", "id=a,env=NOT_THERE"): "environment variable NOT_THERE is not set",
    ("--ssh", "default"): "no SSH agent is running",
    ("--output", "type=oci"): "type must be one of",
    ("--push",): "the image has no name",
    ("--build-context", "a=../nowhere"): "no such directory: ../nowhere",
    ("--ulimit", "nofile"): "invalid ulimit",
}


@pytest.mark.parametrize("words", REFUSED)
def test_flags_that_are_refused(
    api: UnixApi, run: Run, files: Path, words: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("SSH_AUTH_SOCK", raising=False)
    code, _, err = run("build", *words, str(files))

    assert (code, REFUSED[words] in " ".join(err.split())) == (2, True), err


def test_an_image_is_pushed_under_its_names(api: UnixApi, run: Run, files: Path) -> None:
    api.answer("POST /build", lines())
    api.answer("POST /images/r:5000/web/push", Answer(chunks=[b'{"status":"Pushed"}\n']))

    assert run("build", "-q", "--push", "-t", "r:5000/web", str(files))[0] == 0
    assert api.sent("POST /images/r:5000/web/push").query == {"tag": "latest"}
    api.answer("POST /images/r:5000/web/push", Answer(chunks=[b'{"error":"denied"}\n']))
    assert run("build", "-q", "--push", "-t", "r:5000/web", str(files))[::2] == (
        1,
        "Error: denied\n",
    )


def test_a_failed_command_is_shown_with_its_place(api: UnixApi, run: Run, files: Path) -> None:
    said = "The command '/bin/sh -c make all' returned a non-zero code: 2"
    api.answer(
        "POST /build",
        lines(
            STEPS,
            {"output": 2, "text": "no rule\n"},
            {"failed": 2, "reason": "it failed"},
            last={"errorDetail": {"message": said, "code": 2}, "error": said},
        ),
    )

    code, out, err = run("build", str(files))

    assert (code, out) == (1, "")
    assert err.endswith(
        "------\n > [2/2] RUN make:\nno rule\n------\n"
        "Dockerfile:2\n--------------------\n"
        "   1 |     FROM x\n"
        "   2 | >>> RUN make \\\n"
        "   3 | >>>   all\n"
        "--------------------\n"
        f"Error: {said}\n"
    )


def test_a_wrong_dockerfile_is_shown_with_its_place(api: UnixApi, run: Run, files: Path) -> None:
    message = "dockerfile parse error on line 2: unknown instruction: MAKE"
    api.answer("POST /build", Answer(status=400, body={"message": message}))

    code, _, err = run("build", str(files))

    assert code == 1
    assert "   2 | >>> RUN make \\\n" in err
    assert err.endswith(f"Error: {message}\n")


def test_an_address_is_for_swarmd(api: UnixApi, run: Run) -> None:
    api.answer("POST /build", lines())

    run("build", "-q", "https://host/app.git#v1:web")

    assert api.sent("POST /build").query["remote"] == "https://host/app.git#v1:web"
    assert api.sent("POST /build").body == b""


STDIN = {
    "a Dockerfile": (b"FROM x\n", ("-",), {".dockerfile.outside"}),
    "a Dockerfile beside files": (b"FROM x\n", ("-f", "-", "{files}"), {".dockerfile.outside", "Dockerfile"}),
}  # fmt: skip


@pytest.mark.parametrize("case", STDIN)
def test_standard_input(
    api: UnixApi, run: Run, files: Path, case: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    data, words, names = STDIN[case]
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))
    api.answer("POST /build", lines())

    assert run("build", "-q", *(word.format(files=files) for word in words))[0] == 0
    assert sent_names(api) == names
    assert api.sent("POST /build").query["dockerfile"] == ".dockerfile.outside"


def test_an_archive_on_standard_input_goes_as_it_is(
    api: UnixApi, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = b"\x1f\x8b" + bytes(200_000)
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))
    api.answer("POST /build", lines())

    assert run("build", "-q", "-")[0] == 0
    assert api.sent("POST /build").body == data


def test_credentials_for_base_images_go_along(
    api: UnixApi, run: Run, files: Path, docker_config: Path
) -> None:
    docker_config.parent.mkdir()
    auth = base64.b64encode(b"me:secret").decode()
    docker_config.write_text(json.dumps({"auths": {"r.example:5000": {"auth": auth}}}))
    api.answer("POST /build", lines())

    run("build", "-q", str(files))

    header = api.sent("POST /build").headers["X-Registry-Config"]
    found = json.loads(base64.urlsafe_b64decode(header))
    assert (found["r.example:5000"]["username"], found["r.example:5000"]["password"]) == (
        "me",
        "secret",
    )


def test_the_cache_is_pruned(api: UnixApi, run: Run) -> None:
    api.answer("POST /build/prune", {"CachesDeleted": ["a"], "SpaceReclaimed": 1000})

    code, out, _ = run(
        "builder", "prune", "-f", "-a", "--keep-storage", "1g", "--filter", "until=1h"
    )

    assert (code, out) == (0, "Deleted build cache objects:\na\n\nTotal reclaimed space: 1kB\n")
    query = api.sent("POST /build/prune").query
    assert (query["all"], query["keep-storage"]) == ("1", str(2**30))
    assert json.loads(query["filters"]) == {"until": {"1h": True}}


def test_the_output_registry_tags_and_pushes(api: UnixApi, run: Run, files: Path) -> None:
    api.answer("POST /build", lines())
    api.answer("POST /images/r:5000/web/push", Answer(chunks=[b"{}\r\n"]))

    code, _, err = run("build", "-o", "type=registry,name=r:5000/web:2", str(files))

    assert code == 0, err
    assert api.sent("POST /build").query["t"] == "r:5000/web:2"
    assert api.sent("POST /images/r:5000/web/push").query == {"tag": "2"}
