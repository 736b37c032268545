"""Names while swarmd is away: the doorkeeper answers what was asked before, and keeps other questions."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from typing import Any

import pytest

from integration.support.cluster import Cluster
from integration.support.exhaustive import bound
from integration.support.host import REPOSITORY, Host
from integration.support.network_cluster import create, places, three_hosts

ANSWERED_SECONDS_MAX = bound(1.0)
"""In a restart, or on a busy machine as long as swarmd is away; a resolver asks again after five.

Its cause: test_it_answers_what_it_was_told_and_hands_on_other_questions in tests/worker/dataplane/test_dns_standby.py.
"""
KEPT_SECONDS_MAX = bound(4.5)
"""After a kill -9: until the next swarmd is there.

Its cause: test_what_an_earlier_swarmd_left_is_answered_until_the_managers_have_spoken in
tests/worker/dns/test_server.py.
"""

LOOKUP = """
import sys, time
from integration.support.lookups import lookup
print("asking", flush=True)
begun = time.monotonic()
print(lookup(sys.argv[1])[0] & 15, time.monotonic() - begun)
"""
"""The code of an answer, and how long it took."""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with three_hosts(f"swarmd-n{os.getpid()}") as made:
        manager = made["m1"]
        manager.docker("network", "create", "-d", "overlay", "--attachable", "app")
        create(made, "web", "--mode", "global", "--network", "app")
        create(made, "raw", "--replicas", "1", "--endpoint-mode", "dnsrr", "--network", "app")
        yield made


@contextlib.contextmanager
def lookups(pid: int, *names: str) -> Iterator[dict[str, Any]]:
    """Steady look-ups in a container; what became of them, once the context has ended."""
    found: dict[str, Any] = {}
    process = subprocess.Popen(
        ["nsenter", f"--net=/proc/{pid}/ns/net", sys.executable, "-m", "integration.support.lookups", *names],
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=REPOSITORY,
    )  # fmt: skip
    try:
        assert process.stdout is not None
        assert process.stdout.readline().strip() == "started"
        yield found
    finally:
        out, _ = process.communicate("stop\n", timeout=60)
        found.update(json.loads(out))


def restart(cluster: Cluster, host: Host, number: signal.Signals) -> float:
    """Gives how long swarmd was away."""
    name = next(name for name, one in cluster.hosts.items() if one is host)
    began = time.monotonic()
    host.stop(number)
    cluster.start(name)
    return time.monotonic() - began


@pytest.mark.parametrize("name", ["m1", "w1"])
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL], ids=["restart", "kill"])
def test_names_are_answered_while_swarmd_is_away(
    cluster: Cluster, name: str, number: signal.Signals
) -> None:
    here = next(place for place in places(cluster, "web") if place.node == name)
    with lookups(here.pid, "web", "tasks.raw", "raw.app") as found:
        away_seconds = restart(cluster, here.host, number)
        cluster["m1"].wait_networks()
    print(found, away_seconds)
    assert found["wrong"] == []
    assert found["lookups"] > 10
    waited = max(ANSWERED_SECONDS_MAX, away_seconds)
    assert found["seconds_max"] < (waited if number == signal.SIGTERM else KEPT_SECONDS_MAX)


@pytest.mark.parametrize("name", ["m1", "w1"])
def test_a_name_that_nobody_has_asked_for_waits_for_the_next_swarmd(
    cluster: Cluster, name: str
) -> None:
    here = next(place for place in places(cluster, "web") if place.node == name)
    here.host.stop()
    asking = subprocess.Popen(
        ["nsenter", f"--net=/proc/{here.pid}/ns/net", sys.executable, "-c", LOOKUP, "raw"],
        stdout=subprocess.PIPE, text=True, cwd=REPOSITORY,
    )  # fmt: skip
    assert asking.stdout is not None
    assert asking.stdout.readline() == "asking\n"
    cluster.start(name)
    code, seconds = asking.communicate(timeout=60)[0].split()
    print(code, seconds)
    assert int(code) == 0
    cluster["m1"].wait_networks()
