"""The proxy of a node that is down may still send requests to the addresses that it knew."""

from dataclasses import replace

import pytest

from common.model.node import NodeState
from common.model.task import TaskState
from manager.allocator.loop import AllocatorLoop
from manager.dispatcher.status_reports import node_state
from manager.store.watch import Changed
from tests.support.builders import NOW, applied, ingress, numbered_ids, task
from tests.support.routes import routed, router, swarm_of


class World:
    """An ingress network with room for three tasks beside the two virtual IPs. ``known`` is the address of a task."""

    def __init__(self, *, is_router=True):
        node = router() if is_router else router(features=())
        services = routed("shop", "shop.test:80"), routed("blog", "blog.test:80")
        self.state, self.slot = swarm_of(ingress("10.0.0.0/29"), node, *services), 0
        self.change_leader()
        self.decide("blog")
        self.first = self.start("shop")
        self.known = self.address(self.first)

    def change_leader(self):
        self.loop = AllocatorLoop()
        self.loop.keys(self.state)

    def decide(self, key):
        applied(self.state, self.loop.reconcile(self.state, key, NOW, numbered_ids()).changes)

    def put(self, old, new):
        self.state.put(self.state.index + 1, [Changed(old, new)])
        self.loop.touched(self.state, Changed(old, new))

    def start(self, name):
        self.slot += 1
        service = self.state.services[name]
        new = task(self.slot, TaskState.NEW, of=service, service_labels=service.spec.labels)
        self.put(None, new)
        self.decide(name)
        self.move(new.id, TaskState.RUNNING)
        return new.id

    def move(self, task_id, state):
        old = self.state.tasks[task_id]
        self.put(old, replace(old, running_at=NOW, status=replace(old.status, state=state)))

    def address(self, task_id):
        return self.state.tasks[task_id].networks[0].addresses[0]

    def mark(self, state):
        self.put(self.state.nodes["n1"], node_state("n1", state).change(self.state).object)

    def addresses_of_deploys(self):
        found = set()
        for _ in range(6):
            task_id = self.start("blog")
            found.add(self.address(task_id))
            self.move(task_id, TaskState.SHUTDOWN)
        return found


@pytest.mark.parametrize("has_ended_before", [False, True])
@pytest.mark.parametrize("has_new_leader", [False, True])
def test_no_other_service_gets_an_address_that_it_knows(has_ended_before, has_new_leader):
    world = World()
    if has_ended_before:
        world.move(world.first, TaskState.SHUTDOWN)
    world.mark(NodeState.DOWN)
    world.move(world.first, TaskState.SHUTDOWN)
    if has_new_leader:
        world.change_leader()
    assert world.known not in world.addresses_of_deploys()


@pytest.mark.parametrize("how", ["ready", "removed", "no router"])
def test_the_address_is_reused_without_such_a_proxy(how):
    world = World(is_router=how != "no router")
    world.mark(NodeState.DOWN)
    world.move(world.first, TaskState.SHUTDOWN)
    if how == "ready":
        world.mark(NodeState.READY)
    elif how == "removed":
        world.put(world.state.nodes["n1"], None)
    assert world.known in world.addresses_of_deploys()


def test_no_task_waits_for_such_an_address_and_none_shares_it():
    world = World()
    world.mark(NodeState.DOWN)
    world.move(world.first, TaskState.SHUTDOWN)
    given = [world.address(world.start("blog")) for _ in range(3)]
    assert (len(set(given)), given[-1]) == (3, world.known)
    assert world.state.tasks[world.start("blog")].networks == ()
