"""Scripts written for a release keep working: its responses and machine-readable output are compared with today's.

One host runs each release in turn on the same objects. Fields may be added, but not removed, and keep their types.
"""

import json
import os
import re
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from typing import Any

import pytest

from cli.swarmctl.output.template import render
from cli.swarmctl.output.zero_values import with_zero_values
from common.version import VERSION
from integration.support import former_release
from integration.support.cluster import lab
from integration.support.engine_types import Types
from integration.support.former_release import V0_1_0, V0_2_0, switch
from integration.support.host import TODAY, Host, Release, wait_for

RELEASES = {"0.1.0": V0_1_0, "0.2.0": V0_2_0}
TYPES = Types()
ENDPOINTS = {
    "/services": "[Service]",
    "/tasks": "[Task]",
    "/nodes": "[Node]",
    "/secrets": "[Secret]",
    "/configs": "[Config]",
    "/networks": "[Network]",
    "/networks/shop_default": "Network",
    "/volumes": "VolumeListResponse",
    "/containers/json": "[ContainerSummary]",
    "/containers/plain/json": "ContainerInspectResponse",
    "/images/json": "[ImageSummary]",
    "/images/hello:1/json": "ImageInspect",
    "/swarm": "Swarm",
    "/info": "SystemInfo",
    "/version": "SystemVersion",
    "/swarmd/problems": "",
    "/swarmd/stacks/shop": "",
    "/swarmd/services/shop_web/revisions": "",
}
"""With Docker's type of the response; 0.1.0 lacks the endpoints that have none."""
OBJECTS = "plain hello:1 shop_default data shop_web stuck m1 password site"
LISTS = (
    "service ls",
    "service ps shop_web stuck",
    "node ls",
    "stack ls",
    "ps",
    "image ls",
    "network ls",
    "volume ls",
    "secret ls",
    "status",
)
LISTS_SINCE_0_2_0 = ("stack history shop", "service history shop_web")
QUIET_LISTS = ("service ps -q shop_web", "service ls -q", "stack ps -q shop")
JOB = "--mode replicated-job --restart-condition none --no-healthcheck hello:1"
IDLE = "--replicas 0 hello:1"
WAITING = (
    (f"service create -q --name a {IDLE}", "service rm a"),
    (
        f"service create -d --name b {IDLE}",
        "service update -q --env-add A=1 b",
        "service rollback -q b",
        "service rm b",
    ),
    (f"service create -d --name c {IDLE}", "service scale -q c=0", "service rm c"),
    ("stack deploy -q -c {stack} shop", "service update -q missing"),
)
"""Scripts. They run at the same time, because both releases verify each change for five seconds."""
WAITING_SINCE_0_2_0 = (
    (f"service create -q --name job {JOB} true", "service trigger -q job", "service rm job"),
    (f"service create -q --name fails {JOB} false", "service rm fails"),
    ("service rebalance -q shop_web", "volume move -q data m1", "backup now -q", "swarm ca -q"),
)
VOLATILE = {
    "CreatedAt",
    "UpdatedAt",
    "Created",
    "CreatedSince",
    "RunningFor",
    "Status",
    "CurrentState",
    "Error",
    "Reason",
    "EngineVersion",
}
"""Fields of lists that hold an age, a message or the version."""
STACK = {
    "services": {
        "web": {
            "image": "hello:1",
            "stop_signal": "SIGKILL",
            "healthcheck": {"disable": True},
            "ports": [{"target": 80}],
            "volumes": [
                "data:/data",
                {"type": "tmpfs", "target": "/cache", "tmpfs": {"size": 4096}},
            ],
            "secrets": ["password"],
            "configs": ["site"],
            "deploy": {"update_config": {"monitor": "100ms"}},
        }
    },
    "volumes": {"data": {"external": True}},
    "secrets": {"password": {"external": True}},
    "configs": {"site": {"external": True}},
}


@dataclass(frozen=True)
class Seen:
    """What scripts get from one release."""

    responses: dict[str, Any]
    documents: dict[str, Any]
    """The JSON of ``inspect`` by object, and of ``info``."""
    lists: dict[str, tuple[int, list[Any]]]
    """The exit code and the rows of ``--format json``."""
    texts: dict[str, tuple[int, str]]
    """The exit code and the standard output of quiet commands."""


def create_objects(host: Host) -> None:
    host.init()
    host.import_hello("1")
    host.engine.post("/volumes/create", {"Name": "data"})
    host.engine.post("/secrets/create", {"Name": "password", "Data": "eA=="})
    host.engine.post("/configs/create", {"Name": "site", "Data": "eA=="})
    host.ctl("run", "-d", "--name", "plain", "--no-healthcheck", "--stop-signal", "KILL", "hello:1")
    (host.directory / "shop.json").write_text(json.dumps(STACK))
    host.ctl("stack", "deploy", "--detach", "-c", str(host.directory / "shop.json"), "shop")
    host.wait_running("shop_web")
    host.ctl(
        "service", "create", "-d", "--name", "stuck", "--constraint", "node.id==none", "hello:1"
    )


def swarmctl(host: Host, command: str) -> tuple[int, str]:
    done = host.ctl(*command.format(stack=host.directory / "shop.json").split(), check=False)
    return done.returncode, done.stdout


def run_scripts(host: Host, scripts: Sequence[Sequence[str]]) -> dict[str, tuple[int, str]]:
    """The results of the commands, with "ID" for the id of a new service."""

    def result(command: str) -> tuple[int, str]:
        code, text = swarmctl(host, command)
        if command.startswith("service create"):
            text = text.replace(host.engine.get(f"/services/{command.split()[4]}")["ID"], "ID")
        return code, text

    with ThreadPoolExecutor(len(scripts)) as pool:
        outputs = pool.map(lambda script: {one: result(one) for one in script}, scripts)
        results = {command: one for output in outputs for command, one in output.items()}
    wait_for("their tasks to be deleted", lambda: len(host.engine.get("/tasks")) == 2)
    wait_for("their containers too", lambda: len(host.engine.get("/containers/json", all="1")) == 2)
    return results


def upgrade(host: Host, release: Release, version: str) -> None:
    def is_ready() -> bool:
        node = host.engine.get("/nodes/m1")
        reported = node["Description"]["Engine"]["EngineVersion"], node["Status"]["State"]
        return reported == (version, "ready") and bool(
            host.engine.get("/swarm").get("SwarmdFeatures")
        )

    switch(host, release)
    wait_for("the node and the features", is_ready)
    host.wait_networks()


def look(host: Host, texts: dict[str, tuple[int, str]], *, is_first: bool = False) -> Seen:
    ctl = partial(swarmctl, host)
    wait_for("the stuck service", lambda: "stuck" in ctl("status")[1])
    tasks = sorted(task["ID"] for task in host.engine.get("/tasks"))
    names = [*OBJECTS.split(), *tasks]
    lists = [f"{one} --format json" for one in (*LISTS, *(() if is_first else LISTS_SINCE_0_2_0))]
    inspect, info = f"inspect {' '.join(names)}", "info --format json"
    commands = [inspect, info, *lists, *QUIET_LISTS]
    with ThreadPoolExecutor(2) as pool:
        results = dict(zip(commands, pool.map(ctl, commands), strict=True))
    return Seen(
        responses={
            path: host.engine.get(path) for path in ENDPOINTS if ENDPOINTS[path] or not is_first
        },
        documents=dict(zip(names, json.loads(results[inspect][1]), strict=True))
        | {"info": json.loads(results[info][1])},
        lists={
            one: (results[one][0], [*map(json.loads, results[one][1].splitlines())])
            for one in lists
        },
        texts=texts | {one: results[one] for one in QUIET_LISTS},
    )


@pytest.fixture(scope="module")
def seen() -> dict[str, Seen]:
    releases = {name: former_release.checkout(commit) for name, commit in RELEASES.items()}
    with lab(f"swarmd-s{os.getpid()}", ("m1",)) as cluster:
        host = cluster["m1"]
        host.release = releases["0.1.0"]
        cluster.start()
        create_objects(host)
        found = {"0.1.0": look(host, run_scripts(host, WAITING), is_first=True)}
        upgrade(host, releases["0.2.0"], "0.2.0")
        found["0.2.0"] = look(host, run_scripts(host, WAITING + WAITING_SINCE_0_2_0))
        upgrade(host, TODAY, VERSION)
        found["today"] = look(host, {})  # before another deploy changes the stack's history
        found["today"].texts.update(run_scripts(host, WAITING + WAITING_SINCE_0_2_0))
    return found


def fields(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Every value that is not null, with its path; the items of a list share one."""
    if value is not None:
        yield path, value
    if isinstance(value, dict):
        for key, item in value.items():
            yield from fields(item, f"{path}.{key}")
    elif isinstance(value, list):
        for item in value:
            yield from fields(item, f"{path}[]")


def lost(old: Any, new: Any) -> dict[str, Any]:
    """The fields that are missing or have another type."""
    kinds = {(path, type(value)) for path, value in fields(new)}
    return {path: value for path, value in fields(old) if (path, type(value)) not in kinds}


@pytest.mark.parametrize("release", RELEASES)
def test_responses_lack_only_empty_fields_that_docker_omits(
    seen: dict[str, Seen], release: str
) -> None:
    missing = {}
    for endpoint, old in seen[release].responses.items():
        omitted = TYPES.omitted(ENDPOINTS[endpoint]) if ENDPOINTS[endpoint] else set()
        for path, value in lost(old, seen["today"].responses[endpoint]).items():
            if value or path.lstrip(".") not in omitted:
                missing[f"{endpoint} {path}"] = value
    assert missing == {}


@pytest.mark.parametrize("release", RELEASES)
def test_inspect_prints_every_field(seen: dict[str, Seen], release: str) -> None:
    today = seen["today"].documents
    missing = {name: lost(old, today[name]) for name, old in seen[release].documents.items()}
    assert {name: paths for name, paths in missing.items() if paths} == {}


@pytest.mark.parametrize("release", RELEASES)
def test_templates_find_every_field(seen: dict[str, Seen], release: str) -> None:
    for name, old in seen[release].documents.items():
        item = with_zero_values(seen["today"].documents[name])
        for path, value in fields(old):
            if not value and re.fullmatch(r"(\.[A-Z][A-Za-z0-9]*)+", path):
                assert render("{{" + path + "}}", item) != "<no value>", (name, path)


@pytest.mark.parametrize("release", RELEASES)
def test_lists_keep_their_rows_and_exit_codes(seen: dict[str, Seen], release: str) -> None:
    for command, (code, rows) in seen[release].lists.items():
        code_today, rows_today = seen["today"].lists[command]
        assert rows, command
        assert (code_today, lost(rows, rows_today)) == (code, {}), command
        for row in rows:
            plain = {key for key, value in row.items() if not isinstance(value, list | dict)}
            stable = {key: row[key] for key in plain - VOLATILE}
            assert any(stable.items() <= one.items() for one in rows_today), (command, stable)


@pytest.mark.parametrize("release", RELEASES)
def test_quiet_commands_print_the_same(seen: dict[str, Seen], release: str) -> None:
    texts = seen[release].texts
    assert {command: seen["today"].texts[command] for command in texts} == texts
