"""What the protection of a stack refuses, waits for and ends, with all control loops in virtual time."""

from dataclasses import replace

import pytest

from common.access.caller import ROOT
from common.errors import ConflictError, InvalidInputError
from common.features import SUPPORTED
from common.model.node import Availability, Role
from common.model.protection import Protection
from common.operation import OperationState
from manager.api.protections import plan
from manager.services.stacks import releases
from manager.status.problems.drill.drill import Drill
from manager.status.progress.kind import Query
from manager.status.progress.protections import protection_status
from manager.store.changes import Delete, Update
from manager.volumes.protected_services import Services
from manager.volumes.warnings import service_warnings
from tests.support.protected import DEFAULT, SHOP, protect
from tests.support.restoring import is_running
from tests.support.standby_site import FAILOVER, STANDBY, site


def planned(found, wanted=DEFAULT):
    return plan(found.state, ROOT, "shop", wanted, {}, found.made.clock.now())


def status(found, since=None):
    now = found.made.clock.now()
    return protection_status(found.state, Query("shop", since or now), now)


async def promote(found, *names):
    for node in (found.state.nodes[found.ids[name]] for name in names):
        manager = replace(node, spec=replace(node.spec, role=Role.MANAGER))
        await found.world.store.propose([Update(object=manager)])


async def downgrade(found, name, feature):
    node = found.state.nodes[found.ids[name]]
    older = replace(node.description, features=SUPPORTED[: SUPPORTED.index(feature)])
    await found.world.store.propose([Update(object=replace(node, description=older))])


@pytest.mark.parametrize(
    ("others", "managers", "on", "text"),
    [
        ((), ("w1",), "", "only one host"),
        (("w2", "w3"), ("w2", "w3"), "", "two managers lose their quorum"),
        (("w2",), ("w1",), "node.hostname==w1", "w1 is the only manager"),
        (("w2", "w3"), ("w1", "w2", "w3"), "node.hostname==w1", "no other node can keep one"),
    ],
)
async def test_a_swarm_that_cannot_fail_over_is_refused(others, managers, on, text):
    async with site(SHOP, others, on=on) as found:
        await promote(found, *managers)
        with pytest.raises(ConflictError, match=text) as caught:
            planned(found)
        assert caught.value.hint


async def test_older_and_lost_nodes_and_too_small_a_loss_are_refused():
    async with site(SHOP) as found:
        with pytest.raises(InvalidInputError, match="--max-loss must be at least"):
            planned(found, Protection(max_loss_seconds=20))
        await downgrade(found, "w2", "standby")
        with pytest.raises(ConflictError, match="release without standbys"):
            planned(found)
        await downgrade(found, "w1", "protection")
        with pytest.raises(ConflictError, match=r"node w1, .* runs an older release"):
            planned(found)
        await found.lose()
        with pytest.raises(ConflictError, match=r"node w1, .* is down"):
            planned(found)


async def test_the_labels_get_the_quorum_as_a_warning():
    async with site(FAILOVER, ("w2", "w3")) as found:
        for manager, text in (("w1", "only manager"), ("w2", "two managers")):
            await promote(found, manager)
            assert text in service_warnings(found.state, found.state.services["db"])[0]
        await promote(found, "w3")
        assert service_warnings(found.state, found.state.services["db"]) == []


async def test_it_plans_the_moves_and_succeeds_with_one_standby_for_all_volumes():
    async with site(SHOP | {"swarmd.volume.standby": "off"}) as found:
        await found.made.create("web", "uploads", labels=SHOP | STANDBY)
        await found.made.write("b")
        answer = planned(found)
        [move] = answer["Moves"]
        assert {move["From"], move["To"]} == {"w1", "w2"}
        assert "Service web keeps the standby interval of 1m from its labels." in answer["Notes"]
        assert any("in spite of swarmd.volume.standby=off" in one for one in answer["Warnings"])

        await protect(found.world)
        assert status(found).state is OperationState.RUNNING
        await found.advance(90)
        assert status(found).state is OperationState.SUCCEEDED
        assert [one.names for one in found.state.standbys.values()] == [("data", "uploads", "wal")]
        assert planned(found)["Moves"] == []

        task = next(
            one
            for one in found.state.tasks.values()
            if one.lease and one.lease.number > 1 and is_running(one)
        )
        added = replace(task.lease, certain_seconds=0.0)  # not a mere change of its grantor
        silent = replace(task, lease=added, status=replace(task.status, acknowledged_lease=0))
        await found.world.abdicate()
        await found.world.store.propose([Update(object=silent)])
        assert "waiting for its lease" in [one.text for one in status(found).rows]


async def test_the_wait_fails_if_no_standby_can_be_placed():
    async with site(SHOP) as found:
        await found.change_node("w2", availability=Availability.PAUSE)
        await protect(found.world)
        await found.made.create("web", "uploads", labels=SHOP, on="node.hostname==none")
        assert "waiting for its first task" in [one.text for one in status(found).rows]
        since = found.made.clock.now()
        await found.advance(121)
        assert status(found, since).state is OperationState.FAILED
        assert "it is paused" in status(found, since).reason


@pytest.mark.parametrize("is_removed", [False, True])
async def test_off_ends_the_standbys_that_no_label_asks_for(is_removed):
    async with site(SHOP) as found:
        await found.made.create("kept", "own-SLOT", labels=SHOP | STANDBY)
        await protect(found.world)
        await found.advance(30)
        if is_removed:
            removal = [*releases.removed(found.state, "shop"), Delete(table="service", id="db")]
            await found.world.store.propose(removal)
            await found.advance(30)
        assert len(found.state.standbys) == 2

        await protect(found.world, protection=None)
        await found.advance(60)
        assert [one.names for one in found.state.standbys.values()] == [("own-1",)]


async def test_only_a_claimed_copy_with_its_name_makes_a_volume_that_of_a_stack():
    async with site({}) as found:
        await protect(found.world)
        await found.made.create("outsider", "shop_left")
        await found.advance(5)
        (copy,), (other,) = map(found.state.volumes.named, ("shop_left", "data"))
        forged = replace(other, facts=replace(other.facts, stack="shop"))
        labelled = replace(copy, facts=replace(copy.facts, stack="shop"))
        reported = replace(labelled, id="other", node_id=found.ids["w2"], users=())
        for one, covered in ((reported, []), (labelled, ["outsider"]), (forged, ["outsider"])):
            found.state.copies_by_stack.note(None, one)
            assert list(Services(found.state).covered_by("shop")) == covered


async def test_it_succeeds_only_when_a_drill_would_fail_all_over_together():
    """Each state counts, also that between the end of the move and the next report of its target."""
    async with site(SHOP | STANDBY, ("w2", "w3")) as found:
        await found.made.create("web", "uploads", labels=SHOP)
        await found.made.write("b")
        seen, put = [], found.state.put

        def put_and_check(*given):
            put(*given)
            is_protected = "shop" in found.state.protected_stacks.keys()  # noqa: SIM118 - an index
            if is_protected and not seen and status(found).state is OperationState.SUCCEEDED:
                drill = Drill(found.state, {}, found.made.clock.now())
                list(drill.steps(list(found.state.nodes)))
                results = (one for node in drill.results for one in node.services)
                seen.append({(one.fate, one.nodes) for one in results})

        found.state.put = put_and_check
        await protect(found.world)
        await found.advance(40)
        [[(fate, nodes)]] = seen
        assert (fate, len(nodes)) == ("fails-over", 1)
