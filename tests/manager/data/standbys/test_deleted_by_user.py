"""``compose down --volumes`` deletes the standbys of the volumes that it removes, and no others."""

from dataclasses import replace

import pytest

from common.features import GUARDS, SUPPORTED
from common.model.history import History
from common.model.node import NodeState
from common.model.standby import Standby, StandbyVolume
from common.model.volume import VolumeFacts
from manager.data.standbys import idle
from manager.store.changes import Update
from manager.volumes.histories import history_id
from tests.manager.data.standbys.test_owned_by_volume import remove, remove_standby, remove_volume
from tests.support.fake_swarm import NODE_ID
from tests.support.standby_site import site
from tests.support.two_stacks import VIEWER, spec, two_stacks, volume
from tests.support.volume_builders import new_node

BOTH = ("data", "wal")


def delete(swarm, names=BOTH, **fields):
    copies = filter(None, (swarm.state.volumes.copy(name, swarm.ids["w1"]) for name in names))
    return idle.delete(swarm.state, [replace(copy, **fields) for copy in copies])[0]


@pytest.mark.parametrize(("is_down", "has_ended"), [(False, False), (True, False), (True, True)])
async def test_nothing_is_left_once_the_node_of_the_standby_is_up(is_down, has_ended):
    async with site() as swarm:
        await remove(swarm)
        if is_down:
            await swarm.lose("w2")
        for name in BOTH if has_ended else ():
            await remove_standby(swarm, name)
        await swarm.world.store.propose(delete(swarm))
        for name in BOTH:
            await remove_volume(swarm, name)
        await swarm.advance(30)
        assert len(swarm.state.standbys) == is_down
        await swarm.change_node("w2", state=NodeState.READY)
        await swarm.advance(30)
        assert (len(swarm.state.standbys), swarm.on_disk("w2")) == (0, {})


async def test_only_a_request_for_all_its_unused_current_volumes_deletes_a_standby():
    async with site() as swarm:
        assert not delete(swarm), "a service uses them"
        await remove(swarm)
        assert delete(swarm)
        assert not delete(swarm, ["data"])
        assert not delete(swarm, move_id="move")
        assert not delete(swarm, history=History(id="recreated"))
        assert not delete(swarm, facts=VolumeFacts(name="data", is_missing=True))
        await swarm.lose("w1")
        assert not delete(swarm)


async def test_it_waits_for_the_upgrade_of_all_managers():
    async with site() as swarm:
        await remove(swarm)
        earlier = replace(swarm.state.cluster(), features=tuple({*SUPPORTED} - {GUARDS}))
        await swarm.world.store.propose([Update(object=earlier)])
        assert not delete(swarm)


async def test_a_credential_deletes_only_standbys_that_no_other_stack_needs():
    async with two_stacks() as swarm:
        state, names = swarm.root.store.state, ["shop_data", "billing_data"]
        shop, billing = (
            StandbyVolume(
                name=name,
                history=History(id=history_id(state.volumes.copy(name, NODE_ID))),
                created_at=0.0,
            )
            for name in names
        )
        await swarm.root.add(new_node("w1"))
        standbys = {"own": (shop,), "other": (billing,), "both": (billing, shop), "empty": ()}
        for key, volumes in standbys.items():
            await swarm.root.add(
                Standby(id=key, volumes=volumes, source_id=NODE_ID, target_id="w1")
            )
        for service in list(state.services):
            await swarm.root.call("DELETE", f"/services/{service}")

        async def request(volumes=names):
            body = {"Node": NODE_ID, "Volumes": volumes}
            status, _ = await swarm.call("POST", "/swarmd/standbys/delete", body)
            return status, [
                key for key, standby in state.standbys.items() if standby.is_deleted_by_user
            ]

        deployer, swarm.caller = swarm.caller, VIEWER
        assert await request() == (403, [])
        swarm.caller = deployer
        assert [await request(bad) for bad in ([], "shop_data", [1])] == [(400, [])] * 3
        await swarm.as_root("/services/create", spec("other_app", container=volume("shop_data")))
        assert await request() == (200, [])
        await swarm.root.call("DELETE", "/services/other_app")
        assert await request() == (200, ["own"])
