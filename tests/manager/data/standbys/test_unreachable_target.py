"""A standby on a node that cannot serve, whose only alternative has failed before."""

from dataclasses import replace

from tests.support.connectivity import break_data_path, with_overlay
from tests.support.standby_site import site


async def test_the_failed_node_is_tried_about_every_minute_until_it_works():
    async with site(others=("w2", "w3")) as shop:
        store, spec = shop.world.store, shop.state.services["db"].spec.task_template
        await shop.world.change_spec("db", task_template=replace(spec, **await with_overlay(store)))
        shop.agents.full.add(shop.ids["w3"])
        [old] = shop.state.standbys
        await break_data_path(store, shop.ids["w2"])
        attempts = set()
        for _ in range(150):
            await shop.advance(1)
            attempts.update(shop.state.standbys[old].avoided.values())
        assert (len(attempts), [*shop.standbys()]) == (3, ["w2"])

        shop.agents.full.clear()
        await shop.advance(90)
        assert [*shop.standbys()] == ["w3"]
