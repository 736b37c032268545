"""Scripts written for a release keep working: its responses, output, exit codes and updates are compared with today's.

One host runs each release in turn on the same objects. Fields may be added, but not removed, and keep their types.
New columns go last. The accepted differences are in ``INSERTED_COLUMNS``, ``ADVICE_ON_STDOUT`` and ``EDITS``.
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
from integration.support.exhaustive import IS_EXHAUSTIVE
from integration.support.former_release import V0_1_0, V0_2_0, V0_3_0, V0_4_0, switch
from integration.support.host import TODAY, Host, Release, wait_for
from tests.support.swarmctl_commands import COMMANDS

SINCE_0_2_0 = ("0.2.0", "0.3.0", "0.4.0")
RELEASES = (pytest.param("0.1.0", marks=pytest.mark.exhaustive), *SINCE_0_2_0)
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
EXIT_CODES = (
    "service inspect missing",
    "service ls --no-such-flag",
    "service update -d --publish-rm x shop_web",
    "node update --label-rm missing m1",
    "stack ps missing",
    "secret rm password",
    "volume rm data",
    "status shop_web",
    "exec plain false",
    "exec plain missing",
)
INSERTED_COLUMNS = {("0.2.0", "status"): "SEVERITY", ("0.2.0", "stack history shop"): "IMAGES"}
"""0.3.0 put these between the columns of 0.2.0. Do not add to them."""
ADVICE_ON_STDOUT = {("0.3.0", "status")}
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
class Edit:
    """Flags that add or remove items, and the field that they change."""

    field: str
    before: str
    """The flags that create the service, or that a first run of another command gets."""
    flags: str
    command: str = "service update"
    since: str = "0.2.0"
    differs_from: str = ""
    """The release with another result. Today's is that of the other releases."""
    warning: str = ""
    """Part of the warning that says what to type instead."""
    harmless: str = ""
    """Why the difference needs no warning."""


TASK, CONTAINER = "TaskTemplate.", "TaskTemplate.ContainerSpec."
PORTS, CONSTRAINTS = "EndpointSpec.Ports", f"{TASK}Placement.Constraints"
RESOURCES = f"{TASK}Resources.Reservations.GenericResources"
PAIRS = {
    "env": (f"{CONTAINER}Env", "A=1", "A", "B=2"),
    "label": ("Labels", "a=1", "a", "b=2"),
    "container-label": (f"{CONTAINER}Labels", "a=1", "a", "b=2"),
    "constraint": (CONSTRAINTS, "node.labels.a==1", "node.labels.a==1", "node.labels.b==2"),
    "placement-pref": (
        f"{TASK}Placement.Preferences",
        "spread=node.labels.a",
        "spread=node.labels.a",
        "spread=node.labels.b",
    ),
    "mount": (f"{CONTAINER}Mounts", "type=tmpfs,dst=/a", "/a", "type=tmpfs,dst=/b"),
    "secret": (f"{CONTAINER}Secrets", "password", "password", "source=password,target=b"),
    "config": (f"{CONTAINER}Configs", "site", "site", "source=site,target=/c"),
    "publish": (PORTS, "8081:81", "81", "8082:82"),
    "network": (f"{TASK}Networks", "shop_default", "shop_default", "name=shop_default,alias=b"),
    "host": (f"{CONTAINER}Hosts", "a:10.0.0.1", "a:10.0.0.1", "b:10.0.0.2"),
    "dns": (f"{CONTAINER}DNSConfig.Nameservers", "10.0.0.1", "10.0.0.1", "10.0.0.2"),
    "dns-search": (f"{CONTAINER}DNSConfig.Search", "a.test", "a.test", "b.test"),
    "dns-option": (f"{CONTAINER}DNSConfig.Options", "rotate", "rotate", "ndots:2"),
    "group": (f"{CONTAINER}Groups", "10", "10", "20"),
    "sysctl": (
        f"{CONTAINER}Sysctls",
        "net.core.somaxconn=1",
        "net.core.somaxconn",
        "net.ipv4.ip_forward=1",
    ),
    "ulimit": (f"{CONTAINER}Ulimits", "nofile=1", "nofile", "core=2"),
    "generic-resource": (RESOURCES, "gpu=1", "gpu", "ssd=2"),
}
"""For ``--NAME-add`` and ``--NAME-rm`` of a service: the field, an item, the value that removes it, another item."""
REMOVAL_WINS = ("constraint", "dns", "dns-search", "dns-option", "group", "generic-resource")
"""As in Docker. With 0.2.0, the addition won."""


def edits_of_pair(name: str) -> Iterator[Edit]:
    field, item, key, other = PAIRS[name]
    edit = partial(Edit, field, f"--{name}={item}")
    yield edit(f"--{name}-add={other}")
    yield edit(f"--{name}-rm={key}")
    both = f"--{name}-rm={key} --{name}-add={item}"
    if name in REMOVAL_WINS:
        yield edit(both, differs_from="0.2.0", warning=f"use only --{name}-add {item}")
    else:
        yield edit(both)


SETTINGS = {
    "0.2.0": "/swarmd/access/port",
    "0.3.0": "/swarmd/routes/settings",
    "0.4.0": "/swarmd/routes/settings",
}
"""Where ``swarm update`` stores the lists that each release has added."""
NODE_LABEL = partial(Edit, "Spec.Labels", "--label-add=a=1", command="node update")
ROUTERS = partial(Edit, command="swarm update", since="0.3.0")
EDITS = (
    *(edit for name in PAIRS for edit in edits_of_pair(name)),
    Edit(
        PORTS,
        "-p 8081:81",
        "--publish-add=8091:81",
        differs_from="0.2.0",
        warning="8081/tcp is still published",
    ),
    Edit(
        PORTS,
        "-p 53:53/udp",
        "--publish-rm=53",
        differs_from="0.3.0",
        warning="53/udp in mode ingress was removed",
    ),
    Edit(
        PORTS,
        "-p 54:54/udp -p 54:54",
        "--publish-rm=54",
        differs_from="0.2.0",
        warning="54/udp is still published",
    ),
    Edit(
        f"{CONTAINER}Env",
        "-e A=1 -e B=2",
        "--env-add=A=1",
        differs_from="0.2.0",
        harmless="only the order",
    ),
    Edit(
        f"{CONTAINER}Ulimits",
        "--ulimit=core=1",
        "--ulimit-rm=core=1",
        differs_from="0.2.0",
        harmless="it was ignored",
    ),
    Edit(f"{CONTAINER}CapabilityAdd", "--cap-add=KILL", "--cap-add=NET_ADMIN"),
    Edit(f"{CONTAINER}CapabilityDrop", "--cap-drop=CHOWN", "--cap-drop=SETUID"),
    Edit(
        f"{CONTAINER}CapabilityAdd",
        "--cap-drop=SYS_TIME",
        "--cap-add=SYS_TIME",
        differs_from="0.2.0",
        warning="repeat --cap-add",
    ),
    Edit(
        f"{CONTAINER}CapabilityDrop",
        "--cap-add=MKNOD",
        "--cap-drop=MKNOD",
        differs_from="0.2.0",
        warning="repeat --cap-drop",
    ),
    Edit(
        f"{TASK}LogDriver.Options",
        "--log-driver=local --log-opt=max-file=2",
        "--log-driver=json-file",
        differs_from="0.2.0",
        warning="use --log-opt",
    ),
    Edit(
        f"{CONTAINER}Healthcheck.Test",
        "--no-healthcheck",
        "--health-retries=2",
        differs_from="0.2.0",
        warning="use --no-healthcheck",
    ),
    NODE_LABEL(
        "--label-rm=a --label-add=a=2", differs_from="0.2.0", warning="use only --label-add a=2"
    ),
    NODE_LABEL("--label-rm=a --label-add=b=2"),
    Edit("Names", "--api-name=a.test", "--api-name-rm=a.test", command="swarm update"),
    ROUTERS(
        "Constraints",
        "--route-constraint-add=node.labels.x==1",
        "--route-constraint-rm=node.labels.x==1 --route-constraint-add=node.labels.y==1",
    ),
    ROUTERS(
        "TrustedProxies",
        "--route-trusted-proxy-add=10.1.0.0/16",
        "--route-trusted-proxy-rm=10.1.0.0/16 --route-trusted-proxy-add=10.2.0.0/16",
    ),
    ROUTERS(
        "ProxyProtocolPeers",
        "--route-proxy-protocol-add=10.3.0.0/16",
        "--route-proxy-protocol-rm=10.3.0.0/16 --route-proxy-protocol-add=10.4.0.0/16",
        since="0.4.0",
    ),
    Edit("Labels", "--route=a.test:80", "--route-rm=a.test --route-add=b.test:80", since="0.3.0"),
    Edit("HostConfig.GroupAdd", "", "--group-add=10", command="container create"),
    Edit("HostConfig.CapAdd", "", "--cap-add=net_admin", command="container create"),
    Edit("HostConfig.CapDrop", "", "--cap-drop=chown", command="container create"),
)


@dataclass(frozen=True)
class Edited:
    """The result of an ``Edit``."""

    before: Any
    after: Any
    warnings: list[str]
    """Those of the whole command."""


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
    tables: dict[str, tuple[int, str]]
    """The same of lists without ``--format``."""
    exit_codes: dict[str, int]
    edits: dict[Edit, Edited]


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


def batches(edits: Sequence[Edit]) -> list[list[Edit]]:
    """Edits of different fields share a command, which saves most of the CPU time."""

    def field(edit: Edit) -> str:
        return re.sub("Capability.*", "Capability", edit.field)

    found: list[list[Edit]] = []
    for edit in edits:
        fitting = (
            batch
            for batch in found
            if batch[0].command == edit.command and field(edit) not in map(field, batch)
        )
        if batch := next(fitting, None):
            batch.append(edit)
        else:
            found.append([edit])
    return found


def run_batch(host: Host, batch: Sequence[Edit]) -> dict[Edit, Edited]:
    command, engine = batch[0].command, host.engine
    before = " ".join(edit.before for edit in batch)
    flags = " ".join(edit.flags for edit in batch)

    def ctl(line: str) -> list[str]:
        return re.findall("WARNING: .*", host.ctl(*line.split()).stderr)

    if command == "service update":
        ctl(f"service create -d --no-resolve-image --name edited {before} {IDLE}")
        old = engine.get("/services/edited")["Spec"]
        warnings = ctl(f"service update -d {flags} edited")
        new = engine.get("/services/edited")["Spec"]
        engine.delete("/services/edited")
    elif command == "node update":
        ctl(f"node update {before} m1")
        old, warnings, new = (
            engine.get("/nodes/m1"),
            ctl(f"node update {flags} m1"),
            engine.get("/nodes/m1"),
        )
        engine.post(
            f"/nodes/{new['ID']}/update",
            new["Spec"] | {"Labels": {}},
            version=str(new["Version"]["Index"]),
        )
    elif command == "swarm update":
        paths = [SETTINGS[edit.since] for edit in batch]
        ctl(f"swarm update {before}")
        old = {key: value for path in paths for key, value in engine.get(path).items()}
        warnings = ctl(f"swarm update {flags}")
        new = {key: value for path in paths for key, value in engine.get(path).items()}
        lists = new.keys() & {"Constraints", "TrustedProxies", "ProxyProtocolPeers"}
        if routers := {f"Remove{key}": new[key] for key in lists}:
            engine.post(SETTINGS["0.3.0"], routers)
    else:
        old, warnings = {}, ctl(f"container create --name edited {flags} hello:1")
        new = engine.get("/containers/edited/json")
        engine.delete("/containers/edited")

    def at(value: Any, edit: Edit) -> Any:
        for key in edit.field.split("."):
            value = (value or {}).get(key)
        return value or None

    return {edit: Edited(at(old, edit), at(new, edit), warnings) for edit in batch}


def run_edits(host: Host, version: str) -> dict[Edit, Edited]:
    known = [edit for edit in EDITS if version not in SINCE_0_2_0 or edit.since <= version]
    return {edit: one for batch in batches(known) for edit, one in run_batch(host, batch).items()}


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
    tables, failing = ((), ()) if is_first else ((*LISTS, *LISTS_SINCE_0_2_0), EXIT_CODES)
    lists = [f"{one} --format json" for one in tables or LISTS]
    inspect, info = f"inspect {' '.join(names)}", "info --format json"
    commands = [inspect, info, *lists, *QUIET_LISTS, *tables, *failing]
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
        tables={one: results[one] for one in tables},
        exit_codes={one: results[one][0] for one in failing},
        edits={},
    )


@pytest.fixture(scope="module")
def seen() -> dict[str, Seen]:
    found, scripts = {}, (*WAITING, *WAITING_SINCE_0_2_0)
    with lab(f"swarmd-s{os.getpid()}", ("m1",)) as cluster:
        host = cluster["m1"]
        host.release = former_release.checkout(V0_1_0 if IS_EXHAUSTIVE else V0_2_0)
        cluster.start()
        create_objects(host)
        if IS_EXHAUSTIVE:
            found["0.1.0"] = look(host, run_scripts(host, WAITING), is_first=True)
            upgrade(host, former_release.checkout(V0_2_0), "0.2.0")
        found["0.2.0"] = look(host, run_scripts(host, scripts))
        found["0.2.0"].edits.update(run_edits(host, "0.2.0"))
        for version, commit in (("0.3.0", V0_3_0), ("0.4.0", V0_4_0)):
            upgrade(host, former_release.checkout(commit), version)
            found[version] = look(host, {})  # its scripts give what those of 0.2.0 give
            found[version].edits.update(run_edits(host, version))
        upgrade(host, TODAY, VERSION)
        found["today"] = look(host, {})  # before another deploy changes the stack's history
        found["today"].texts.update(run_scripts(host, scripts))
        found["today"].edits.update(run_edits(host, VERSION))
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


@pytest.mark.parametrize("release", SINCE_0_2_0)
def test_exit_codes_are_the_same(seen: dict[str, Seen], release: str) -> None:
    assert seen["today"].exit_codes == seen[release].exit_codes
    assert set(seen[release].exit_codes.values()) > {0, 1, 2}


@pytest.mark.parametrize("release", SINCE_0_2_0)
def test_tables_keep_their_columns_and_get_new_ones_last(
    seen: dict[str, Seen], release: str
) -> None:
    for command, (code, text) in seen[release].tables.items():
        code_today, text_today = seen["today"].tables[command]
        old, new = (re.split(r"\s{2,}", one.splitlines()[0].strip()) for one in (text, text_today))
        if inserted := INSERTED_COLUMNS.get((release, command)):
            new.remove(inserted)
        assert (code_today, new[: len(old)]) == (code, old), command


@pytest.mark.parametrize("release", [*SINCE_0_2_0, "today"])
def test_the_standard_output_of_a_list_has_only_its_table(
    seen: dict[str, Seen], release: str
) -> None:
    for command, (_, text) in seen[release].tables.items():
        rows = seen[release].lists[f"{command} --format json"][1]
        has_more = len(text.splitlines()) != 1 + len(rows)
        assert has_more == ((release, command) in ADVICE_ON_STDOUT), text


def test_an_edit_gives_the_same_result_unless_the_difference_is_accepted(
    seen: dict[str, Seen],
) -> None:
    for edit, today in seen["today"].edits.items():
        results = {one: seen[one].edits[edit].after for one in SINCE_0_2_0 if one >= edit.since}
        differing = " ".join(one for one, result in results.items() if result != today.after)
        assert differing == edit.differs_from, (edit, results, today.after)


def test_only_an_accepted_difference_gets_a_warning(seen: dict[str, Seen]) -> None:
    for batch in batches(EDITS):
        warnings = seen["today"].edits[batch[0]].warnings
        for edit in batch:
            assert bool(edit.differs_from) == bool(edit.warning or edit.harmless), edit
            assert not edit.warning or any(edit.warning in one for one in warnings), (
                edit,
                warnings,
            )
        earlier = seen["0.3.0"].edits[batch[0]].warnings
        expected = [edit.warning for edit in batch if edit.warning]
        for one in set(warnings).difference(earlier):
            assert any(part in one for part in expected), one


def test_every_add_and_rm_flag_has_an_edit_that_changes_its_field(seen: dict[str, Seen]) -> None:
    """Commands that create something share their flags, so one of them stands for all."""

    def key(command: str, flag: str) -> tuple[str, str]:
        return command if command.endswith("update") else "create", flag

    declared = {
        key(name, parameter.label)
        for name, command in COMMANDS.items()
        if name != "access update"  # test_access_update.py tries each flag
        for parameter in command.parameters
        if parameter.multiple and re.fullmatch("--.+-(add|rm|drop)", parameter.label)
    }
    changing = {
        key(edit.command, word.partition("=")[0])
        for edit, result in seen["today"].edits.items()
        for word in edit.flags.split()
        if result.after != result.before
    }
    assert declared
    assert declared - changing == set()
