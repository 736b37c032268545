"""Devices by the Container Device Interface, for containers by hand and for tasks; and what ``info`` tells of them."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from integration.conftest import make_host
from integration.support.host import NOT_PULLED, Host, wait_for

HOOK = """#!/bin/sh
bundle=$(sed 's/.*"bundle":"\\([^"]*\\)".*/\\1/')
root=$(sed 's/.*"root":{"path":"\\([^"]*\\)".*/\\1/' "$bundle/config.json")
[ -d "$root/vendor" ] && echo "$*" > "$root/made-by-hook"
"""
RUN = ("run", "--rm", "--network", "none", "--no-healthcheck")


def gpu(number: int) -> dict[str, object]:
    """A harmless device in the place of a processor."""
    nodes = [{"path": f"/dev/gpu{number}", "hostPath": "/dev/zero"}]
    return {"name": str(number), "containerEdits": {"deviceNodes": nodes}}


@pytest.fixture(name="node", scope="module")
def make_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Host]:
    """A swarm of one node with two devices, which it offers to services."""
    directory: Path = tmp_path_factory.mktemp("cdi")
    vendor = directory / "vendor"
    vendor.mkdir()
    (vendor / "library").write_text("of the vendor\n")
    hook = directory / "hook"
    hook.write_text(HOOK)
    hook.chmod(0o755)
    common = {
        "env": ["VENDOR=here"],
        "mounts": [{"hostPath": str(vendor), "containerPath": "/vendor", "options": ["ro", "rbind"]}],
        "hooks": [{"hookName": "createContainer", "path": str(hook), "args": ["hook", "link", "a"]}],
    }  # fmt: skip
    specification = {
        "cdiVersion": "0.6.0", "kind": "example.com/gpu", "containerEdits": common, "devices": [gpu(0), gpu(1)],
    }  # fmt: skip
    (directory / "example.json").write_text(json.dumps(specification))
    offered = (f"--node-generic-resource=example.com/gpu={number}" for number in (0, 1))
    made = make_host("--cdi-spec-dir", str(directory), *offered)
    try:
        made.init()
        made.import_hello("1")
    except BaseException:
        made.erase()
        raise
    yield made
    made.remove()


SCRIPT = "echo $VENDOR; cat /vendor/library /made-by-hook; touch /vendor/x 2>/dev/null || echo refused; ls /dev | grep gpu; head -c 2 /dev/gpu? | wc -c"  # noqa: E501
GIVEN = {
    "by name": ("--device", "example.com/gpu=1"),
    "by number": ("--gpus", "device=1"),
}


@pytest.mark.parametrize("flags", GIVEN.values(), ids=GIVEN)
def test_a_container_gets_all_that_a_device_needs(node: Host, flags: tuple[str, ...]) -> None:
    said = node.ctl(*RUN, *flags, "hello:1", "/bin/sh", "-c", SCRIPT).stdout.splitlines()
    assert said == ["here", "of the vendor", "link a", "refused", "gpu1", "2"]


COUNTED = {
    "all": ["gpu0", "gpu1"],
    "1": ["gpu0"],
    '"capabilities=compute,utility"': ["gpu0"],
}


@pytest.mark.parametrize(("text", "expected"), COUNTED.items(), ids=COUNTED)
def test_gpus_by_number(node: Host, text: str, expected: list[str]) -> None:
    said = node.ctl(*RUN, "--gpus", text, "hello:1", "/bin/sh", "-c", "ls /dev | grep gpu")
    assert said.stdout.split() == expected


REFUSED = {
    "no such device": (
        ("--device", "example.com/gpu=7"),
        "CDI device injection failed: unresolvable CDI devices example.com/gpu=7",
    ),
    "no such vendor": (
        ("--gpus", "driver=other"),
        'could not select device driver "other" with capabilities: [[gpu]]',
    ),
}


@pytest.mark.parametrize(("flags", "reason"), REFUSED.values(), ids=REFUSED)
def test_refused_is(node: Host, flags: tuple[str, ...], reason: str) -> None:
    refused = node.ctl(*RUN, *flags, "hello:1", "true", check=False)
    assert refused.returncode == 125
    assert reason in refused.stderr


def test_info_tells_of_devices_and_resources(node: Host) -> None:
    info = node.api("GET", "/info")
    assert info["DiscoveredDevices"] == [
        {"Source": "cdi", "ID": "example.com/gpu=0"},
        {"Source": "cdi", "ID": "example.com/gpu=1"},
    ]
    assert len(info["CDISpecDirs"]) == 1
    assert info["GenericResources"] == [
        {"NamedResourceSpec": {"Kind": "example.com/gpu", "Value": value}} for value in ("0", "1")
    ]


def test_tasks_get_a_device_each_and_wait_when_none_is_left(node: Host) -> None:
    node.ctl(
        "service", "create", "--name", "train", "--detach", "--replicas", "3", *NOT_PULLED,
        "--generic-resource", "example.com/gpu=1", "--no-healthcheck", "hello:1",
        "/bin/sh", "-c", "ls /dev | grep gpu; cat /made-by-hook; env | grep DOCKER_RESOURCE; exec sleep 1000",
    )  # fmt: skip
    wait_for("two tasks to run", lambda: len(node.running("train")) == 2)
    (waiting,) = (task for task in node.tasks("train") if task["Status"]["State"] != "running")
    assert waiting["Status"]["State"] == "pending"
    assert "insufficient resources" in waiting["Status"]["Err"]
    expected = [
        "DOCKER_RESOURCE_EXAMPLE_COM_GPU=0", "DOCKER_RESOURCE_EXAMPLE_COM_GPU=1",
        "gpu0", "gpu1", "link a", "link a",
    ]  # fmt: skip

    def said() -> list[str]:
        lines = node.ctl("service", "logs", "train").stdout.splitlines()
        return sorted(line.partition("| ")[2] for line in lines)

    wait_for("what both have", lambda: said() == expected)
    node.ctl("service", "rm", "train")
