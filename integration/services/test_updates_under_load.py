"""No request fails while services are updated, scaled or moved; after a lost worker they fail until it is Down.

One service is asked over a new connection each time, the other by clients that keep theirs.
"""

import contextlib
import os
import time
from collections.abc import Iterator
from datetime import datetime

import pytest

from integration.support.cluster import Cluster
from integration.support.exhaustive import IS_EXHAUSTIVE, bound
from integration.support.host import Load, wait_for
from integration.support.network_cluster import (
    HOSTS,
    create,
    places,
    three_hosts,
    verify,
    virtual_ip,
)

REPLICAS = 6
SERVICES = ("web", "kept")
SAYS_AGAIN = "trap 'exit 0' TERM; nc -ll -p 80 -e cat & wait"
PATIENT = ("--stop-grace-period", "30s", "--label", "swarmd.drain=30s")
"""Requests are short, but for a busy machine."""
SETTLED_SECONDS_MAX = 1.0
"""After the node was marked down, until new connections go elsewhere.

In virtual time, for both bounds: test_all_nodes_know_within_a_second_that_the_tasks_of_a_down_node_are_lost in
tests/simulation/test_network_records.py.
"""
TOLD_SECONDS_MAX = 5.0
"""Likewise, until whoever waits on an old one is told, on a busy host; nobody told them before, and they waited on."""


@pytest.fixture(scope="module")
def hosts() -> Iterator[Cluster]:
    with three_hosts(f"swarmd-u{os.getpid()}") as made:
        made["m1"].docker("network", "create", "-d", "overlay", "app")
        common = (
            "--network", "app", "--replicas", str(REPLICAS), "--update-order", "start-first",
            "--update-parallelism", "2", "--restart-delay", "100ms",
        )  # fmt: skip
        create(made, "web", *common, *PATIENT, "--publish", "8080:80")
        says_again = (
            "--health-cmd", "echo | nc 127.0.0.1 80", "--entrypoint", f'sh -c "{SAYS_AGAIN}"',
            "--stop-grace-period", "3s",
        )  # fmt: skip
        create(made, "kept", *common, "--publish", "8082:80", *says_again)
        create(made, "client", "--network", "app", "--constraint", "node.role==manager")
        yield made


@pytest.fixture
def cluster(hosts: Cluster) -> Cluster:
    """With all nodes up and the default heartbeat, also after the test that loses w2."""
    if "w2" not in hosts.running:
        hosts["m1"].ctl("swarm", "update", "--dispatcher-heartbeat", "5s")
        hosts.start("w2")
        wait_for("w2 to be Ready", lambda: "w2" in hosts.ready(hosts["m1"]))
        for name in SERVICES:
            hosts["m1"].wait_running(name)
        verify(hosts)
    return hosts


@contextlib.contextmanager
def load_on_everything(cluster: Cluster, *but: str) -> Iterator[tuple[list[Load], list[Load]]]:
    """On the virtual addresses from within, and on the published ports of all nodes ``but`` some.

    First of clients with a connection for each request, then of those that keep one, to each of the tasks.
    """
    client = places(cluster, "client")[0]
    nodes = [cluster[name] for name in HOSTS if name not in but]

    def loads(service: str, port: int, connections: int, *, kept: bool) -> list[Load]:
        vip = virtual_ip(cluster, service, "app")
        made = [
            client.host.load_from_container(
                client.pid, vip, 80, connections=connections, kept=kept
            ),
            *(node.load(port, connections=connections, kept=kept) for node in nodes),
        ]
        return [stack.enter_context(load) for load in made]

    with contextlib.ExitStack() as stack:
        yield loads("web", 8080, 2, kept=False), loads("kept", 8082, REPLICAS, kept=True)


def test_nothing_fails_by_update_scale_and_drain(cluster: Cluster) -> None:
    manager = cluster["m1"]
    with load_on_everything(cluster) as (fresh, kept):
        for name in SERVICES:
            manager.ctl(
                "service", "update", "--image", "hello:2", "--update-monitor", "100ms", name
            )
        for count in (9, 3, REPLICAS):
            manager.ctl("service", "scale", *(f"{name}={count}" for name in SERVICES))
        manager.ctl("node", "update", "--availability", "drain", "w2")

        def has_moved() -> bool:
            found = [place for name in SERVICES for place in places(cluster, name)]
            return len(found) == 2 * REPLICAS and all(place.node != "w2" for place in found)

        wait_for("the tasks to have moved", has_moved)
        shown = manager.ctl("service", "ps", "--no-trunc", "web").stdout
        assert '"assigned node was drained"' in shown
        manager.ctl("node", "update", "--availability", "active", "w2")
    for load in (*fresh, *kept):
        assert load.failures == []
        assert load.requests > 100
    verify(cluster)


def test_nothing_fails_while_an_update_leads_a_port_elsewhere(cluster: Cluster) -> None:
    manager = cluster["m1"]
    serve = "mkdir -p /www; echo elsewhere >/www/index.html; exec httpd -f -p 90 -h /www"
    create(
        cluster, "moving", "--replicas", "3", "--publish", "8081:80", "--restart-delay", "100ms",
        "--update-order", "start-first", "--update-delay", "1s", *PATIENT,
    )  # fmt: skip
    with contextlib.ExitStack() as stack:
        loads = [stack.enter_context(cluster[name].load(8081, connections=2)) for name in HOSTS]
        manager.ctl(
            "service", "update", "--publish-rm", "80", "--publish-add", "published=8081,target=90",
            "--args", f"sh -c '{serve}'", "--health-cmd", "wget -q -O /dev/null http://127.0.0.1:90/",
            "--update-monitor", "100ms", "moving",
        )  # fmt: skip
    for load in loads:
        assert load.failures == []
        assert "elsewhere" in load.result["pages"]
    manager.ctl("service", "rm", "moving")


def test_nothing_fails_while_tasks_without_a_healthcheck_start_slowly(cluster: Cluster) -> None:
    manager = cluster["m1"]
    create(
        cluster, "slow", "--replicas", "2", "--publish", "8085:80", "--no-healthcheck", "--init",
        "--update-order", "start-first", "--update-parallelism", "2", *PATIENT,
    )  # fmt: skip
    wait_for("it to listen", lambda: all(manager.page(8085, check=False) for _ in range(4)))
    serve = f"sleep {8 if IS_EXHAUSTIVE else 2}; mkdir -p /www; echo slow >/www/index.html; exec httpd -f -h /www"
    with manager.load(8085, connections=2) as load:
        manager.ctl(
            "service", "update", "--args", f"sh -c '{serve}'", "--update-monitor", "500ms", "slow"
        )
    assert load.failures == []
    assert "slow" in load.result["pages"]
    manager.ctl("service", "rm", "slow")


def test_a_port_that_an_update_takes_away_answers_until_all_tasks_are_replaced(
    cluster: Cluster,
) -> None:
    manager = cluster["m1"]
    create(cluster, "leaving", "--replicas", "2", "--publish", "8083:80")

    def answers(port: int) -> set[bool]:
        return {bool(cluster[name].page(port, check=False)) for name in HOSTS for _ in range(4)}

    manager.docker(
        "service", "update", "--detach", "--publish-rm", "80",
        "--publish-add", "published=8084,target=80", "--update-delay", "1h", "leaving",
    )  # fmt: skip
    wait_for("a task to be replaced", lambda: len(manager.tasks("leaving")) > 2)
    manager.wait_running("leaving")
    assert answers(8083) == answers(8084) == {True}
    taken = manager.docker(
        "service", "create", "--name", "other", "--publish", "8083:80", "hello:1", check=False
    )
    assert "port '8083' is already in use by service 'leaving'" in taken.stderr
    manager.ctl("service", "update", "--update-delay", "0s", "--update-monitor", "0s", "leaving")
    wait_for("the former port to be closed", lambda: answers(8083) == {False})
    assert answers(8084) == {True}
    manager.ctl("service", "rm", "leaving")


def test_nothing_fails_when_tasks_no_longer_suit_their_node(cluster: Cluster) -> None:
    manager = cluster["m1"]
    manager.ctl("service", "update", "--force", "--constraint-add", "node.labels.zone!=far", "web")
    assert any(place.node == "w2" for place in places(cluster, "web"))
    with load_on_everything(cluster) as loads:
        manager.ctl("node", "update", "--label-add", "zone=far", "w2")

        def has_moved() -> bool:
            found = places(cluster, "web")
            return len(found) == REPLICAS and all(place.node != "w2" for place in found)

        wait_for("the tasks to have moved", has_moved)
    for load in (*loads[0], *loads[1]):
        assert load.failures == []
    shown = manager.docker("service", "ps", "--no-trunc", "web").stdout
    assert '"assigned node no longer meets constraints"' in shown
    manager.ctl("node", "update", "--label-rm", "zone", "w2")
    verify(cluster)


def test_after_a_lost_worker_failures_end_soon_after_it_is_down(cluster: Cluster) -> None:
    manager = cluster["m1"]
    manager.ctl("swarm", "update", "--dispatcher-heartbeat", "1s")
    for name in SERVICES:
        manager.ctl("service", "update", "--force", "--update-monitor", "100ms", name)
        wait_for("some to run there", lambda: any(p.node == "w2" for p in places(cluster, name)))  # noqa: B023 - called at once
    verify(cluster)  # Kept connections lead to each task then, one after another.
    with load_on_everything(cluster, "w2") as (fresh, kept):
        cluster.power_cut("w2")
        wait_for("it to be Down", lambda: "w2" not in cluster.ready(manager))
        down_at = updated_at(manager.engine.get("/nodes"), "w2")
        if not IS_EXHAUSTIVE:  # A busy node applies the loss late: count from when all have.
            verify(cluster)
            down_at = time.time()
        wait_for("time to have passed", lambda: time.time() > down_at + TOLD_SECONDS_MAX)
    settled_at = down_at + SETTLED_SECONDS_MAX
    for load in (*fresh, *kept):
        assert [one for one in load.failures if begun_at(one) > settled_at] == []
    for load in kept:  # Whoever waited for a lost task was told.
        assert load.slow
        assert max(load.slow) < down_at + bound(TOLD_SECONDS_MAX)


def begun_at(failure: str) -> float:
    """When the request began that failed."""
    return float(failure.split(maxsplit=1)[0])


def updated_at(nodes: list[dict[str, str]], name: str) -> float:
    node = next(one for one in nodes if one["Description"]["Hostname"] == name)  # type: ignore[index]
    return datetime.fromisoformat(node["UpdatedAt"][:26] + "+00:00").timestamp()
