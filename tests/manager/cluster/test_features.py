"""The feature gate: when it opens, and which managers it refuses afterwards."""

import asyncio
import random
from dataclasses import replace

import pytest

from common.errors import ForbiddenError
from common.features import SUPPORTED
from common.model.cluster import Cluster
from common.model.node import Engine, Node, NodeDescription, NodeSpec, NodeState, NodeStatus, Role
from common.version import VERSION
from manager.cluster.features import (
    CHECK_SECONDS,
    FeatureGate,
    downgrade_refusal,
    features_to_enable,
    manager_refusal,
    outdated_nodes,
)
from manager.raft.membership import Peer, RaftStatus
from manager.store.changes import Create, Update
from manager.store.store import Store, memory_store
from tests.support.builders import state_of
from tests.support.fake_clock import FakeClock, settle
from tests.support.raft_status import status_of

EPOCH = 10
CLOSED, OPEN = Cluster(id="c"), Cluster(id="c", features=SUPPORTED)


def node(name, *, old=False, role=Role.MANAGER, state=NodeState.READY, version=EPOCH + 1) -> Node:
    description = NodeDescription(
        engine=Engine(engine_version="0.1.0" if old else VERSION), features=() if old else SUPPORTED
    )
    return Node(
        id=name,
        version=version,
        spec=NodeSpec(role=role),
        description=description,
        status=NodeStatus(state=state),
    )


def raft(members: str, unreachable: str = "") -> RaftStatus:
    peers = tuple(Peer(member_id=name, node_id=name, address="") for name in members)
    reachable = frozenset(members) - set(unreachable)
    return status_of(peers[0], members=peers, nodes=frozenset(members), reachable=reachable)


def to_enable(nodes, status, cluster=CLOSED, joining=()):
    state = state_of([cluster, *nodes])
    state.epoch = EPOCH
    return features_to_enable(state, status, joining)


def without_features(upgraded: Node) -> Node:
    return replace(upgraded, description=replace(upgraded.description, features=()))


GATE = {
    "all managers are upgraded": (node("b"), raft("ab"), True),
    "a worker is old": (node("b", old=True, role=Role.WORKER), raft("a"), True),
    "a worker is down": (node("b", role=Role.WORKER, state=NodeState.DOWN), raft("a"), True),
    "an old manager has dropped the features": (without_features(node("b")), raft("ab"), True),
    "a manager is old": (node("b", old=True), raft("ab"), False),
    "an old node is promoted but no member yet": (node("b", old=True), raft("a"), False),
    "an old member is demoted": (node("b", old=True, role=Role.WORKER), raft("ab"), False),
    "a member's node is removed": (node("x"), raft("ab"), False),
    "a manager is down": (node("b", state=NodeState.DOWN), raft("ab"), False),
    "a manager is restarting": (node("b", state=NodeState.DISCONNECTED), raft("ab"), False),
    "a manager reported to an earlier leader": (node("b", version=EPOCH - 1), raft("ab"), False),
    "a manager is unreachable but still ready": (node("b"), raft("ab", unreachable="b"), False),
}


@pytest.mark.parametrize(("other", "status", "opens"), GATE.values(), ids=GATE)
def test_features_to_enable(other, status, opens):
    assert to_enable([node("a"), other], status) == (SUPPORTED if opens else ())


def test_an_enabled_feature_is_not_enabled_again():
    assert to_enable([node("a")], raft("a"), OPEN) == ()


@pytest.mark.parametrize("seed", range(50))
def test_the_gate_of_a_healthy_swarm_is_closed_exactly_if_a_node_is_listed_as_blocking(seed):
    rng = random.Random(seed)
    nodes = [node(name, old=rng.random() < 0.3, role=rng.choice(list(Role))) for name in "abcde"]
    members = "".join(rng.sample("abcde", rng.randint(1, 3)))
    is_blocked = any(one.blocks for one in outdated_nodes(nodes, CLOSED, members))
    assert to_enable(nodes, raft(members)) == (() if is_blocked else SUPPORTED)


def test_outdated_nodes():
    nodes = [node("a"), node("b", old=True), node("w", old=True, role=Role.WORKER)]
    found = [(one.node.id, one.missing, one.blocks) for one in outdated_nodes(nodes, CLOSED)]
    assert found == [("b", SUPPORTED, SUPPORTED), ("w", SUPPORTED, ())]
    assert [one.blocks for one in outdated_nodes(nodes, OPEN)] == [(), ()]


def test_refusals():
    assert manager_refusal(CLOSED, "m2", ()) == ""
    assert manager_refusal(OPEN, "m2", (*SUPPORTED, "later")) == ""
    assert manager_refusal(OPEN, "m2", ()).startswith("node m2 cannot be a manager")
    assert downgrade_refusal(SUPPORTED) == ""
    assert "does not support (later)" in downgrade_refusal((*SUPPORTED, "later"))


# ---------------------------------------------------------------------------------------- the loop


async def store_of(clock: FakeClock, *nodes: Node) -> Store:
    store = await memory_store(clock, random.Random(1)).begin_epoch()
    await store.propose([Create(object=item) for item in (CLOSED, *nodes)])
    return store


async def test_the_gate_opens_after_the_last_upgrade_and_its_loop_ends():
    clock = FakeClock()
    store = await store_of(clock, node("a"), node("b", old=True))
    async with asyncio.TaskGroup() as group:
        running = group.create_task(FeatureGate(store, lambda: raft("ab"), clock).run(store))
        await clock.advance(10 * CHECK_SECONDS)
        assert store.state.cluster().features == ()
        await store.propose([Update(object=node("b", version=store.state.nodes["b"].version))])
        await clock.advance(CHECK_SECONDS)
        assert store.state.cluster().features == SUPPORTED
        assert running.done()


async def test_an_old_node_that_is_being_added_keeps_the_gate_closed_even_if_it_is_demoted():
    clock = FakeClock()
    store = await store_of(clock, node("a"), node("b", old=True, role=Role.WORKER))
    gate = FeatureGate(store, lambda: raft("a"), clock)
    async with asyncio.TaskGroup() as group, gate.admit("b", ()):
        group.create_task(gate.run(store))
        await clock.advance(10 * CHECK_SECONDS)
        assert store.state.cluster().features == ()
        group.create_task(clock.advance(CHECK_SECONDS))
    assert store.state.cluster().features == SUPPORTED


async def test_a_join_waits_for_the_entry_that_opens_the_gate_and_is_refused(monkeypatch):
    clock, committed = FakeClock(), asyncio.Event()
    store = await store_of(clock, node("a"))
    gate, propose = FeatureGate(store, lambda: raft("a"), clock), store.propose

    async def propose_slowly(changes):
        await committed.wait()
        return await propose(changes)

    async def join_as_old_manager():
        with pytest.raises(ForbiddenError, match="node b cannot be a manager"):
            async with gate.admit("b", ()):
                pass

    monkeypatch.setattr(store, "propose", propose_slowly)
    async with asyncio.TaskGroup() as group:
        group.create_task(gate.run(store))
        await clock.advance(CHECK_SECONDS)
        group.create_task(join_as_old_manager())
        await settle()
        committed.set()
    async with gate.admit("c", SUPPORTED):
        pass
