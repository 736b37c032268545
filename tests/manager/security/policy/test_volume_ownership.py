"""A volume with the label of another stack is that stack's on every node, also after ``stack rm``."""

import pytest

from common.errors import ForbiddenError
from common.model.volume import Staleness, StaleReason, VolumeCopy, VolumeFacts, copy_id
from common.protocol.volume_messages import VolumeInventory
from manager.dispatcher.volume_reports import inventory_updates
from manager.security.policy.ownership import Ownership
from manager.security.policy.scope import on_node
from tests.support.fake_swarm import NODE_ID
from tests.support.two_stacks import deployer, spec, volume
from worker.api.access.volumes import check_name, is_own_volume
from worker.volumes.volume import Volume

OTHERS = pytest.mark.parametrize(
    ("name", "stack"), [("shop_eu_data", "shop_eu"), ("shop_orders", "billing")]
)


async def add_copy(swarm, name, stack, node_id="elsewhere", **fields):
    facts = VolumeFacts(name=name, has_data=True, stack=stack)
    key = copy_id(name, node_id)
    await swarm.root.add(
        VolumeCopy(id=key, name=name, node_id=node_id, facts=facts, is_created=True, **fields)
    )


@OTHERS
async def test_a_node_without_a_copy_refuses_to_create_import_or_export_it(swarm, name, stack):
    await add_copy(swarm, name, stack)
    caller = on_node(swarm.root.store.state, deployer(), NODE_ID)
    assert not is_own_volume(Volume(name=name, created_at=0.0), caller)
    assert is_own_volume(Volume(name="shop_new", created_at=0.0), caller)
    with pytest.raises(ForbiddenError, match=f"--allow-volume {name}"):
        check_name(name, {}, caller)


@OTHERS
async def test_it_is_not_listed_moved_or_replaced(swarm, name, stack):
    await add_copy(swarm, name, stack)
    await add_copy(swarm, name, "", NODE_ID)
    _, listed = await swarm.call("GET", "/swarmd/volumes")
    assert [one["Name"] for one in listed["Volumes"]] == ["shop_data"]
    for action in ("use", "move"):
        path = f"/swarmd/volumes/{name}/{action}"
        assert (await swarm.call("POST", path, {"Node": NODE_ID}))[0] == 404


@OTHERS
@pytest.mark.parametrize("source", ["{name}", "{start}{{{{.Node.Hostname}}}}"])
async def test_no_spelling_of_a_mount_reaches_it(swarm, name, stack, source):
    body = spec(container=volume(source.format(name=name, start=name[:-2])))
    await add_copy(swarm, name, stack)
    status, message = await swarm.create(body)
    assert (status, "--allow-volume" in message) == (403, True)
    swarm.caller = deployer(f"--allow-volume '{name[:-2]}*'")
    assert (await swarm.create(body))[0] == 201


async def test_a_removed_stack_keeps_its_names_while_it_has_a_volume(swarm):
    state = swarm.root.store.state
    assert Ownership(state, deployer()).owns_name("shop_eu_db")
    await add_copy(swarm, "shop_eu_data", "shop_eu")
    assert not Ownership(state, deployer()).owns_name("shop_eu_db")
    # Nodes of release 0.2.0 read only this part of the scope.
    assert on_node(state, deployer(), NODE_ID).scope.other_stacks == ("shop_eu",)


async def test_a_copy_by_another_stack_neither_takes_a_volume_away_nor_can_be_replaced(swarm):
    await add_copy(swarm, "shop_shared", "shop", NODE_ID)
    await add_copy(swarm, "shop_shared", "billing")
    assert (await swarm.create(spec(container=volume("shop_shared"))))[0] == 201
    answer = await swarm.call("POST", "/swarmd/volumes/shop_shared/use", {"Node": NODE_ID})
    assert answer[0] == 403


async def test_a_volume_whose_directory_has_disappeared_keeps_its_stack(swarm):
    await add_copy(swarm, "shop_orders", "billing", NODE_ID)
    state = swarm.root.store.state
    inventory = VolumeInventory(volumes=(VolumeFacts(name="shop_orders", is_missing=True),))
    updates = inventory_updates(state, NODE_ID, inventory)
    await swarm.root.store.propose([one.change(state) for one in updates])
    assert state.volumes.copy("shop_orders", NODE_ID).facts.is_missing
    assert not Ownership(state, deployer()).owns_volume("shop_orders")


@pytest.mark.parametrize("reason", StaleReason)
async def test_only_an_administrator_gives_up_what_a_recovery_has_kept(swarm, reason):
    stale = Staleness(reason=reason, since=1.0, successor="w2")
    for name in ("shop_old", "billing_old"):
        await add_copy(swarm, name, "", NODE_ID, stale=stale)
    await add_copy(swarm, "shop_far", "", stale=stale)
    scope = on_node(swarm.root.store.state, deployer(), NODE_ID).scope
    is_kept = reason in (StaleReason.RECOVERED, StaleReason.STANDBY, StaleReason.LEFTOVER)
    assert scope.undecided_volumes == (("shop_old",) if is_kept else ())
