"""Whatever happens in whatever order, nobody is given what another one has, and nothing stays taken for ever.

The loops hear late of what is committed, what they propose is stored late or never, and leaders change in between.
``SWARMD_SEEDS=0:2000`` runs more than the usual few; a failing seed repeats its run.
"""

import ipaddress
import os
import random
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace

import pytest

from common.errors import SwarmdError
from common.ids import id_source
from common.model.cluster import Cluster
from common.model.endpoint import EndpointMode, EndpointSpec, PortConfig
from common.model.network import IpamConfig, IpamOptions, Network, NetworkSpec
from common.model.service import Replicated, Service, ServiceSpec
from common.model.task import NetworkAttachmentConfig, NetworkAttachmentSpec, Task, TaskSpec
from common.model.task import TaskState as S
from manager.allocator.address_book import has_released
from manager.allocator.loop import AllocatorLoop
from manager.allocator.network_loop import NetworkLoop
from manager.allocator.node_numbers import NodeNumberLoop
from manager.store.apply import effects
from manager.store.changes import Change, Create, Delete, Entry, ObserveTask, Update
from manager.store.state import State
from manager.store.watch import Changed
from tests.support.builders import NOW, node

STEPS = 150
TASKS_MAX = 30
LoopKind = AllocatorLoop | NetworkLoop | NodeNumberLoop


def seeds() -> range:
    first, _, end = os.environ.get("SWARMD_SEEDS", "0:40").partition(":")
    return range(int(first), int(end))


class Reign:
    """A leader's loops: what each has to look at, and what it has not heard of yet."""

    def __init__(self, state: State) -> None:
        self.loops: list[LoopKind] = [NetworkLoop(), NodeNumberLoop(), AllocatorLoop()]
        self.unheard: list[list[Changed]] = [[] for _ in self.loops]
        self.dirty = [dict.fromkeys(loop.keys(state)) for loop in self.loops]

    def hear(self, state: State, number: int) -> None:
        for changed in self.unheard[number]:
            self.dirty[number].update(dict.fromkeys(self.loops[number].touched(state, changed)))
        self.unheard[number].clear()

    def look(self, state: State, number: int, new_id: Callable[[], str]) -> Sequence[Change]:
        key = next(iter(self.dirty[number]))
        del self.dirty[number][key]
        return self.loops[number].reconcile(state, key, NOW, new_id).changes


class Play:
    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.new_id = id_source(self.rng)
        self.state = State()
        self.epoch = Reign(self.state)
        self.under_way: list[tuple[int, Sequence[Change]]] = []
        pool = ("10.0.0.0/24",)
        self.propose([Create(object=Cluster(id="c", default_addr_pool=pool, subnet_size=29))])

    # ---------------------------------------------------------------------------------- the store

    def propose(self, changes: Sequence[Change]) -> bool:
        try:
            entry = Entry(at=NOW, changes=tuple(changes))
            done = effects(self.state, entry, self.state.index + 1)
        except SwarmdError:
            return False
        self.state.put(self.state.index + 1, done)
        for unheard in self.epoch.unheard:
            unheard.extend(done)
        self.check()
        return True

    def settle_one(self) -> None:
        at = self.rng.randrange(len(self.under_way))
        number, changes = self.under_way.pop(at)
        if self.rng.random() < 0.1 or not self.propose(changes):  # the log was not to be had
            self.again(number)

    def again(self, number: int) -> None:
        keys = [*self.state.services, *self.state.networks, *self.state.nodes, ""]
        self.epoch.dirty[number].update(dict.fromkeys(keys))

    # ------------------------------------------------------------------------------- what happens

    def step(self) -> None:
        rng = self.rng
        kind = rng.random()
        if kind < 0.35:
            number = rng.randrange(3)
            if rng.random() < 0.6:
                self.epoch.hear(self.state, number)
            if self.epoch.dirty[number]:
                changes = self.epoch.look(self.state, number, self.new_id)
                self.under_way += [(number, [one]) for one in changes]
        elif kind < 0.65 and self.under_way:
            self.settle_one()
        elif kind < 0.68:
            self.epoch = Reign(self.state)  # what the former leader proposed is refused
            self.under_way.clear()
        elif kind < 0.70:
            number = rng.randrange(3)  # it lagged, and looks at everything again
            self.epoch.unheard[number].clear()
            keys = self.epoch.loops[number].keys(self.state)
            self.epoch.dirty[number].update(dict.fromkeys(keys))
        else:
            rng.choice(self.actions)(self)

    def make_network(self) -> None:
        name = self.new_id()
        configs: tuple[IpamConfig, ...] = ()
        if self.rng.random() < 0.4:
            configs = (IpamConfig(subnet=f"10.0.0.{8 * self.rng.randrange(4)}/29"),)
        has_ipv6 = self.rng.random() < 0.3
        spec = NetworkSpec(name=name, ipam=IpamOptions(configs=configs), ipv6_enabled=has_ipv6)
        self.propose([Create(object=Network(id=name, spec=spec))])

    def remove_network(self) -> None:
        if self.state.networks:
            name = self.rng.choice([*self.state.networks])
            self.propose([Delete(table="network", id=name)])

    def make_service(self) -> None:
        name = self.new_id()
        self.propose([Create(object=Service(id=name, spec=self.spec(name)))])

    def change_service(self) -> None:
        if self.state.services:
            old = self.rng.choice([*self.state.services.values()])
            self.propose([Update(object=replace(old, spec=self.spec(old.spec.name)))])

    def spec(self, name: str) -> ServiceSpec:
        known = [*self.state.networks]
        chosen = self.rng.sample(known, min(len(known), self.rng.randrange(3)))
        networks = tuple(NetworkAttachmentConfig(target=one) for one in chosen)
        mode = self.rng.choice([*EndpointMode])
        publishes = self.rng.random() < 0.3
        ports = (PortConfig(target_port=80),) if publishes else ()
        return ServiceSpec(
            name=name,
            mode=Replicated(),
            task_template=TaskSpec(networks=networks),
            endpoint_spec=EndpointSpec(mode=mode, ports=ports),
        )

    def remove_service(self) -> None:
        if self.state.services:
            name = self.rng.choice([*self.state.services])
            self.propose([Delete(table="service", id=name)])

    def make_tasks(self) -> None:
        services = [*self.state.services.values()]
        if len(self.state.tasks) > TASKS_MAX or not services:
            return
        of = self.rng.choice(services)
        for _ in range(self.rng.randrange(1, 6)):
            task = Task(
                id=self.new_id(), service_id=of.id, slot=1, spec=of.spec.task_template, node_id="n"
            )
            self.propose([Create(object=task)])

    def make_place(self) -> None:
        if self.state.networks:
            target = self.rng.choice([*self.state.networks])
            requested = (f"10.0.0.{self.rng.randrange(32)}",) if self.rng.random() < 0.5 else ()
            spec = TaskSpec(
                runtime="attachment",
                networks=(NetworkAttachmentConfig(target=target),),
                network_attachment_spec=NetworkAttachmentSpec(addresses=requested),
            )
            self.propose([Create(object=Task(id=self.new_id(), spec=spec, node_id="n"))])

    def end_task(self) -> None:
        pending = [t for t in self.state.tasks.values() if t.status.state >= S.PENDING]
        if pending:
            task = self.rng.choice(pending)
            state = self.rng.choice((S.RUNNING, S.FAILED, S.SHUTDOWN, S.ORPHANED))
            status = replace(task.status, state=max(state, task.status.state))
            self.propose([ObserveTask(task_id=task.id, node_id="n", status=status)])

    def remove_task(self) -> None:
        ended = [t.id for t in self.state.tasks.values() if t.status.state > S.RUNNING]
        ended += [t.id for t in self.state.tasks.values() if t.status.state == S.NEW]
        if ended:
            self.propose([Delete(table="task", id=self.rng.choice(ended))])

    def make_node(self) -> None:
        self.propose([Create(object=node(self.new_id()))])

    def remove_node(self) -> None:
        if self.state.nodes:
            self.propose([Delete(table="node", id=self.rng.choice([*self.state.nodes]))])

    actions = (
        *(make_network, remove_network, make_service, change_service, remove_service, make_place),
        *(make_tasks, make_tasks, make_tasks, end_task, end_task, remove_task, make_node),
        remove_node,
    )

    # --------------------------------------------------------------------------- what must hold

    def taken(self) -> list[tuple[str, str]]:
        found = [
            (place.network_id, address.partition("/")[0])
            for task in self.state.tasks.values()
            if not has_released(task)
            for place in task.networks
            for address in place.addresses
        ]
        return found + [
            (virtual.network_id, virtual.addr.partition("/")[0])
            for service in self.state.services.values()
            for virtual in service.endpoint.virtual_ips
        ]

    def check(self) -> None:
        taken = Counter(self.taken())
        assert max(taken.values(), default=0) <= 1, taken.most_common(3)
        networks = self.state.networks.values()
        for network in networks:
            for config in network.subnets:
                assert (network.id, config.gateway) not in taken
        subnets = {
            (one.id, ipaddress.ip_network(config.subnet))
            for one in networks
            for config in one.subnets
        }
        subnets |= {  # of networks that are gone, while tasks are on them
            (place.network_id, ipaddress.ip_interface(address).network)
            for task in self.state.tasks.values()
            if not has_released(task)
            for place in task.networks
            for address in place.addresses
        }
        for one in subnets:
            for other in subnets:
                assert one == other or not one[1].overlaps(other[1]), (one, other)
        for numbers in (
            [one.vni for one in networks if one.vni],
            [one.number for one in self.state.nodes.values() if one.number],
        ):
            assert len(set(numbers)) == len(numbers)

    def come_to_rest(self) -> None:
        gone = [t for t in self.state.tasks.values() if t.service_id not in self.state.services]
        for task in gone:  # as the orchestrator forgets them
            if task.service_id and task.status.state == S.NEW:
                self.propose([Delete(table="task", id=task.id)])
        is_busy = True
        while is_busy:
            while self.under_way:
                number, changes = self.under_way.pop(0)
                if not self.propose(changes):
                    self.again(number)
            for number in range(3):
                self.epoch.hear(self.state, number)
            busy = [number for number in range(3) if self.epoch.dirty[number]]
            is_busy = bool(busy)
            for number in busy:
                changes = self.epoch.look(self.state, number, self.new_id)
                self.under_way += [(number, [one]) for one in changes]

    def proposed(self) -> set[tuple[str, str]]:
        """What was proposed for tasks and never stored, while their service waits for something else by now."""
        loop = self.epoch.loops[2]
        assert isinstance(loop, AllocatorLoop)
        return {
            (network_id, str(address))
            for proposed in loop._waiting._proposed.values()
            for task_id in proposed
            for network_id, address in loop._book.held(task_id, self.state.tasks[task_id].version)
        }

    def check_nothing_is_lost(self) -> None:
        """Who waits lacks something that is really not there."""
        taken = set(self.taken()) | self.proposed()
        for network in self.state.networks.values():
            if not network.is_allocated:
                continue
            hosts = set(map(str, ipaddress.ip_network(network.subnets[0].subnet).hosts()))
            free = hosts - {network.subnets[0].gateway} - {a for n, a in taken if n == network.id}
            err = f"no free address on network {network.spec.name} "
            for task in self.state.tasks.values():
                is_lost = task.service_id and task.service_id not in self.state.services
                waits = task.status.state == S.NEW and not is_lost
                if waits and task.status.err.startswith(err):
                    assert not free, f"{task.id} waits for one of {free}"
        for node_ in self.state.nodes.values():
            assert node_.number
        for task in self.state.tasks.values():
            if task.status.state == S.NEW and task.service_id in self.state.services:
                assert task.status.err, f"{task.id} waits and does not say why"


@pytest.mark.parametrize("seed", seeds())
def test_never_twice_and_never_lost(seed: int) -> None:
    play = Play(seed)
    for _ in range(STEPS):
        play.step()
    play.come_to_rest()
    play.check_nothing_is_lost()
