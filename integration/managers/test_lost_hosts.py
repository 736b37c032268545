"""Hosts that lose their power under load: the others lead to the tasks that are left."""

import contextlib
import os
import time
from collections.abc import Iterator, Sequence

import pytest

from integration.support.cluster import Cluster, lab
from integration.support.host import Load, wait_for
from integration.support.links import inside, run
from integration.support.network_cluster import places, verify, virtual_ip

MANAGERS, WORKERS = ("m1", "m2", "m3"), ("w1",)
FAILED_SECONDS_MAX = 3.0
"""From a host's end to the last request that fails.

In virtual time: test_a_node_that_stops_to_answer_is_suspected_within_two_seconds_whenever_it_does in
tests/worker/dataplane/test_failure_detector.py.
"""
PATIENCE_SECONDS = 1.0
"""Of each request."""
WATCHED_SECONDS = 10.0
"""After a host's end: a node is called down later than that."""

SPOKEN_SECONDS = 2.0
"""In which each kept connection is used again."""
NEVER_DOWN = {"Dispatcher": {"HeartbeatPeriod": 600 * 10**9}}
REQUESTS_IN_A_ROW = 32
"""Enough for each of the four tasks to get one."""


@contextlib.contextmanager
def swarm(spec: object = None) -> Iterator[Cluster]:
    """With a task of the service on each host, published and on a network of its own."""
    with lab(f"swarmd-h{os.getpid()}", (*MANAGERS, *WORKERS)) as made:
        made.start()
        made.form(MANAGERS, WORKERS, spec)
        for host in made.hosts.values():
            host.import_hello("1")
        manager = made["m1"]
        manager.docker("network", "create", "-d", "overlay", "app")
        manager.docker(
            "service", "create", "--detach", "--name", "web", "--mode", "global",
            "--network", "app", "--publish", "8080:80", "hello:1",
        )  # fmt: skip
        manager.wait_running("web")
        verify(made)
        wait_until_probed(made, "m1", "w1")
        yield made


def wait_until_probed(cluster: Cluster, asking: str, asked: str) -> None:
    """A node that has never answered a probe is never suspected."""
    host = cluster[asking]
    host.inside(
        "nft",
        "add table ip test; add chain ip test in { type filter hook input priority -10; }; "
        f"add rule ip test in ip saddr {cluster[asked].address} icmp type echo-reply counter",
    )
    listing = ("nft", "list", "table", "ip", "test")
    wait_for("an answered probe", lambda: "packets 0 " not in host.inside(*listing).stdout)
    host.inside("nft", "delete", "table", "ip", "test")


def failed_seconds(load: Load, since: float) -> float:
    """How long after a moment the last request was sent that failed."""
    sent = [float(failure.split()[0]) for failure in load.failures]
    assert load.requests > 100
    assert all(moment > since - PATIENCE_SECONDS for moment in sent), load.failures
    return max((moment - since for moment in sent), default=0.0)


def lose(cluster: Cluster, lost: str) -> dict[str, float]:
    """Cuts a host's power, and tells how long requests fail at another: at its published port, and by its network."""
    asked = next(name for name in MANAGERS if name != lost)
    address = virtual_ip(cluster, "web", "app")
    here = next(place for place in places(cluster, "web") if place.node == asked)
    host = cluster[asked]
    with (
        host.load(seconds=PATIENCE_SECONDS) as published,
        host.load_from_container(here.pid, address, 80, seconds=PATIENCE_SECONDS) as within,
    ):
        cut_at = time.time()
        cluster.power_cut(lost)
        time.sleep(WATCHED_SECONDS)
    return {
        "published": failed_seconds(published, cut_at),
        "within": failed_seconds(within, cut_at),
    }


def check_a_false_alarm_costs_no_connection(cluster: Cluster) -> None:
    """A cable that is unplugged for a moment: long enough to be noticed, too short to be down."""
    manager = cluster["m1"]
    manager.docker(
        "service", "create", "--detach", "--name", "kept", "--mode", "global", "--publish",
        "8082:80", "--no-healthcheck", "--stop-grace-period", "1s", "--entrypoint", "nc",
        "hello:1", "-ll", "-p", "80", "-e", "cat",
    )  # fmt: skip
    manager.wait_running("kept")
    verify(cluster)

    def said(words: str) -> bool:
        return any("plane" in line and words in line for line in manager.tail(400).splitlines())

    with manager.load(8082, connections=2 * len(cluster.hosts), kept=True) as load:
        cluster.cut("w1")
        wait_for("it to be suspected", lambda: said("is not responding"))
        cluster.heal("w1")
        wait_for("it to answer again", lambda: said("is responding again"))
        time.sleep(SPOKEN_SECONDS)
    assert load.failures == []
    assert load.result["pages"].keys() == {"again"}
    manager.docker("service", "rm", "kept")


def check_requests_avoid(cluster: Cluster, lost: str) -> None:
    """Cuts a host's power, and waits until no request fails at another: at its published port, and by its network."""
    asked = next(name for name in MANAGERS if name != lost)
    address = virtual_ip(cluster, "web", "app")
    here = next(place for place in places(cluster, "web") if place.node == asked)
    wait_until_probed(cluster, asked, lost)
    cluster.power_cut(lost)

    def all_succeed(enter: Sequence[str], target: str) -> bool:
        curl = ("curl", "-fs", "--fail-early", "-m", "2", "-H", "Connection: close")
        urls = f"http://{target}/?[1-{REQUESTS_IN_A_ROW}]"
        return run(*enter, *curl, urls, check=False).returncode == 0

    client, task = inside(here.host.client), ("nsenter", f"--net=/proc/{here.pid}/ns/net")
    wait_for("the published port", lambda: all_succeed(client, f"{here.host.address}:8080"))
    wait_for("the virtual address", lambda: all_succeed(task, address))


def test_requests_avoid_a_lost_worker_and_a_lost_leader_before_they_are_down() -> None:
    with swarm(NEVER_DOWN) as cluster:
        check_a_false_alarm_costs_no_connection(cluster)
        check_requests_avoid(cluster, "w1")
        check_requests_avoid(cluster, cluster.leader())


@pytest.mark.exhaustive
def test_at_default_settings_requests_fail_for_less_than_three_seconds() -> None:
    with swarm() as cluster:
        check_a_false_alarm_costs_no_connection(cluster)
        worker = lose(cluster, "w1")
        leader = lose(cluster, cluster.leader())
        print(worker, leader)
        assert max(worker.values()) < FAILED_SECONDS_MAX
        assert max(leader.values()) < FAILED_SECONDS_MAX


def test_a_worker_finds_managers_that_joined_after_its_last_heartbeat():
    with lab(f"swarmd-j{os.getpid()}", (*MANAGERS, *WORKERS)) as cluster:
        cluster.start()
        cluster.form(("m1",), WORKERS, NEVER_DOWN)
        first, second, worker = cluster["m1"], cluster["m2"], cluster["w1"]
        for name in MANAGERS[1:]:
            cluster.join(name, first.engine.get("/swarm")["JoinTokens"]["Manager"], first)
        wait_for("all to be Ready", lambda: cluster.ready(first) == set(cluster.hosts))
        cluster.power_cut("m1")
        worker.stop()  # otherwise only its next heartbeat would end the session
        worker.start()
        worker.import_hello("1")
        wait_for("a new leader", lambda: cluster.leader(("m2",)) != "m1")
        second.ctl(
            "service", "create", "--detach", "--no-resolve-image", "--name=web",
            "--constraint=node.role==worker", "hello:1",
        )  # fmt: skip
        second.wait_running("web")
