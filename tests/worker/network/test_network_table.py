"""How a node finds its networks, and what one more of them costs."""

import ipaddress
from dataclasses import replace

import pytest

from common.errors import InvalidInputError
from common.model.container_spec import Driver
from common.model.network import IpamConfig, Network, NetworkSpec
from common.network.addresses import AddressPool
from tests.support.steps import steps
from worker.network.local_plan import UsedOnHost, plan
from worker.network.network_table import NetworkTable


def network(name: str, id_: str = "", subnet: str = "", **more: str) -> Network:
    spec = NetworkSpec(name=name, driver=Driver(name="bridge"), **more)  # type: ignore[arg-type]
    subnets = (IpamConfig(subnet=subnet),) if subnet else ()
    return Network(id=id_ or f"{name}-id", spec=spec, subnets=subnets)


WEB, APP = network("web", "a1" * 32), network("app", "a2" * 32)
CLUSTERS = network("far", "b1" * 32, scope="swarm")
FOUND: dict[str, Network | None] = {
    WEB.id: WEB,
    "web": WEB,
    "a2": APP,
    "nothing": None,
    "": None,
    "far": None,
    CLUSTERS.id: None,
}


@pytest.mark.parametrize("reference", FOUND)
def test_finds_the_nodes_own(reference: str) -> None:
    assert NetworkTable([WEB, APP, CLUSTERS]).find(reference) == FOUND[reference]


def test_a_beginning_of_two_ids_names_none() -> None:
    with pytest.raises(InvalidInputError, match="network a is ambiguous"):
        NetworkTable([WEB, APP]).find("a")


def test_knows_nothing_of_one_that_has_gone() -> None:
    table = NetworkTable([WEB, network("app", subnet="10.1.0.0/16"), CLUSTERS])
    table.put(replace(WEB, subnets=(IpamConfig(subnet="10.2.0.0/16"),)))
    subnets = [ipaddress.ip_network(text) for text in ("10.1.5.0/24", "10.2.0.0/15")]
    before = [table.overlaps(subnet) for subnet in subnets]
    for one in [*table]:
        table.drop(one.id)
        table.drop(one.id)

    assert (before, [table.overlaps(subnet) for subnet in subnets]) == ([True] * 2, [False] * 2)
    assert ([*table], table.own(), table.named("web"), table.ranges(4)) == ([], [], [], [])
    assert table.on_bridge(f"br-{WEB.id[:12]}") is None


def test_one_more_is_planned_without_a_look_at_all_others() -> None:
    def cost_beside(others: int) -> int:
        table = NetworkTable()
        host = UsedOnHost(others=table, taken=(), pools=[AddressPool("10.0.0.0/8", 24)])
        for number in range(others):
            table.put(plan(network(f"n{number}"), host))
        table.drop("n1-id")  # Its subnet is the first that is free.
        return steps(lambda: table.put(plan(network("new"), host)))

    assert cost_beside(200) == cost_beside(20)
