"""``service update`` and ``node update`` beside the docker CLI 29: the same object and flags give the same spec."""

import json
import random
import re
import subprocess
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from cli.swarmctl.flags.list_updates import implied_ports
from cli.swarmctl.flags.ports import publish_service
from cli.swarmctl.flags.service_files import with_ids
from cli.swarmctl.flags.service_flags import created
from common.model.engine_json import parse, render
from common.model.service import ServiceSpec
from integration.support.docker_clients import DOCKER
from tests.support.swarmctl_commands import COMMANDS
from tests.support.unix_api import Answer, UnixApi

pytestmark = pytest.mark.skipif(DOCKER is None, reason="the docker CLI 29 is not installed")
with_fixtures = settings(suppress_health_check=list(HealthCheck))
Flags = dict[str, list[str]]
VERSION = "1.50"
PAIRS, KEYS = "a=1 a=2 b=1 b= c=x=y", "a b c d a=1"
CAPABILITIES = "ALL all CHOWN cap_chown NET_ADMIN CAP_NET_ADMIN sys_admin"
PORTS = (
    "80 8080:80 8081:80 8080:80/udp 53:53/udp 53:53 9000-9001:90-91 "
    "published=8080,target=80,mode=host target=53,protocol=udp"
)
FLAGS = {
    "env": (PAIRS, KEYS),
    "label": (f"{PAIRS} d", KEYS),
    "container-label": (f"{PAIRS} d", KEYS),
    "sysctl": (PAIRS, KEYS),
    "constraint": ("node.role==worker node.labels.a==1 node.labels.a!=2",) * 2,
    "placement-pref": ("spread=node.labels.a spread=node.labels.b spread=node.labels.c",) * 2,
    "mount": ("src=one,dst=/a type=tmpfs,dst=/b type=bind,src=/x,dst=/c,ro", "/a /b /c /d one"),
    "secret": ("a source=a,target=x source=b,target=y,mode=0400", "a b x"),
    "config": ("a source=a,target=/x source=b,target=/y,uid=5", "a b /x"),
    "publish": (PORTS, f"{PORTS} 53 80/udp 90-91 91 target=80,mode=host"),
    "network": ("a name=b,alias=x c", "a b c id-a"),
    "host": ("a:10.0.0.1 a:10.0.0.2 b:10.0.0.1 c:fd00::1", "a b d a:10.0.0.1 b:10.0.0.2 c:fd00::1"),
    "dns": ("10.0.0.1 10.0.0.2 fd00::1", "10.0.0.1 10.0.0.2 fd00::1 fd00:0::1"),
    "dns-search": ("a.test b.test c.test",) * 2,
    "dns-option": ("ndots:1 ndots:2 rotate", "ndots:1 ndots rotate"),
    "group": ("audio video 10",) * 2,
    "ulimit": ("nofile=1:2 nofile=3 core=-1 nproc=5", "nofile core nproc nofile=3"),
    "generic-resource": ("gpu=1 ssd=2 fpga=3", "gpu ssd"),
}
"""The values of ``--NAME`` and ``--NAME-add``, and those of ``--NAME-rm``."""
FILES = [{"ID": f"id-{name}", "Spec": {"Name": name}} for name in "ab"]
ORDERED = ("Preferences", "Args")
"""docker sorts or shuffles the other lists; swarmctl keeps their order."""


def some(rng: random.Random, values: str, most: int = 2) -> list[str]:
    return rng.sample(values.split(), rng.randint(0, most))


def without_documented_differences(before: Flags, flags: Flags) -> None:
    """docker refuses the first two. It removes a mount or an existing port that is both removed and added.

    It keeps a port that ``--publish-rm`` names only by its target, unless that is a TCP ingress port.
    """
    ports = [port for text in before["publish"] for port in publish_service(text)]
    resources = str(before["generic-resource"])
    excluded: dict[str, Callable[[str], bool]] = {
        "network-add": lambda text: text in before["network"],
        "generic-resource-rm": lambda text: text not in resources,
        "mount-rm": lambda text: text in str(flags["mount-add"]),
        "publish-rm": lambda text: bool(implied_ports(ports, [text])),
        "publish-add": lambda text: text in before["publish"] and bool(flags["publish-rm"]),
    }
    for name, is_excluded in excluded.items():
        flags[name] = [text for text in flags[name] if not is_excluded(text)]


def service_and_flags(rng: random.Random) -> tuple[dict[str, Any], list[str]]:
    before = {name: some(rng, added, 3) for name, (added, _) in FLAGS.items()}
    before |= {name: some(rng, CAPABILITIES, 3) for name in ("cap-add", "cap-drop")}
    spec = with_ids(created("web", "hello:1", (), before), lambda *_: FILES)
    task = spec["TaskTemplate"]
    task["ContainerSpec"].setdefault("Hosts", []).append("10.0.0.2 b d a")
    for network in task.get("Networks", ()):
        network["Target"] = f"id-{network['Target']}"
    flags = {name: some(rng, f"{CAPABILITIES} RESET") for name in ("cap-add", "cap-drop")}
    for name, (added, removed) in FLAGS.items():
        flags[f"{name}-add"], flags[f"{name}-rm"] = some(rng, added), some(rng, removed)
    without_documented_differences(before, flags)
    words = [f"--{name}={value}" for name, values in flags.items() for value in values]
    rng.shuffle(words)
    return render(parse(ServiceSpec, spec)), words


def serve(api: UnixApi, request: str, body: object) -> None:
    method, path = request.split()
    answer = Answer(body=body, headers={"Connection": "close", "API-Version": VERSION})
    for prefix in ("", f"/v{VERSION}"):
        api.answer(f"{method} {prefix}{path}", answer)


def sent_by_both(api: UnixApi, run: Callable[..., Any], words: list[str]) -> list[Any]:
    """The spec that docker sends and the one that swarmctl sends; None for a command that fails."""

    def docker() -> int:
        environment = {"DOCKER_HOST": api.host, "HOME": str(api.path.parent)}
        return subprocess.run([str(DOCKER), *words], env=environment, check=False).returncode

    serve(api, "HEAD /_ping", None)
    specs = []
    for program in (docker, lambda: run(*words)[0]):
        api.requests.clear()
        code = program()
        bodies = [one.json for one in api.requests if one.method == "POST"]
        specs.append(None if code else bodies[-1] if bodies else "unchanged")
    return specs


def fields(value: Any, path: str = "") -> dict[str, Any]:
    """The fields that are not empty, by path. A repeated item of a list has no effect."""
    if isinstance(value, dict) and not path.endswith(("Labels", "Sysctls")):
        return {k: v for key in value for k, v in fields(value[key], f"{path}.{key}").items()}
    if isinstance(value, list):
        value = [*dict.fromkeys(json.dumps(item, sort_keys=True) for item in value)]
        value = value if path.endswith(ORDERED) else sorted(value)
    return {path: value} if value else {}


def test_every_flag_is_compared(api: UnixApi) -> None:
    compared = {f"--{name}-{suffix}" for name in FLAGS for suffix in ("add", "rm")}
    environment = {"DOCKER_HOST": api.host, "HOME": str(api.path.parent)}
    serve(api, "HEAD /_ping", None)
    usage = subprocess.check_output([str(DOCKER), "service", "update", "--help"], env=environment)
    ours = " ".join(flag for one in COMMANDS["service update"].parameters for flag in one.flags)
    for text, own in ((usage.decode(), set()), (ours, {"--route-add", "--route-rm"})):
        listed = set(re.findall(r"--[a-z-]+-(?:add|rm|drop)\b", text))
        assert listed == compared | {"--cap-add", "--cap-drop"} | own


@settings(with_fixtures, max_examples=30)
@given(seed=st.integers(0, 2**32))
def test_service_update(api: UnixApi, run: Callable[..., Any], seed: int) -> None:
    spec, flags = service_and_flags(random.Random(seed))
    serve(api, "GET /services/web", {"ID": "web", "Version": {"Index": 1}, "Spec": spec})
    serve(api, "POST /services/web/update", {})
    serve(api, "GET /secrets", FILES)
    serve(api, "GET /configs", FILES)
    for name in "abc":
        for reference in (name, f"id-{name}"):
            serve(api, f"GET /networks/{reference}", {"Id": f"id-{name}", "Name": name})
    sent = sent_by_both(api, run, ["service", "update", "--detach", *flags, "web"])
    theirs, ours = (fields(render(parse(ServiceSpec, one))) for one in sent)
    assert ours == theirs, (spec, flags)


@settings(with_fixtures, max_examples=15)
@given(seed=st.integers(0, 2**32))
def test_node_update(api: UnixApi, run: Callable[..., Any], seed: int) -> None:
    rng = random.Random(seed)
    spec = {"Labels": dict.fromkeys(some(rng, "a b c", 3), "0"), "Role": "worker"}
    serve(api, "GET /nodes/w1", {"ID": "w1", "Version": {"Index": 1}, "Spec": spec})
    serve(api, "POST /nodes/w1/update", {})
    flags = [f"--label-add={one}" for one in some(rng, f"{PAIRS} d")]
    flags += [f"--label-rm={one}" for one in some(rng, "a b c")]
    theirs, ours = sent_by_both(api, run, ["node", "update", "--role=manager", *flags, "w1"])
    assert ours == theirs, (spec, flags)
