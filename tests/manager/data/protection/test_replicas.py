"""The replicas of a protected stack share their volume, with all control loops in virtual time."""

from dataclasses import replace

import pytest

from common.model.endpoint import EndpointSpec, PortConfig, PublishMode
from common.model.node import Availability
from common.model.placement import Placement
from common.model.protection import Protection
from common.model.service import Global, Replicated
from common.model.task import TaskState
from manager.volumes.warnings import service_warnings
from tests.support.protected import SHOP, protect
from tests.support.standby_site import site

GUARDED = Protection(guards_binds=True)
HOST_PORT = PortConfig(target_port=80, published_port=8080, publish_mode=PublishMode.HOST)


def hosts(found, service="web"):
    return sorted(key.partition("@")[2] for key in found.rows(service))


async def test_new_replicas_stay_with_the_one_copy_through_a_failover_and_a_drain():
    async with site(SHOP, ("w2", "w3")) as found:
        await protect(found.world)
        await found.made.create("web", "uploads", labels=SHOP)
        await found.made.write("b")
        await found.world.change_spec("web", mode=Replicated(replicas=3))
        await found.advance(60)
        assert found.rows("web") == {f"{slot}@w1": ["b uploads 1"] for slot in (1, 2, 3)}
        assert service_warnings(found.state, found.state.services["web"]) == []
        [standby] = found.state.standbys.values()
        assert standby.names == ("data", "uploads", "wal")
        await found.lose()
        await found.advance(90)
        [host] = hosts(found, "db")
        assert hosts(found) == [host] * 3
        await found.change_node(host, availability=Availability.DRAIN)
        await found.advance(90)
        [last] = {"w2", "w3"} - {host}
        assert found.rows("web") == {f"{slot}@{last}": ["b uploads 1"] for slot in (1, 2, 3)}


async def test_replicas_that_start_together_create_one_copy():
    async with site({}, ("w2", "w3")) as found:
        await protect(found.world)
        await found.made.create("web", "uploads", mode=3, labels=SHOP)
        assert hosts(found) == hosts(found)[:1] * 3 != []


async def test_separate_copies_and_volumes_of_slots_stay_spread():
    async with site({}, ("w2", "w3")) as found:
        await found.made.create("web", "uploads", mode=3, labels=SHOP)
        await found.made.write("b")
        before = found.rows("web")
        await protect(found.world)
        await found.made.create("etcd", "etcd-{{.Task.Slot}}", mode=3, labels=SHOP)
        await found.advance(60)
        assert found.rows("web") == before
        assert hosts(found) == hosts(found, "etcd") == ["w1", "w2", "w3"]


async def scale_with_limit(found, limit):
    """To three replicas. The limit is a port or a number for each node."""
    template = found.state.services["web"].spec.task_template
    if isinstance(limit, PortConfig):
        fields = {"endpoint_spec": EndpointSpec(ports=(limit,))}
    else:
        fields = {"task_template": replace(template, placement=Placement(max_replicas=limit))}
    await found.world.change_spec("web", **fields)
    await found.advance(30)
    await found.world.change_spec("web", mode=Replicated(replicas=3))
    await found.advance(30)


@pytest.mark.parametrize(("before", "limit", "fitting"), [(1, 1, 1), (3, HOST_PORT, 1), (3, 2, 2)])
async def test_replicas_over_a_node_limit_wait_and_prevent_no_failover_or_drain(
    before, limit, fitting
):
    async with site(SHOP, ("w2", "w3")) as found:
        await protect(found.world, protection=GUARDED)
        await found.made.create("web", "uploads", mode=before, labels=SHOP)
        await found.made.write("b")
        rows = found.rows("web")["1@w1"]
        await scale_with_limit(found, limit)
        assert set(hosts(found)) == {"w1"}
        [warning] = service_warnings(found.state, found.state.services["web"])
        assert f"scale to {fitting}" in warning
        await found.lose()
        await found.advance(90)
        [host] = hosts(found, "db")
        assert set(hosts(found)) == {host}
        await found.change_node(host, availability=Availability.DRAIN)
        await found.advance(90)
        assert set(hosts(found)) == {"w2", "w3"} - {host}
        assert all(seen == rows for seen in found.rows("web").values())
        assert not any(move.is_active for move in found.state.volumes.moves_of("uploads"))
        await found.world.change_spec("web", mode=Replicated(replicas=fitting))
        await found.advance(30)
        assert [*found.rows("web").values()] == [rows] * fitting


@pytest.mark.parametrize("limit", [HOST_PORT, 1])
async def test_a_pending_replica_says_what_to_do_and_starts_without_the_limit(limit):
    async with site(SHOP, ("w2", "w3")) as found:
        await protect(found.world, protection=GUARDED)
        await found.made.create("web", "uploads", labels=SHOP)
        await found.made.write("b")
        spec = found.state.services["web"].spec
        await scale_with_limit(found, limit)
        await found.made.create("later", "uploads", mode=Global())  # its copies release no replica
        statuses = (task.status for task in found.state.tasks_of_service("web"))
        [why] = {status.err for status in statuses if status.state is TaskState.PENDING}
        assert why.startswith("volume uploads is on node w1 (")
        assert "scale to 1, or remove that limit" in why
        await found.world.change_spec("web", endpoint_spec=None, task_template=spec.task_template)
        await found.advance(60)
        assert hosts(found) == ["w1"] * 3


SPREAD = {
    "protected by 0.4.0": (Protection(), "uploads", 0),
    "a volume for each slot": (GUARDED, "uploads-{{.Task.Slot}}", 0),
    "data on each node": (GUARDED, "uploads", 3),
    "a global writer": (GUARDED, "uploads", Global()),
}


@pytest.mark.parametrize(("protection", "volume", "writers"), SPREAD.values(), ids=SPREAD)
async def test_a_node_limit_still_spreads_replicas(protection, volume, writers):
    async with site({}, ("w2", "w3")) as found:
        await found.made.create("writer", "uploads", mode=writers)
        if writers != Global():
            await found.made.write("b")
        await protect(found.world, protection=protection)
        await found.made.create("web", volume, labels=SHOP)
        await scale_with_limit(found, 1)
        assert hosts(found) == ["w1", "w2", "w3"]


async def test_replicas_with_a_host_port_spread_over_a_new_volume():
    async with site(SHOP, ("w2", "w3")) as found:
        await protect(found.world, protection=GUARDED)
        await found.made.create("web", "uploads", mode=0, labels=SHOP)
        await scale_with_limit(found, HOST_PORT)
        await found.made.write("b")
        await found.advance(60)
        assert hosts(found) == ["w1", "w2", "w3"]
