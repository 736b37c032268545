"""A default that is spelled out replaces no task; a setting that no node supports gets a warning."""

from dataclasses import replace
from typing import Any

import pytest

from cli.swarmctl.compose.plan import Action, service_step
from common.model.engine_json import render
from common.model.placement import Placement
from common.model.service import ServiceSpec
from common.services.unsupported import WARNINGS_MAX
from common.specs.service_spec import parse_service_spec
from manager.api.parse import no_effect
from manager.orchestrator import transitions
from manager.orchestrator.spec_changes import Difference, difference
from manager.orchestrator.tasks import is_dirty, new_task
from tests.support.builders import NOW, node, service

Json = dict[str, Any]


def container(**fields: object) -> Json:
    return {"ContainerSpec": {"Image": "hello:1", **fields}}


def mount(kind: str, **fields: object) -> Json:
    source = {"bind": "/host", "volume": "data", "tmpfs": ""}[kind]
    return container(Mounts=[{"Type": kind, "Source": source, "Target": "/data", **fields}])


def driver(name: str, **options: str) -> Json:
    return mount("volume", VolumeOptions={"DriverConfig": {"Name": name, "Options": options}})


def raw(template: Json) -> Json:
    return {"Name": "web", "TaskTemplate": container() | template}


def spec(template: Json) -> ServiceSpec:
    return parse_service_spec(raw(template))


def replaces_task(old: ServiceSpec, new: ServiceSpec) -> bool:
    before = replace(service(), spec=old)
    task = new_task(before, task_id="t", now=NOW, slot=1)
    after = transitions.updated(before, new, [task], NOW)
    return is_dirty(replace(task, spec_version=-1), after, node())


LIMITS = [{"Name": "nofile", "Soft": 1, "Hard": 1}, {"Name": "core"}]
SAME = [
    ({}, container(Isolation="default")),
    ({}, container(Init=False)),
    ({}, container(StopGracePeriod=10**10)),
    ({}, container(Healthcheck={}, DNSConfig={})),
    ({}, container(Privileges={"CredentialSpec": None, "SELinuxContext": {"Disable": False}})),
    ({}, container(Privileges={"Seccomp": {"Mode": "default"}, "AppArmor": {"Mode": "default"}})),
    ({}, {"Runtime": "container", "LogDriver": {}, "Placement": {}}),
    ({}, {"Resources": {"Limits": {}, "Reservations": {}, "MemorySwappiness": -1}}),
    (
        {},
        {"RestartPolicy": {"Condition": "any", "Delay": 5 * 10**9, "MaxAttempts": 0, "Window": 0}},
    ),
    (mount("bind"), mount("bind", Consistency="default", BindOptions={"Propagation": "rprivate"})),
    (mount("tmpfs"), mount("tmpfs", TmpfsOptions={})),
    (mount("volume"), driver("local")),
    (driver("", type="tmpfs", device="tmpfs"), driver("local", type="tmpfs", device="tmpfs")),
    (container(CapabilityAdd=["kill", "BPF"]), container(CapabilityAdd=["CAP_BPF", "CAP_KILL"])),
    (container(Ulimits=LIMITS), container(Ulimits=LIMITS[::-1])),
]
DIFFERENT = [
    ({}, container(Init=True)),
    ({}, container(User="root")),
    ({}, container(StopSignal="SIGTERM")),
    ({}, container(StopGracePeriod=0)),
    ({}, container(Healthcheck={"Interval": 30 * 10**9})),
    ({}, container(Privileges={"Seccomp": {"Mode": "unconfined"}})),
    ({}, container(Privileges={"AppArmor": {"Mode": "disabled"}})),
    ({}, container(Privileges={"NoNewPrivileges": True})),
    ({}, {"LogDriver": {"Name": "json-file"}}),
    ({}, {"Resources": {"MemorySwappiness": 0}}),
    ({}, {"RestartPolicy": {"Delay": 0}}),
    (mount("bind"), mount("bind", BindOptions={"Propagation": "rshared"})),
    (mount("volume"), driver("local", type="tmpfs", device="tmpfs")),
    (container(CapabilityAdd=["KILL"]), container(CapabilityDrop=["KILL"])),
]


@pytest.mark.parametrize("pair", SAME + DIFFERENT, ids=str)
def test_only_a_change_of_meaning_replaces_tasks(pair: tuple[Json, Json]) -> None:
    differs = pair in DIFFERENT
    for old, new in (pair, pair[::-1]):
        assert replaces_task(spec(old), spec(new)) == differs
        assert (difference(spec(old), spec(new)) is Difference.TASKS) == differs
        step = service_step(render(spec(new)), {"Spec": render(spec(old))}, {})
        assert step.action is (Action.UPDATE if differs else Action.KEEP)


@pytest.mark.parametrize("pair", SAME, ids=str)
def test_nor_does_a_default_beside_a_constraint_that_the_node_meets(
    pair: tuple[Json, Json],
) -> None:
    old, new = map(spec, pair)
    placed = replace(new.task_template, placement=Placement(constraints=("node.id!=other",)))
    assert not replaces_task(old, replace(new, task_template=placed))


UNSUPPORTED = {
    "log driver 'loki'": {"LogDriver": {"Name": "loki"}},
    "volume driver 'rexray'": driver("rexray"),
    "isolation 'hyperv'": container(Isolation="hyperv"),
    "working directory 'app'": container(Dir="app"),
}


@pytest.mark.parametrize("setting", UNSUPPORTED)
def test_what_no_node_supports_gets_a_warning(setting: str) -> None:
    (warning,) = no_effect.of_service(spec(UNSUPPORTED[setting]), {})
    assert warning.startswith(f"no node can run a task with {setting}: ")


def test_supported_settings_get_none() -> None:
    for template in (*(new for _, new in SAME), {"LogDriver": {"Name": "journald"}}):
        assert no_effect.of_service(spec(template), {}) == []


def test_a_fourth_dns_server_gets_a_warning() -> None:
    servers = {"Nameservers": [f"192.0.2.{host}" for host in range(1, 5)]}
    assert no_effect.of_service(spec(container(DNSConfig=servers)), {}) == [
        "DNS server '192.0.2.4' has no effect: only the first 3 are used"
    ]


def test_further_misplaced_labels_are_mentioned() -> None:
    labels = {f"swarmd.x{number}": "" for number in range(WARNINGS_MAX + 2)}
    warnings = no_effect.of_service(spec(container(Labels=labels)), {})
    assert warnings[WARNINGS_MAX:] == ["and more such warnings"]


def test_warnings_are_bounded() -> None:
    mounts = [
        {"Target": f"/{n}", "VolumeOptions": {"DriverConfig": {"Name": f"{n}\n" * 1000}}}
        for n in range(100)
    ]
    warnings = no_effect.of_service(spec(container(Mounts=mounts)), {})
    assert warnings.pop().endswith("more such warnings")
    assert len(warnings) == WARNINGS_MAX
    assert all(len(text) < 300 and text.isprintable() for text in warnings)


ON_SERVICE = "on the service (--label, or deploy.labels in a compose file)"
MISPLACED = {
    "swarmd.sleep.after": f"set it {ON_SERVICE}",
    "swarmd.route.allow.shop.test": f"set it {ON_SERVICE}",
    "swarmd.publish.80.client-address": f"set it {ON_SERVICE}",
    "swarmd.sleep-after": f"did you mean swarmd.sleep.after {ON_SERVICE}?",
    "swarmd.zzzz": "swarmd has no such label",
}


@pytest.mark.parametrize("name", MISPLACED)
def test_a_label_that_a_container_ignores_gets_a_warning(name: str) -> None:
    labels = {name: "1", "swarmd.run.cpu-shares": "2", "other": ""}
    assert no_effect.of_service(spec(container(Labels=labels)), {}) == [
        f"label '{name}' has no effect on a container: {MISPLACED[name]}"
    ]
