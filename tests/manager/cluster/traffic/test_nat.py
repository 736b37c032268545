"""Which nodes count as outgoing-only, and what follows from it."""

import random
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from common.aio.gather import run_alongside
from common.features import SUPPORTED
from common.model.cluster import Cluster
from common.model.node import (
    NodeAddresses,
    NodeState,
    NodeStatus,
    OverlayReport,
    RouterReport,
    TlsInfo,
)
from common.protocol.upgrade import UpgradeRefusedError
from manager.cluster.traffic.inbound import RETRY_SECONDS
from manager.cluster.traffic.nat import may_be_outgoing_only
from manager.cluster.traffic.nat_loop import follow_nat
from manager.dispatcher.status_reports import registration
from manager.routes.dns.record_routers import routers_of
from manager.store.changes import Create, Update
from manager.store.store import memory_store
from tests.support.builders import ingress, node, state_of
from tests.support.fake_clock import FakeClock

PUBLIC, PRIVATE = "203.0.113.7", "192.168.0.2"
CLUSTER = Cluster(id="swarm", features=SUPPORTED)
ISOLATED = OverlayReport(is_isolated=True)


def home(source=PUBLIC, advertised=PRIVATE, own=(PRIVATE,), *, is_marked=False, **fields):
    addresses = NodeAddresses(advertised=advertised)
    found = node(
        source_addresses=own, addresses=addresses, image_port=7946, features=SUPPORTED, **fields
    )
    return replace(
        found, status=NodeStatus(state=NodeState.READY, addr=source), is_outgoing_only=is_marked
    )


CASES = {
    "at home": (home(), True),
    "on a LAN": (home(PRIVATE), False),
    "a second interface": (home(own=(PRIVATE, PUBLIC)), False),
    "it advertises its public address": (home(advertised=PUBLIC), False),
    "an old release": (home(own=()), False),
    "on the manager's host": (home("127.0.0.1"), False),
    "no address": (home("text"), False),
}


@pytest.mark.parametrize(("worker", "expected"), CASES.values(), ids=CASES)
def test_which_nodes_are_tested(worker, expected):
    assert may_be_outgoing_only(worker) == expected


@asynccontextmanager
async def leader(worker, answers):
    clock, left = FakeClock(), iter(answers)
    store = memory_store(clock, random.Random(1))
    await store.propose([Create(object=item) for item in (CLUSTER, ingress(), worker)])

    async def dial(target, _bounds):
        assert target.server_name == worker.id
        raise UpgradeRefusedError(404, "") if next(left) == "+" else ConnectionRefusedError()

    async with run_alongside(follow_nat(store, dial, clock)):
        await clock.advance(1)
        yield store, clock


HISTORIES = {
    "two failures mark it": (home(overlay=ISOLATED), "----", [False, True, True]),
    "a success is final": (home(overlay=ISOLATED), "-+--", [False] * 4),
    "a port is forwarded later": (
        home(is_marked=True, overlay=ISOLATED),
        "--+",
        [True, True, False],
    ),
    "only the peer port is closed": (home(), "---", [False] * 3),
    "it has left the home": (home(PRIVATE, is_marked=True), "", [False]),
}


@pytest.mark.parametrize(("worker", "answers", "expected"), HISTORIES.values(), ids=HISTORIES)
async def test_the_mark_follows_the_tests(worker, answers, expected):
    async with leader(worker, answers) as (store, clock):
        for is_marked in expected:
            assert store.state.nodes[worker.id].is_outgoing_only == is_marked
            await clock.advance(RETRY_SECONDS)


async def test_a_node_that_has_died_is_not_marked():
    async with leader(home(overlay=ISOLATED), "---") as (store, clock):
        down = NodeStatus(state=NodeState.DOWN, addr=PUBLIC)
        await store.propose([Update(object=replace(store.state.nodes["n1"], status=down))])
        await clock.advance(2 * RETRY_SECONDS)
        assert not store.state.nodes["n1"].is_outgoing_only


@pytest.mark.parametrize(("trust", "expected"), [(None, True), (TlsInfo(), False)])
def test_only_a_new_node_is_marked_before_a_test(trust, expected):
    state = state_of([CLUSTER, node(tls_info=trust)])
    update = registration("n1", home().description, PUBLIC).change(state)
    assert update.object.is_outgoing_only == expected


@pytest.mark.parametrize("labels", [{}, {"swarmd.public-address": PUBLIC}])
def test_it_is_in_dns_only_with_a_label(labels):
    worker = home(is_marked=True, labels=labels, router=RouterReport(is_serving=True))
    assert len(routers_of(state_of([CLUSTER, worker]))) == len(labels)
