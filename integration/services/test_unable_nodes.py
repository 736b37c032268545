"""Nodes that cannot run a task: no image, a full disk. Others are asked, and the command line tells the truth."""

import os
from collections.abc import Iterator

import pytest

from integration.support.cluster import Cluster, lab
from integration.support.host import NOT_PULLED, Host, wait_for

HOSTS = ("m1", "w1", "w2", "w3")
DISK_BYTES = 512 * 1024 * 1024


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Four nodes, of which w2 and w3 have the image hello:1."""
    with lab(f"swarmd-u{os.getpid()}", HOSTS, disk_bytes=DISK_BYTES) as made:
        made.start()
        made.form(HOSTS[:1], HOSTS[1:])
        for name in ("w2", "w3"):
            made.hosts[name].import_hello("1")
        yield made


@pytest.fixture
def manager(cluster: Cluster) -> Iterator[Host]:
    host = cluster.hosts["m1"]
    yield host
    for name in host.ctl("service", "ls", "--format", "{{.Name}}").stdout.split():
        host.ctl("service", "rm", name)


def nodes_of(manager: Host, service: str) -> set[str]:
    """The names of the nodes that run a service."""
    shown = manager.ctl(
        "service", "ps", "--filter", "desired-state=running", "--format", "{{.Node}}", service
    )
    return set(shown.stdout.split())


def test_a_service_whose_image_few_nodes_have_converges(manager: Host) -> None:
    done = manager.ctl("service", "create", "--name", "web", *NOT_PULLED, "hello:1")
    assert done.stdout.endswith(" converged\n")
    assert nodes_of(manager, "web") <= {"w2", "w3"}
    refused = [task for task in manager.tasks("web") if task["Status"]["State"] == "rejected"]
    asked = [task["NodeID"] for task in refused]
    assert len(asked) == len(set(asked)), "a node that has refused a task was asked again"


def test_a_service_whose_image_no_node_has_is_given_up(manager: Host) -> None:
    done = manager.ctl("service", "create", "--name", "bad", *NOT_PULLED, "none:1", check=False)
    assert (done.returncode, "Error: No such image: none:1 (" in done.stderr) == (1, True)


def test_a_full_disk_is_seen_and_avoided(cluster: Cluster, manager: Host) -> None:
    def status(name: str) -> str:
        lines = manager.ctl("node", "ls").stdout.splitlines()
        return next(line for line in lines if f" {name} " in line)

    full = cluster.hosts["w3"]
    on_full = ("--constraint", "node.hostname==w3", *NOT_PULLED)
    manager.ctl("service", "create", "--name", "removed", *on_full, "hello:1")
    manager.ctl("service", "rm", "removed")
    wait_for("its container to be removed", lambda: not full.ctl("ps", "-aq").stdout)
    assert (full.data_root / "task-logs").exists()
    full.fill_disk()
    try:
        fault = f"{full.data_root}: No space left on device"

        def is_seen() -> bool:
            full.fill_disk()  # the node may have freed further files of the removed task
            return f"Ready ({fault})" in status("w3")

        wait_for("the full disk to be seen", is_seen)
        assert f"WARNING: {fault}" in full.docker("info").stderr
        assert f"WARNING: {fault}" in full.ctl("info").stdout.splitlines()
        pretty = manager.docker("node", "inspect", "--pretty", "w3").stdout
        assert fault.lower() in pretty.lower()  # docker writes its words large
        manager.ctl("service", "create", "--name", "web", "--replicas", "3", *NOT_PULLED, "hello:1")
        assert nodes_of(manager, "web") == {"w2"}
    finally:
        full.free_disk()
    wait_for("the disk to be well again", lambda: "Ready (" not in status("w3"))
