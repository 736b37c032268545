"""How service create and update name an image: by the digest that its registry has now."""

import base64
import json
from pathlib import Path
from typing import Any

import pytest

from common.images.registry_auth import decode_credentials
from tests.cli.swarmctl.conftest import Run
from tests.support.unix_api import Answer, UnixApi

OLD, NEW = f"sha256:{'1' * 64}", f"sha256:{'2' * 64}"
APP = "reg:5000/app"
ARM = [{"os": "linux", "architecture": "arm", "variant": "v7"}]
SPEC: dict[str, Any] = {
    "Name": "web",
    "TaskTemplate": {
        "ContainerSpec": {"Image": f"{APP}:1@{OLD}"},
        "Placement": {"Constraints": ["node.role==worker"], "Platforms": [{"OS": "plan9"}]},
    },
}


@pytest.fixture(autouse=True)
def registry(api: UnixApi, docker_config: Path) -> None:
    """It has app:1 and app:latest, and knows the user."""
    platforms = [{"os": "linux", "architecture": "amd64"}, *ARM]
    for name in (f"{APP}:1", f"{APP}:latest", f"{APP}:1@{OLD}"):
        answer = {"Descriptor": {"digest": NEW}, "Platforms": platforms}
        api.answer(f"GET /distribution/{name}/json", answer)
    api.answer("POST /services/create", Answer(status=201, body={"ID": "new"}))
    api.answer("GET /services/web", {"ID": "s1", "Version": {"Index": 7}, "Spec": SPEC})
    api.answer("POST /services/s1/update", {})
    docker_config.parent.mkdir()
    auth = base64.b64encode(b"anna:pw").decode()
    docker_config.write_text(json.dumps({"auths": {"reg:5000": {"auth": auth}}}))


def sent_task(api: UnixApi, request: str) -> tuple[str, Any]:
    task = api.sent(request).json["TaskTemplate"]
    return task["ContainerSpec"]["Image"], task.get("Placement")


PINNED = {
    APP: f"{APP}:latest@{NEW}",
    f"{APP}:1": f"{APP}:1@{NEW}",
    f"{APP}:1@{OLD}": f"{APP}:1@{OLD}",
}


@pytest.mark.parametrize(("image", "pinned"), PINNED.items())
def test_create_pins_the_image_and_its_platforms(
    api: UnixApi, run: Run, image: str, pinned: str
) -> None:
    assert run("service", "create", "-d", image) == (0, "new\n", "")
    placement = {
        "Platforms": [{"Architecture": "amd64", "OS": "linux"}, {"Architecture": "", "OS": "linux"}]
    }
    assert sent_task(api, "POST /services/create") == (pinned, placement)
    assert all("X-Registry-Auth" not in request.headers for request in api.requests)


def test_where_no_registry_answers_the_nodes_find_it_themselves(api: UnixApi, run: Run) -> None:
    refusal = Answer(status=401, body={"message": "unauthorized"})
    api.answer("GET /distribution/reg:5000/secret:latest/json", refusal)
    code, out, err = run("service", "create", "-d", "reg:5000/secret")
    assert (code, out) == (0, "new\n")
    assert err.startswith("image reg:5000/secret:latest could not be accessed on a registry")
    assert "(unauthorized)" in err
    assert sent_task(api, "POST /services/create") == ("reg:5000/secret:latest", None)


ODD = {
    "no digest": {"Descriptor": {}, "Platforms": ARM},
    "nothing": None,
    "a cut answer": Answer(body=b"{", length=9),
}


@pytest.mark.parametrize("answer", ODD.values(), ids=ODD)
def test_an_odd_answer_pins_nothing(api: UnixApi, run: Run, answer: object) -> None:
    api.answer(f"GET /distribution/{APP}:1/json", answer)
    code, _, err = run("service", "create", "-d", f"{APP}:1")
    assert (code, "could not be accessed" in err) == (0, True)
    assert sent_task(api, "POST /services/create") == (f"{APP}:1", None)


def test_an_image_that_is_none_is_left_to_swarmd(api: UnixApi, run: Run) -> None:
    api.answer("POST /services/create", Answer(status=400, body={"message": "invalid"}))
    assert run("service", "create", "-d", "UPPER") == (
        1,
        "",
        "Error response from daemon: invalid\n",
    )
    assert len(api.requests) == 1


def test_no_registry_is_asked_where_it_is_not_wanted(api: UnixApi, run: Run) -> None:
    run("service", "create", "-d", "--no-resolve-image", APP)
    run("service", "update", "-d", "--no-resolve-image", "--image", APP, "web")
    assert not [item for item in api.requests if item.path.startswith("/distribution")]
    assert sent_task(api, "POST /services/create") == (f"{APP}:latest", None)
    assert sent_task(api, "POST /services/s1/update")[0] == f"{APP}:latest"


def test_update_finds_the_new_digest(api: UnixApi, run: Run) -> None:
    assert run("service", "update", "-d", "--image", f"{APP}:1", "web") == (0, "web\n", "")
    image, placement = sent_task(api, "POST /services/s1/update")
    assert image == f"{APP}:1@{NEW}"
    assert placement["Constraints"] == ["node.role==worker"]
    assert [item["OS"] for item in placement["Platforms"]] == ["linux", "linux"]
    assert api.sent("POST /services/s1/update").query["registryAuthFrom"] == "spec"


def test_update_of_something_else_leaves_the_image_alone(api: UnixApi, run: Run) -> None:
    run("service", "update", "-d", "--env-add", "A=1", "web")
    placement = SPEC["TaskTemplate"]["Placement"]
    assert sent_task(api, "POST /services/s1/update") == (f"{APP}:1@{OLD}", placement)
    assert [item.path for item in api.requests] == ["/services/web", "/services/s1/update"]


def test_credentials_are_sent_when_asked_for(api: UnixApi, run: Run) -> None:
    run("service", "create", "-d", "--with-registry-auth", APP)
    run("service", "update", "-d", "--with-registry-auth", "--force", "web")
    asked = [item for item in api.requests if item.path != "/services/web"]
    users = [decode_credentials(item.headers["X-Registry-Auth"]).username for item in asked]
    assert users == ["anna"] * 3  # to find the digest, to create, to update
    assert "registryAuthFrom" not in api.sent("POST /services/s1/update").query


def test_credentials_that_cannot_be_had_are_an_error(
    api: UnixApi, run: Run, docker_config: Path
) -> None:
    docker_config.write_text('{"credsStore": "nowhere"}')
    code, _, err = run("service", "create", "-d", "--with-registry-auth", APP)
    assert (code, "docker-credential-nowhere is not installed" in err) == (1, True)
    assert api.requests == []


@pytest.mark.parametrize("words", ["create -d {}", "update -d --image {} web"])
def test_a_manager_with_revisions_gives_the_only_warning(
    api: UnixApi, run: Run, words: str
) -> None:
    api.answer(f"GET /distribution/{APP}:2/json", Answer(status=404, body={"message": "not found"}))
    answer = {"ID": "new", "SwarmdRevision": 2, "Warnings": ["it is missing"]}
    api.answer("POST /services/create", answer)
    api.answer("POST /services/s1/update", answer)
    assert run("service", *words.format(f"{APP}:2").split())[2] == "WARNING: it is missing\n"


@pytest.mark.parametrize(
    ("words", "warning"),
    [
        (f"--label swarmd.pull=always {APP}:2", "independently"),
        (f"{APP}:2@{OLD}", "could not be resolved"),
    ],
)
def test_the_client_warns_about_an_image_that_the_manager_does_not_look_up(
    api: UnixApi, run: Run, words: str, warning: str
) -> None:
    api.answer("POST /services/create", {"ID": "new", "SwarmdRevision": 1})
    assert warning in run("service", "create", "-d", *words.split())[2]
