from typing import Any

import pytest

from cli.swarmctl.flags.service_flags import COLLECTIONS, created, updated
from cli.swarmctl.flags.update_warnings import update_warnings
from common.model.engine_json import parse
from common.model.service import ServiceSpec

C = ("TaskTemplate", "ContainerSpec")


def at(spec: dict[str, Any], *path: str) -> object:
    found: Any = spec
    for key in path:
        found = found[key]
    return found


CREATED: dict[str, tuple[dict[str, Any], tuple[str, ...], Any]] = {
    "one replica by itself": ({}, ("Mode",), {"Replicated": {"Replicas": 1}}),
    "replicas": ({"replicas": 3}, ("Mode",), {"Replicated": {"Replicas": 3}}),
    "global": ({"mode": "global"}, ("Mode",), {"Global": {}}),
    "a label": ({"label": ("a=b",)}, ("Labels",), {"a": "b"}),
    "when to pull": (
        {"pull": "always", "label": ("a=b",)},
        ("Labels",),
        {"a": "b", "swarmd.pull": "always"},
    ),
    "whether to replace tasks of a node that is down": (
        {"disconnect-replace": "true"},
        ("Labels",),
        {"swarmd.disconnect.replace": "true"},
    ),
    "a limit": (
        {"limit-memory": "1g"},
        ("TaskTemplate", "Resources", "Limits"),
        {"MemoryBytes": 2**30},
    ),
    "a healthcheck": (
        {"health-cmd": "true", "health-interval": "1s"},
        (*C, "Healthcheck"),
        {"Test": ["CMD-SHELL", "true"], "Interval": 10**9},
    ),
    "no healthcheck": ({"no-healthcheck": True}, (*C, "Healthcheck"), {"Test": ["NONE"]}),
    "update settings": (
        {"update-order": "start-first", "update-parallelism": "2"},
        ("UpdateConfig",),
        {"Order": "start-first", "Parallelism": 2},
    ),
    "one at a time unless it is said": (
        {"update-order": "start-first"},
        ("UpdateConfig",),
        {"Order": "start-first", "Parallelism": 1},
    ),
    "a switch": ({"read-only": True}, (*C, "ReadOnly"), True),
    "log options": (
        {"log-opt": ("max-size=1m",)},
        ("TaskTemplate", "LogDriver", "Options"),
        {"max-size": "1m"},
    ),
}


@pytest.mark.parametrize(("given", "path", "expected"), CREATED.values(), ids=CREATED)
def test_creates(given: dict[str, Any], path: tuple[str, ...], expected: object) -> None:
    assert at(created("web", "hello:1", (), given), *path) == expected


def test_the_command_line_of_the_container() -> None:
    assert at(created("", "hello:1", ("sleep", "1"), {}), *C) == {
        "Image": "hello:1",
        "Args": ["sleep", "1"],
    }


SPEC = created(
    "web",
    "hello:1",
    (),
    {
        "env": ("A=1", "B=2"),
        "publish": ("8080:80", "9090:90"),
        "label": ("x=y",),
        "constraint": ("node.role==worker",),
    },
)

UPDATED: dict[str, tuple[dict[str, Any], tuple[str, ...], Any]] = {
    "the image": ({"image": "hello:2"}, (*C, "Image"), "hello:2"),
    "a variable is replaced": ({"env-add": ("A=3",)}, (*C, "Env"), ["B=2", "A=3"]),
    "a variable is removed": ({"env-rm": ("A",)}, (*C, "Env"), ["B=2"]),
    "a label is removed": ({"label-rm": ("x",)}, ("Labels",), {}),
    "a constraint is removed": (
        {"constraint-rm": ("node.role==worker",)},
        ("TaskTemplate", "Placement", "Constraints"),
        [],
    ),
    "force": ({"force": True}, ("TaskTemplate", "ForceUpdate"), 1),
    "replicas": ({"replicas": 5}, ("Mode", "Replicated", "Replicas"), 5),
}


@pytest.mark.parametrize(("given", "path", "expected"), UPDATED.values(), ids=UPDATED)
def test_updates(given: dict[str, Any], path: tuple[str, ...], expected: object) -> None:
    assert at(updated(SPEC, given), *path) == expected


def test_a_port_is_moved_and_another_removed_by_target() -> None:
    spec = updated(SPEC, {"publish-add": ("8081:80",), "publish-rm": ("90", "80")})
    assert [
        (port["PublishedPort"], port["TargetPort"]) for port in spec["EndpointSpec"]["Ports"]
    ] == [(8081, 80)]


CHANGES: list[tuple[dict[str, Any], dict[str, Any], dict[str, Any]]] = [
    ({"cap-add": ("sys_admin",)}, {"cap-drop": ("SYS_ADMIN",)}, {}),
    ({"cap-drop": ("chown", "kill")}, {"cap-drop": ("RESET",)}, {}),
    ({"host": ("db:10.0.0.1",)}, {"host-rm": ("db",)}, {}),
    ({"publish": ("53:53",)}, {"publish-add": ("53:53/udp",)}, {"publish": ("53:53", "53:53/udp")}),
    ({"publish": ("53:53", "53:53/udp")}, {"publish-rm": ("53/udp",)}, {"publish": ("53:53",)}),
    (
        {"publish": ("80:80",)},
        {"publish-rm": ("80",), "publish-add": ("80:80",)},
        {"publish": ("80:80",)},
    ),
    ({"env": ("A=1", "B=2")}, {"env-add": ("A=1",)}, {"env": ("A=1", "B=2")}),
    (
        {"mount": ("src=old,dst=/a",)},
        {"mount-rm": ("/a",), "mount-add": ("src=new,dst=/a",)},
        {"mount": ("src=new,dst=/a",)},
    ),
    (
        {"log-driver": "local", "log-opt": ("max-size=1m",)},
        {"log-driver": "journald"},
        {"log-driver": "journald"},
    ),
    ({"no-healthcheck": True}, {"health-interval": "1s"}, {"health-interval": "1s"}),
]


@pytest.mark.parametrize(("before", "flags", "after"), CHANGES, ids=str)
def test_an_update_gives_the_spec_of_a_new_service(
    before: dict[str, Any], flags: dict[str, Any], after: dict[str, Any]
) -> None:
    spec = updated(created("web", "hello:1", (), before), flags)
    assert parse(ServiceSpec, spec) == parse(ServiceSpec, created("web", "hello:1", (), after))


UDP, HOST = "53:53/udp", "mode=host,published=82,target=82"
RM_UDP = "--publish-rm target=53,protocol=udp,mode=ingress"
RM_HOST = "--publish-rm target=82,protocol=tcp,mode=host"
TWO = ["81:80", "91:80"]
RM_80 = "--publish-rm target=80,protocol=tcp,mode=ingress"
ADD_91 = "--publish-add published=91,target=80,protocol=tcp,mode=ingress"
PORT_CHANGES = [
    ([UDP, HOST], {"publish-rm": ["53", "82"]}, [], [f"to be exact, use {RM_UDP}", RM_HOST]),
    ([UDP, HOST], {"publish-rm": ["target=53", "82/tcp"]}, [], [RM_UDP, RM_HOST]),
    ([UDP, "54:54"], {"publish-rm": ["53-54"]}, [], ["53/udp in mode ingress was removed"]),
    ([UDP], {"publish-rm": ["53/tcp"]}, [UDP], [f"port 53/udp is still published: use {RM_UDP}"]),
    ([HOST], {"publish-rm": ["target=82,mode=ingress"]}, [HOST], [f"published: use {RM_HOST}"]),
    ([UDP, "53:53"], {"publish-rm": ["53", "53"]}, [UDP], [f"still published: use {RM_UDP}"]),
    ([UDP, "53:53"], {"publish-rm": ["53/udp"]}, ["53:53"], []),
    ([UDP, "53:53"], {"publish-rm": ["53", "53/udp"]}, [], []),
    ([UDP], {"publish-rm": ["53"], "publish-add": [UDP]}, [UDP], []),
    (["81:80"], {"publish-add": ["91:80"]}, ["81:80", "91:80"], ["81/tcp is still published for"]),
    ([UDP], {"publish-add": ["53:53"]}, [UDP, "53:53"], [f"repeat the command with {RM_UDP}"]),
    (
        TWO,
        {"publish-add": ["71:80"]},
        [*TWO, "71:80"],
        [f"with {RM_80} {ADD_91}", "91/tcp is still"],
    ),
    (TWO, {"publish-rm": ["81"]}, TWO, [f"81/tcp is still published: use {RM_80} {ADD_91}"]),
    (TWO, {"publish-rm": ["80"], "publish-add": [ADD_91.split()[1]]}, ["91:80"], []),
    (TWO, {"publish-rm": ["published=81,target=80"]}, [], [f"to publish it again, use {ADD_91}"]),
    (TWO, {"publish-rm": ["81:80", "91:80"]}, [], []),
    (TWO, {"publish-rm": ["80"]}, [], []),
    (["81:80"], {"publish-add": ["91:80"], "publish-rm": ["80"]}, ["91:80"], []),
    (["81:80"], {"publish-add": ["81:80", "91:80", UDP]}, ["81:80", "91:80", UDP], []),
]


def assert_warnings(present, flags, parts):
    warnings = update_warnings(present, updated(present, flags), flags)
    assert len(warnings) == len(parts), warnings
    assert all(part in text for part, text in zip(parts, warnings, strict=True)), warnings


@pytest.mark.parametrize(("before", "flags", "after", "warnings"), PORT_CHANGES, ids=str)
def test_no_port_stays_open_or_closes_unexpectedly_without_a_warning(
    before, flags, after, warnings
):
    present, expected = (created("web", "x", (), {"publish": one}) for one in (before, after))
    ports = expected.get("EndpointSpec", {}).get("Ports", [])
    assert updated(present, flags)["EndpointSpec"]["Ports"] == ports
    assert_warnings(present, flags, warnings)


@pytest.mark.parametrize(
    "row", [one for one in COLLECTIONS if one.removes_last], ids=lambda one: one.flag
)
def test_a_removal_that_wins_over_an_addition_gets_a_warning(row):
    added, removed = ("gpu=2", "gpu") if row.flag == "generic-resource" else ("a", "a")
    present = created("web", "x", (), {row.flag: [added]})
    flags = {f"{row.flag}-add": [added], f"{row.flag}-rm": [removed]}
    assert at(updated(present, flags), *row.path) == []
    assert_warnings(present, flags, [f"use only --{row.flag}-add {added}"])
    assert_warnings(present, flags | {f"{row.flag}-rm": ["other"]}, [])


SIDE_EFFECTS = [
    ({"cap-drop": ["net_admin"]}, {"cap-add": ["net_admin"]}, ["repeat --cap-add CAP_NET_ADMIN"]),
    ({"cap-add": ["chown"]}, {"cap-drop": ["chown"]}, ["repeat --cap-drop CAP_CHOWN"]),
    ({}, {"cap-add": ["chown"], "cap-drop": ["chown"]}, ["use only --cap-drop CAP_CHOWN"]),
    ({"cap-drop": ["ALL"]}, {"cap-add": ["chown", "RESET"], "cap-drop": ["kill"]}, []),
    ({"log-driver": "local", "log-opt": ["a=1"]}, {"log-driver": "journald"}, ["removed (a)"]),
    ({"log-driver": "local", "log-opt": ["a=1"]}, {"log-driver": "none", "log-opt": ["a=2"]}, []),
    ({"no-healthcheck": True}, {"health-retries": "1"}, ["--health-retries has enabled"]),
    ({"no-healthcheck": True}, {"health-cmd": "true"}, []),
]


@pytest.mark.parametrize(("before", "flags", "warnings"), SIDE_EFFECTS, ids=str)
def test_a_flag_that_does_less_or_more_than_it_says_gets_a_warning(before, flags, warnings):
    assert_warnings(created("web", "x", (), before), flags, warnings)


NEAR_MISSES: dict[str, tuple[dict[str, Any], list[str]]] = {
    "the published port": (
        {"publish-rm": ("8080",)},
        ["port 8080/tcp is still published: use --publish-rm target=80,protocol=tcp,mode=ingress"],
    ),
    "a constraint with other spaces": (
        {"constraint-rm": ("node.role==worker",)},
        ["constraint node.role == worker is still set: use --constraint-rm 'node.role == worker'"],
    ),
    "a target with a slash": ({"mount-rm": ("/d/",)}, ["/d is still mounted: use --mount-rm /d"]),
    "the source": ({"mount-rm": ("data",)}, ["/d is still mounted: use --mount-rm /d"]),
    "a target that is also the source of another mount": ({"mount-rm": ("/d",)}, []),
    "a replaced mount": ({"mount-rm": ("data",), "mount-add": ("src=other,dst=/d",)}, []),
    "exact values": ({"publish-rm": ("80",), "constraint-rm": ("node.role == worker",)}, []),
    "absent items": ({"publish-rm": ("81",), "constraint-rm": ("a==b",), "mount-rm": ("/x",)}, []),
}


@pytest.mark.parametrize(("flags", "expected"), NEAR_MISSES.values(), ids=NEAR_MISSES)
def test_a_removal_that_narrowly_misses_gets_a_warning(
    flags: dict[str, Any], expected: list[str]
) -> None:
    before = {
        "publish": ("8080:80",),
        "constraint": ("node.role == worker",),
        "mount": ("src=data,dst=/d", "type=bind,src=/d,dst=/e"),
    }
    present = created("web", "hello:1", (), before)
    assert update_warnings(present, updated(present, flags), flags) == expected


def test_an_update_leaves_the_former_spec_alone() -> None:
    before = repr(SPEC)
    updated(SPEC, {"env-add": ("C=1",), "image": "x", "force": True})
    assert repr(SPEC) == before


REFUSED: dict[str, dict[str, Any]] = {
    "replicas of a global service": {"mode": "global", "replicas": 2},
    "both kinds of health flags": {"no-healthcheck": True, "health-cmd": "true"},
    "a duration that is none": {"restart-delay": "soon"},
}


@pytest.mark.parametrize("given", REFUSED.values(), ids=REFUSED)
def test_refuses(given: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match=r"replicas|conflicts|invalid"):
        created("web", "hello:1", (), given)
