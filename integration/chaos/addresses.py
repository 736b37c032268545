"""Three managers whose addresses change: one, two or all at once, running or stopped."""

import os
import random

from integration.support.address_changes import (
    FAST,
    SECONDS,
    is_manager,
    move,
    named_command,
    problems,
    serve_on,
    wait_until_settled,
)
from integration.support.cluster import Cluster, lab
from integration.support.host import Host, wait_for

NAMES = ("m1", "m2", "m3")
API_PORT = 2376


def change_addresses(seed: int, rounds: int) -> None:
    """After each round every manager lists the new addresses, and the published port works everywhere."""
    rng = random.Random(seed)
    with lab(f"swarmd-a{os.getpid()}", NAMES) as cluster:
        cluster.start()
        cluster.form(NAMES, spec=FAST)
        serve_on(cluster["m1"], "m1")
        cluster["m1"].ctl("swarm", "update", "--api-port", str(API_PORT))
        cluster["m2"].ctl("swarm", "set-address", "--listen-addr", "eth0")
        for number in range(rounds):
            moved = rng.sample(NAMES, number % len(NAMES) + 1)
            stopped = [name for name in moved if rng.random() < 0.5]
            print(
                f"==> addresses, round {number + 1}: moved {moved}, stopped {stopped}", flush=True
            )
            for name in stopped:
                cluster.stop(name)
            for name in moved:
                move(cluster[name], 10 + (len(NAMES) * number + NAMES.index(name)) % 240)
            for name in stopped:
                cluster.start(name)
            for host in cluster.hosts.values():
                wait_for("a manager to follow", lambda host=host: is_manager(host), seconds=SECONDS)
            if len(moved) == len(NAMES):
                _introduce(cluster)
            for host in cluster.hosts.values():
                wait_until_settled(cluster, host)
                assert f"IP Address:{host.address}" in wait_for(
                    "the API port", lambda host=host: _api_certificate(host)
                )


def _introduce(cluster: Cluster) -> None:
    """Runs the command that ``status`` names."""
    hosts = cluster.hosts.values()
    assert named_command(problems(cluster["m1"])["m1", "address"])[-2:] == ["--manager", "ADDRESS"]
    for host in hosts:
        others = [f"--manager={other.address}" for other in hosts if other is not host]
        host.ctl("swarm", "set-address", *others)


def _api_certificate(host: Host) -> str:
    script = f"openssl s_client -connect {host.address}:{API_PORT} </dev/null | openssl x509 -noout -text"
    return host.from_client("sh", "-c", script, check=False).stdout
