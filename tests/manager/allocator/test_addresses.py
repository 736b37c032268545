"""What services and tasks on the cluster's networks are given."""

from dataclasses import replace
from typing import Any

import pytest

from common.model.cluster import Cluster
from common.model.container_spec import Driver
from common.model.endpoint import EndpointMode, EndpointSpec, PortConfig
from common.model.network import Network
from common.model.service import Service
from common.model.task import NetworkAttachmentConfig, NetworkAttachmentSpec, Task, TaskSpec
from common.model.task import TaskState as S
from common.network.driver_options import SYSCTLS_OPTION
from manager.allocator.loop import AllocatorLoop
from manager.allocator.service_networks import lacks_virtual_ips
from manager.store.changes import Delete, Update
from manager.store.state import State
from manager.store.watch import Changed
from tests.support.builders import (
    NOW,
    applied,
    ingress,
    network,
    numbered_ids,
    service,
    state_of,
    task,
    template,
)


def on(*names: str, name: str = "web", aliases: tuple[str, ...] = (), **fields: Any) -> Service:
    """A service on these networks."""
    networks = tuple(NetworkAttachmentConfig(target=one, aliases=aliases) for one in names)
    return service(3, name=name, spec=template(networks=networks), **fields)


def look(loop: AllocatorLoop, state: State, key: str = "web") -> None:
    applied(state, loop.reconcile(state, key, NOW, numbered_ids()).changes)


def begun(state: State) -> AllocatorLoop:
    loop = AllocatorLoop()
    loop.keys(state)
    return loop


def addresses(state: State, task_id: str) -> dict[str, tuple[str, ...]]:
    return {one.network_id: one.addresses for one in state.tasks[task_id].networks}


def virtual_ips(state: State, key: str = "web") -> list[tuple[str, str]]:
    return [(one.network_id, one.addr) for one in state.services[key].endpoint.virtual_ips]


def test_a_service_gets_a_virtual_ip_and_its_tasks_addresses_past_the_gateway() -> None:
    of = on("net", aliases=("api",))
    state = state_of([network(), of, task(1, S.NEW, of=of), task(2, S.NEW, of=of)])
    look(begun(state), state)
    assert virtual_ips(state) == [("net", "10.9.0.2/24")]
    assert addresses(state, "web.1") == {"net": ("10.9.0.3/24",)}
    assert addresses(state, "web.2") == {"net": ("10.9.0.4/24",)}
    assert state.tasks["web.1"].networks[0].aliases == ("api",)
    assert state.tasks["web.1"].status.state == S.PENDING


def test_a_service_that_publishes_is_on_the_ingress_network_which_comes_first() -> None:
    of = on("net", ports=[PortConfig(target_port=80)])
    state = state_of([network(), ingress(), of, task(1, S.NEW, of=of)])
    look(begun(state), state)
    assert virtual_ips(state) == [("ingress", "10.0.0.2/24"), ("net", "10.9.0.2/24")]
    assert list(addresses(state, "web.1")) == ["ingress", "net"]


def test_until_there_is_a_first_ingress_network_tasks_that_publish_run_without_it() -> None:
    of = on("bridge", ports=[PortConfig(target_port=80, published_port=8080)])
    older = Cluster(id="c", version=1)
    state = state_of([older, of, task(1, S.NEW, of=of)])
    look(begun(state), state)
    made = state.tasks["web.1"]
    assert (made.status.state, made.networks) == (S.PENDING, ())
    assert [port.published_port for port in made.ports] == [8080]


@pytest.mark.parametrize(
    ("sysctls", "option", "families"),
    [
        ({"net.ipv6.conf.all.disable_ipv6": "1"}, "", 1),
        ({"net.ipv6.conf.all.disable_ipv6": "0"}, "", 2),
        ({}, "net.ipv4.conf.IFNAME.log_martians=1,net.ipv6.conf.ifname.disable_ipv6=1", 1),
        ({}, "net.ipv6.conf.IFNAME.disable_ipv6=0", 2),
    ],
)
def test_no_ipv6_address_where_a_sysctl_disables_ipv6(
    sysctls: dict[str, str], option: str, families: int
) -> None:
    config = NetworkAttachmentConfig(target="net", driver_opts={SYSCTLS_OPTION: option})
    spec = template(networks=(config,))
    of = service(
        1, spec=replace(spec, container_spec=replace(spec.container_spec, sysctls=sysctls))
    )
    state = state_of([network(subnets=("10.9.0.0/24", "fd00:9::/64")), of, task(1, S.NEW, of=of)])
    look(begun(state), state)
    assert virtual_ips(state) == [("net", "10.9.0.2/24"), ("net", "fd00:9::2/64")][:families]
    assert addresses(state, "web.1") == {"net": ("10.9.0.3/24", "fd00:9::3/64")[:families]}


def test_dual_stack_gives_one_address_of_each_family() -> None:
    of = on("net")
    both = network(subnets=("10.9.0.0/24", "fd00:9::/64"))
    state = state_of([both, of, task(1, S.NEW, of=of)])
    look(begun(state), state)
    assert virtual_ips(state) == [("net", "10.9.0.2/24"), ("net", "fd00:9::2/64")]
    assert addresses(state, "web.1") == {"net": ("10.9.0.3/24", "fd00:9::3/64")}


def test_networks_of_the_node_are_left_to_the_node() -> None:
    of = on("bridge", "net")
    state = state_of([network(), of, task(1, S.NEW, of=of)])
    look(begun(state), state)
    assert list(addresses(state, "web.1")) == ["net"]


def macvlan(*subnets: str, config_from: str = "") -> Network:
    made = network(subnets=subnets)
    driver = Driver(name="macvlan")
    return replace(made, spec=replace(made.spec, driver=driver, config_from=config_from))


def test_no_virtual_ip_is_on_a_network_that_is_no_overlay() -> None:
    of = on("net")
    state = state_of([macvlan("10.9.0.0/24"), of, task(1, S.NEW, of=of)])
    look(begun(state), state)
    assert virtual_ips(state) == []
    assert addresses(state, "web.1") == {"net": ("10.9.0.2/24",)}
    assert not lacks_virtual_ips(state.services["web"], state.networks, None)


def test_where_nodes_say_the_subnets_they_give_the_addresses() -> None:
    of = on("net")
    state = state_of([macvlan(config_from="here"), of, task(1, S.NEW, of=of)])
    look(begun(state), state)
    assert addresses(state, "web.1") == {"net": ()}
    assert state.tasks["web.1"].status.state == S.PENDING


def changed(state: State, name: str = "web", **spec: object) -> None:
    old = state.services[name]
    new = replace(old, spec=replace(old.spec, **spec))  # type: ignore[arg-type]
    applied(state, [Update(object=new)])


def test_a_virtual_ip_stays_through_updates_and_goes_with_its_network() -> None:
    state = state_of([network(), network("b", subnets=("10.8.0.0/24",)), on("net")])
    loop = begun(state)
    look(loop, state)
    changed(state, task_template=on("net", "b").spec.task_template)
    look(loop, state)
    assert virtual_ips(state) == [("net", "10.9.0.2/24"), ("b", "10.8.0.2/24")]
    changed(state, task_template=on("b").spec.task_template)
    look(loop, state)
    assert virtual_ips(state) == [("b", "10.8.0.2/24")]


def test_between_vip_and_dnsrr_the_virtual_ip_goes_and_comes() -> None:
    state = state_of([network(), on("net")])
    loop = begun(state)
    look(loop, state)
    changed(state, endpoint_spec=EndpointSpec(mode=EndpointMode.DNSRR))
    look(loop, state)
    assert virtual_ips(state) == []
    changed(state, endpoint_spec=None)
    look(loop, state)
    assert len(virtual_ips(state)) == 1


TINY = "10.9.0.0/29"
"""Six addresses: the gateway's, five to give."""


def full(tasks: int) -> tuple[State, AllocatorLoop]:
    of = on("net")
    new = [task(number, S.NEW, of=of) for number in range(1, tasks + 1)]
    state = state_of([network(subnets=(TINY,)), of, *new])
    loop = begun(state)
    look(loop, state)
    return state, loop


FULL = "no free address on network net (10.9.0.0/29)"


def test_without_space_the_tasks_that_wait_say_so() -> None:
    state, loop = full(6)
    assert [state.tasks[f"web.{n}"].status.state for n in (4, 5)] == [S.PENDING, S.NEW]
    assert [state.tasks[f"web.{n}"].status.err for n in (4, 5, 6)] == ["", FULL, FULL]
    assert loop.reconcile(state, "web", NOW, numbered_ids()).changes == ()  # it was said


def hear(loop: AllocatorLoop, state: State, old: object, new: object) -> list[str]:
    return list(loop.touched(state, Changed(old, new)))  # type: ignore[arg-type]


def test_an_address_that_is_given_back_goes_to_who_waits() -> None:
    state, loop = full(5)
    gone = state.tasks["web.2"]
    applied(state, [Delete(table="task", id="web.2")])
    assert hear(loop, state, gone, None) == ["web"]
    look(loop, state)
    assert addresses(state, "web.5") == {"net": gone.networks[0].addresses}
    assert state.tasks["web.5"].status.err == ""


def fares(state: State, task_id: str, status: S) -> tuple[Task, Task]:
    old = state.tasks[task_id]
    new = replace(old, status=replace(old.status, state=status))
    state.put(state.index + 1, [Changed(old, new)])
    return old, new


ENDS = {
    "it completed": (S.COMPLETE, True),
    "it failed": (S.FAILED, True),
    "it stopped": (S.SHUTDOWN, True),
    "its agent rejected it": (S.REJECTED, True),
    "nobody will know": (S.ORPHANED, True),
    "it runs": (S.RUNNING, False),
}


def test_an_address_is_free_once_its_task_is_known_to_have_gone() -> None:
    for case, (status, is_free) in ENDS.items():
        state, loop = full(5)
        heard = hear(loop, state, *fares(state, "web.1", status))
        look(loop, state)
        is_given = state.tasks["web.5"].status.state == S.PENDING
        assert (heard == ["web"], is_given) == (is_free, is_free), case


def test_a_new_leader_takes_in_what_was_given_first() -> None:
    state, _ = full(3)
    more = task(9, S.NEW, of=state.services["web"])
    state.put(state.index + 1, [Changed(None, more)])
    look(begun(state), state)
    taken = [addresses(state, f"web.{number}")["net"] for number in (1, 2, 3, 9)]
    assert len(set(taken)) == 4


def test_what_was_refused_by_the_store_is_given_again_to_the_same() -> None:
    of = on("net")
    state = state_of([network(), of, task(1, S.NEW, of=of)])
    loop = begun(state)
    first = loop.reconcile(state, "web", NOW, numbered_ids())
    assert loop.reconcile(state, "web", NOW, numbered_ids()) == first
    loop.keys(state)  # it missed something: what it proposed may be stored all the same
    assert loop.reconcile(state, "web", NOW, numbered_ids()) == first


def test_a_service_waits_for_the_subnet_of_its_network() -> None:
    of = on("net")
    state = state_of([network(subnets=()), of, task(1, S.NEW, of=of)])
    loop = begun(state)
    look(loop, state)
    assert state.tasks["web.1"].status.err == "network net has no subnet yet"
    old, waiting_reason = state.networks["net"], replace(state.networks["net"], err="none is free")
    state.put(state.index + 1, [Changed(old, waiting_reason)])
    assert hear(loop, state, old, waiting_reason) == ["web"]
    look(loop, state)
    assert state.tasks["web.1"].status.err == "network net has no subnet yet: none is free"
    old, new = waiting_reason, network()
    state.put(state.index + 1, [Changed(old, new)])
    assert hear(loop, state, old, new) == ["web"]
    look(loop, state)
    assert state.tasks["web.1"].status.state == S.PENDING


def place(name: str, *, at: str = "net", asks: tuple[str, ...] = ()) -> Task:
    """A task that stands for a container which is nobody's."""
    spec = TaskSpec(
        runtime="attachment",
        networks=(NetworkAttachmentConfig(target=at),),
        network_attachment_spec=NetworkAttachmentSpec(container_id="c", addresses=asks),
    )
    return Task(id=name, version=5, node_id="n1", spec=spec)


def test_containers_that_are_nobodys_tasks_get_what_they_ask_for_or_the_reason() -> None:
    asking = place("a", asks=("10.9.0.77",)), place("b", asks=("10.9.0.77",)), place("c")
    lost, outside = place("d", at="gone"), place("e", asks=("10.1.1.1",))
    state = state_of([network(), *asking, lost, outside])
    loop = AllocatorLoop()
    assert list(loop.keys(state)) == [""]
    look(loop, state, "")
    assert addresses(state, "a") == {"net": ("10.9.0.77/24",)}
    assert addresses(state, "c") == {"net": ("10.9.0.2/24",)}
    assert [state.tasks[one].status.err for one in "bde"] == [
        "address 10.9.0.77 is already in use on its network (net)",
        "network gone not found",
        "address 10.1.1.1 is not in any subnet of network net",
    ]
    had = state.tasks["a"]
    applied(state, [Delete(table="task", id="a")])
    assert hear(loop, state, had, None) == [""]
    look(loop, state, "")
    assert addresses(state, "b") == {"net": ("10.9.0.77/24",)}


def test_the_gateway_and_auxiliary_addresses_are_given_to_nobody() -> None:
    small = Network(
        id="net",
        version=1,
        spec=network().spec,
        subnets=(
            replace(
                network(subnets=(TINY,)).subnets[0], auxiliary_addresses={"router": "10.9.0.3"}
            ),
        ),
    )
    of = on("net")
    new = [task(number, S.NEW, of=of) for number in range(1, 6)]
    state = state_of([small, of, *new])
    look(begun(state), state)
    given = [one for n in range(1, 6) for one in addresses(state, f"web.{n}").get("net", ())]
    assert given == ["10.9.0.4/29", "10.9.0.5/29", "10.9.0.6/29"]
