"""The managers' part in the route checks and the blocked ports of a rehearsal."""

from dataclasses import replace

import pytest

from common.features import PROTECTION
from manager.store.changes import Update
from tests.manager.data.clones.test_lifecycle import REHEARSAL, end, new_shop, rehearsed, web


@pytest.mark.parametrize(
    ("action", "outcome"), [("confirm", "succeeded"), ("end", "failed"), ("renew", "failed")]
)
async def test_a_rehearsal_with_route_checks_succeeds_only_once_confirmed(action, outcome):
    async with new_shop() as shop:
        clone = await rehearsed(shop, web(REHEARSAL, "v2"), NeedsConfirmation=True)
        assert clone["Rehearsal"]["Outcome"] == "pending"
        await shop.call("POST", f"/swarmd/clones/{clone['ID']}/{action}")
        await shop.wait(60)
        await shop.call("POST", f"/swarmd/clones/{clone['ID']}/confirm")
        assert (await end(shop, clone))["Rehearsal"]["Outcome"] == outcome


async def test_a_rehearsal_may_reach_its_source_while_any_node_is_older():
    async with new_shop() as shop:
        clone = await shop.clone(Rehearsal={}, AllowOutbound=True)
        assert not clone["ReachesSource"]
        node = next(iter(shop.state.nodes.values()))
        older = replace(node, description=replace(node.description, features=(PROTECTION,)))
        await shop.world.store.propose([Update(object=older)])
        assert (await shop.read(clone))["ReachesSource"]
