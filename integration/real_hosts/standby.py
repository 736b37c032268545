"""Case: a standby, a shutdown and a failover with cgroup v2, systemd and a firewall."""

import json
import shlex

from integration.real_hosts.firewalls import OPEN_PORTS, SETUP_UFW
from integration.real_hosts.machine import Machine
from integration.real_hosts.machines import Machines

WRITER = "n=$(cat /data/count); while :; do n=$((n + 1)); echo $n 1<>/data/count; sleep 0.1; done"
SLOW_WRITER = 'trap "sleep 50; echo stopped >>/data/log; exit" TERM; echo started >>/data/log; sleep 9999 & wait'
"""Its last write comes later than the unit's ``TimeoutStopSec``."""
LOG = "cat /var/lib/swarmd/volumes/ledger/_data/log"
COUNT = "cat /var/lib/swarmd/volumes/data/_data/count"
LIST = "curl -fsS --unix-socket /run/swarmd/swarmd.sock http://swarmd/swarmd/volumes"
WAIT_SECONDS_MAX = 900.0


def standby(machines: Machines) -> str:
    """Behind ufw, a service fails over: without loss after a shutdown, and from a freeze after a power cut."""
    manager = machines.installed()
    _set_up_firewall(manager)
    _shut_down(manager, _joined(machines, manager))
    return _cut_power(manager, _joined(machines, manager))


def _set_up_firewall(host: Machine) -> None:
    host.run(SETUP_UFW)
    host.run(f"{OPEN_PORTS} | sh -e")


def _joined(machines: Machines, manager: Machine) -> Machine:
    """A new worker, which gets the next task."""
    worker = machines.second()
    _set_up_firewall(worker)
    token = manager.run("swarmctl swarm join-token -q worker")
    worker.run_until(
        f"swarmctl swarm join --token {token} --advertise-addr {worker.address} {manager.address}:2377"
    )
    manager.run(f"swarmctl node update --availability pause {manager.name}")
    return worker


def _shut_down(manager: Machine, worker: Machine) -> None:
    manager.run(
        "swarmctl service create --detach --name ledger --mount source=ledger,target=/data --no-resolve-image "
        "--standby 1h --failover-max-loss 2h --disconnect-stop-after 5m --stop-grace-period 70s "
        f"hello:1 sh -c {shlex.quote(SLOW_WRITER)}"
    )
    worker.run_until(f"{LOG} | grep started")
    manager.run(f"swarmctl node update --availability active {manager.name}")
    manager.run_until(
        "swarmctl volume ls --all-nodes | grep 'standby (as of'", seconds=WAIT_SECONDS_MAX
    )
    worker.run("systemctl restart swarmd")
    assert worker.run(LOG) == "started", "a restart of swarmd has stopped the writer"
    manager.run_until(f"swarmctl node ls | grep '{worker.name} .*Ready'")

    worker.power_off()
    manager.run_until(f"[ $({LOG} | grep -c started) = 2 ]", seconds=WAIT_SECONDS_MAX)
    assert manager.run(LOG).split() == ["started", "stopped", "started"]
    manager.run("swarmctl status 2>&1 | grep 'it lost no writes'")
    manager.run("swarmctl service update --detach --standby off --failover-max-loss off ledger")
    manager.run(f"swarmctl service rm ledger && swarmctl node rm --force {worker.name}")


def _cut_power(manager: Machine, worker: Machine) -> str:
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
    manager.run("swarmctl status | grep 'it gave up at most'")
    return f"a freeze of {frozen:.2f} s"


def _standby(manager: Machine) -> dict:
    [found] = json.loads(manager.ask(f"{LIST}?name=data"))["Standbys"]
    return found
