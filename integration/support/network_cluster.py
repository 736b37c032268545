"""Three hosts that are one swarm, for tests of its networks: where tasks are, and asking from within them."""

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from integration.support.cluster import Cluster, lab
from integration.support.host import Host

HOSTS = ("m1", "w1", "w2")


@dataclass(frozen=True)
class Place:
    """A task's container."""

    host: Host
    node: str
    container: str
    pid: int
    address: str
    """On the first of its networks that has this name, or on any."""
    name: str

    def run(self, *command: str, check: bool = True) -> str:
        """Runs a program of the image in it; what it wrote."""
        done = self.host.ctl("exec", self.container, *command, check=check)
        return done.stdout + done.stderr


@contextlib.contextmanager
def three_hosts(name: str) -> Iterator[Cluster]:
    """One manager and two workers, and the image hello:1 and hello:2 on each."""
    with lab(name, HOSTS) as made:
        made.start()
        made.form(("m1",), HOSTS[1:])
        for host in made.hosts.values():
            host.import_hello("1", "2")
        yield made


def places(cluster: Cluster, service: str, network: str = "") -> list[Place]:
    """The running tasks of a service."""
    manager = cluster["m1"]
    names = {node["ID"]: node["Description"]["Hostname"] for node in manager.engine.get("/nodes")}
    found = []
    for task in manager.running(service):
        status = task["Status"]["ContainerStatus"]
        node = names[task["NodeID"]]
        found.append(
            Place(
                host=cluster[node],
                node=node,
                container=status["ContainerID"],
                pid=status["PID"],
                address=address_of(task, network),
                name=f"{service}.{task.get('Slot') or task['NodeID']}.{task['ID']}",
            )
        )
    return found


def address_of(task: dict[str, Any], network: str = "") -> str:
    """A task's address on a network, without its prefix length."""
    for attachment in task.get("NetworksAttachments", ()):
        if not network or attachment["Network"]["Spec"]["Name"] == network:
            return str(attachment["Addresses"][0]).partition("/")[0]
    return ""


def virtual_ip(cluster: Cluster, service: str, network: str) -> str:
    """A service's virtual address on a network."""
    manager = cluster["m1"]
    network_id = manager.engine.get(f"/networks/{network}")["Id"]
    found = manager.engine.get(f"/services/{service}")["Endpoint"]["VirtualIPs"]
    address = next(one["Addr"] for one in found if one["NetworkID"] == network_id)
    return str(address).partition("/")[0]


def create(cluster: Cluster, name: str, *arguments: str, image: str = "hello:1") -> None:
    """A service, once all of it runs and every node knows where."""
    manager = cluster["m1"]
    manager.docker("service", "create", "--detach", "--name", name, *arguments, image)
    manager.wait_running(name)
    verify(cluster)


def verify(cluster: Cluster, *, seconds: float = 60.0) -> None:
    """Waits until every node's kernel is what the store says."""
    cluster["m1"].wait_networks(seconds=seconds)
