"""Case: a standby and a failover with cgroup v2, systemd and a firewall."""

import json
import shlex

from integration.real_hosts.firewalls import OPEN_PORTS, SETUP_UFW
from integration.real_hosts.machine import Machine
from integration.real_hosts.machines import Machines

WRITER = "n=$(cat /data/count); while :; do n=$((n + 1)); echo $n 1<>/data/count; sleep 0.1; done"
COUNT = "cat /var/lib/swarmd/volumes/data/_data/count"
LIST = "curl -fsS --unix-socket /run/swarmd/swarmd.sock http://swarmd/swarmd/volumes"
WAIT_SECONDS_MAX = 900.0


def standby(machines: Machines) -> str:
    """Behind ufw, a busy volume is frozen and copied, and its service fails over when its host is switched off."""
    manager, worker = hosts = machines.installed(), machines.second()
    for host in hosts:
        host.run(SETUP_UFW)
        host.run(f"{OPEN_PORTS} | sh -e")
    token = manager.run("swarmctl swarm join-token -q worker")
    worker.run_until(
        f"swarmctl swarm join --token {token} --advertise-addr {worker.address} {manager.address}:2377"
    )
    manager.run(f"swarmctl node update --availability pause {manager.name}")
    manager.run(
        "swarmctl service create --detach --name db --mount source=data,target=/data --no-resolve-image "
        f"--standby 20s --failover-max-loss 1h --disconnect-stop-after 60s hello:1 sh -c {shlex.quote(WRITER)}"
    )
    written = int(worker.run_until(f"{COUNT} | grep '[0-9][0-9]'"))
    manager.run(f"swarmctl node update --availability active {manager.name}")
    copied = "$(cat /var/lib/swarmd/volumes/.standbys/*/trees/data/_data/count)"
    manager.run_until(f"[ {copied} -ge {written} ]", seconds=WAIT_SECONDS_MAX)
    written = int(worker.run(COUNT))
    manager.run_until(f"[ {copied} -ge {written} ]", seconds=WAIT_SECONDS_MAX)
    frozen = _standby(manager)["FrozenSeconds"]
    assert frozen > 0, "the writer was not frozen"

    last = int(worker.run(COUNT))
    worker.remove()
    first = int(manager.run_until(COUNT, seconds=WAIT_SECONDS_MAX))
    assert first >= written, "the standby lacks writes that it had"
    manager.run_until(f"[ $({COUNT}) -gt {last + 10} ]")
    manager.run("swarmctl status | grep 'failed over to'")
    return f"a freeze of {frozen:.2f} s"


def _standby(manager: Machine) -> dict:
    [found] = json.loads(manager.ask(LIST))["Standbys"]
    return found
