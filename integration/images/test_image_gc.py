"""Image garbage collection and ``system prune --all-nodes``, judged by the rollbacks that still work."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from integration.support.cluster import Cluster, lab
from integration.support.host import Host, wait_for

REVISIONS_KEPT = 10
SERVE = "trap 'exit 0' TERM; sleep 1000 & wait"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with lab(f"swarmd-gc{os.getpid()}", ("m1", "w1")) as made:
        for host in made.hosts.values():
            host.options = ["--image-gc-max-age", "2s"]
        made.start()
        made.form(managers=("m1",), workers=("w1",))
        made["m1"].import_hello("1")
        yield made


def images(host: Host) -> set[str]:
    return {one["Id"] for one in host.engine.get("/images/json")}


def running_build(host: Host) -> list[str]:
    return [one["Labels"]["build"] for one in host.engine.get("/containers/json")]


def test_images_leave_with_their_revisions_and_rollbacks_work(
    cluster: Cluster, tmp_path: Path
) -> None:
    m1, w1 = cluster["m1"], cluster["w1"]
    built = {}
    for number in range(1, REVISIONS_KEPT + 4):
        (tmp_path / "Dockerfile").write_text(
            f"FROM hello:1\nHEALTHCHECK NONE\nLABEL build={number}\n"
        )
        tags = ["-t", "app", *(["-t", "release:2"] if number == 2 else [])]
        built[number] = m1.docker("build", "-q", *tags, str(tmp_path)).stdout.strip()
        if number == 1:
            m1.ctl(
                "service", "create", "-d", "--name", "app", "--constraint", "node.hostname==w1",
                "--update-monitor", "1ms", "app", "sh", "-c", SERVE,
            )  # fmt: skip
            m1.ctl("swarm", "update", "--task-history-limit", "1")
        else:
            m1.docker(
                "service", "update", "-d", "--force", "--no-resolve-image", "--image", "app", "app"
            )
        wait_for("the deploy", lambda number=number: running_build(w1) == [str(number)])
    kept = {built[number] for number in range(4, REVISIONS_KEPT + 4)}
    base = m1.engine.get("/images/hello:1/json")["Id"]

    wait_for("the worker's collection", lambda: images(w1) == kept)
    wait_for("the manager's collection", lambda: images(m1) == kept | {built[2], base})

    m1.ctl("run", "--name", "stopped", "--node", "w1", built[4], "sh", "-c", ":")
    pruned = m1.ctl("system", "prune", "--all-nodes", "--force").stdout
    assert "w1:\nDeleted Containers:" in pruned
    m1.ctl("service", "rollback", "--to", "4", "app")
    assert running_build(w1) == ["4"]


def test_a_prune_of_all_nodes_fails_if_one_is_unreachable(cluster: Cluster) -> None:
    m1 = cluster["m1"]
    m1.ctl("create", "hello:1")
    cluster.stop("w1")

    pruned = m1.ctl("system", "prune", "--all-nodes", "--force", check=False)

    assert pruned.returncode == 1
    assert "m1:\nDeleted Containers:" in pruned.stdout
    assert pruned.stderr.startswith("w1: Error response from daemon: ")
    cluster.start("w1")
