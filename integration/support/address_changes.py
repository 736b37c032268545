"""Changes the addresses of a lab's hosts, and waits until the swarm has followed."""

import re
import shlex

from integration.support.cluster import Cluster
from integration.support.host import Host, wait_for

FAST = {"Dispatcher": {"HeartbeatPeriod": 1_000_000_000}}
SECONDS = 120.0


def move(host: Host, number: int) -> None:
    """Replaces the host's address, as a new DHCP lease does."""
    former, host._link.address = host.address, f"{host.address.rpartition('.')[0]}.{number}"
    host.inside("ip", "address", "del", f"{former}/24", "dev", "eth0")
    host.inside("ip", "address", "add", f"{host.address}/24", "dev", "eth0")


def problems(manager: Host) -> dict[tuple[str, str], str]:
    found = manager.engine.get("/swarmd/problems")["Problems"]
    return {(one["Name"], one["Kind"]): " ".join(one["Reasons"]) for one in found}


def named_command(reason: str) -> list[str]:
    return shlex.split(re.findall(r"`swarmctl (.*?)`", reason)[0])


def serve_on(manager: Host, name: str, *more: str) -> None:
    manager.import_hello("1")
    manager.create_hello("--constraint", f"node.hostname=={name}", *more)


def wait_until_settled(cluster: Cluster, manager: Host) -> None:
    """Every node is listed with its address, and leads to the one task."""

    def has_addresses() -> bool:
        nodes = {one["Description"]["Hostname"]: one for one in manager.engine.get("/nodes")}
        return all(
            (node["Status"]["State"], node["Status"]["Addr"]) == ("ready", host.address)
            and node.get("ManagerStatus", {}).get("Addr") in {None, f"{host.address}:2377"}
            for name, host in cluster.hosts.items()
            for node in [nodes[name]]
        )

    wait_for("the new addresses", has_addresses, seconds=SECONDS)
    for name, host in cluster.hosts.items():
        wait_for(f"the page through {name}", lambda host=host: host.page(check=False))
    wait_for("a clean status", lambda: not problems(manager))


def is_manager(host: Host) -> bool:
    swarm = host.engine.get("/info")["Swarm"]
    return bool(swarm["NodeAddr"] == host.address and swarm["ControlAvailable"])
