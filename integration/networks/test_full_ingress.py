"""The ingress network gets further subnets while services run on it, also on nodes of the former release."""

import os
from collections.abc import Iterator

import pytest

from integration.support import former_release
from integration.support.cluster import Cluster, lab
from integration.support.host import NOT_PULLED, wait_for

REPLICAS = 12
"""More than an ingress network of 8 addresses has for tasks."""


@pytest.fixture(
    params=[
        pytest.param(former_release.V0_2_0, id="0.2.0"),
        pytest.param(former_release.FIRST, id="0.1.0", marks=pytest.mark.exhaustive),
    ]
)
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A manager with small networks and a worker of the former release."""
    former = former_release.checkout(request.param)
    with lab(f"swarmd-i{os.getpid()}", hosts=("m1", "w1")) as made:
        made["w1"].release = former
        made.start()
        manager = made["m1"]
        manager.ctl(
            "swarm", "init", "--advertise-addr", manager.address,
            "--default-addr-pool", "10.20.0.0/16", "--default-addr-pool-mask-length", "29",
        )  # fmt: skip
        token = manager.ctl("swarm", "join-token", "--quiet", "worker").stdout.strip()
        made["w1"].ctl("swarm", "join", "--token", token, f"{manager.address}:2377")
        for host in made.hosts.values():
            host.import_hello("1")
        yield made


def subnets(cluster: Cluster) -> list[str]:
    [ingress] = cluster["m1"].engine.get("/networks", filters='{"name": ["^ingress$"]}')
    return [config["Subnet"] for config in ingress["IPAM"]["Config"]]


def test_more_tasks_than_the_first_subnet_has_addresses_are_reached(cluster: Cluster) -> None:
    manager = cluster["m1"]
    assert subnets(cluster) == ["10.20.0.0/29"]
    manager.create_hello(*NOT_PULLED)
    assert "replica 1" in manager.page()
    with manager.load() as load:
        manager.ctl("service", "scale", "--detach", f"hello={REPLICAS}")
        manager.wait_running("hello", least=REPLICAS)
        manager.wait_networks()
    assert load.failures == []
    assert subnets(cluster)[:2] == ["10.20.0.0/29", "10.20.0.16/28"]
    addresses = {
        address
        for task in manager.running("hello")
        for attachment in task["NetworksAttachments"]
        for address in attachment["Addresses"]
    }
    assert len(addresses) == REPLICAS
    for host in cluster.hosts.values():
        pages = set[str]()
        wait_for(
            "every task to answer",
            lambda host=host, pages=pages: pages.add(host.page()) or len(pages) == REPLICAS,
        )
