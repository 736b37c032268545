"""How long a recovery and a restore wait for tasks to stop, with all control loops in virtual time."""

from dataclasses import replace

from common.model.node import NodeState
from manager.data.recovery.plan import recovery_of
from tests.manager.data.recovery.test_node_recovery import OLD, site

LONG_LEASE = {"swarmd.disconnect.stop-after": "15m"}


async def test_a_recovery_waits_for_a_long_lease_although_new_leaders_restart_its_timer():
    async with site(labels=LONG_LEASE) as one:
        await one.back_up()
        await one.lose()
        await one.start()
        for _ in range(3):
            await one.world.lead()
            await one.advance(800)
            assert recovery_of(one.state, one.ids["w1"]).is_active
        assert (await one.finish(), one.rows()) == ("", {"1@w2": OLD})


async def test_the_node_may_return_late_in_the_lease():
    async with site(labels=LONG_LEASE, image="slow:820") as one:
        await one.back_up()
        await one.lose()
        await one.start()
        await one.advance(800)
        await one.set_state("w1", NodeState.READY)
        assert (await one.finish(), one.rows()) == ("", {"1@w2": OLD})


async def test_a_task_that_never_stops_on_a_node_that_is_up_fails_it():
    async with site(labels=LONG_LEASE, image="slow:9999") as one:
        await one.back_up()
        await one.lose()
        await one.start()
        await one.set_state("w1", NodeState.READY)
        await one.advance(1500)
        assert "a task of service db has not stopped" in await one.finish()


async def test_a_restore_waits_for_a_long_grace_period():
    async with site(image="slow:800") as one:
        spec = one.state.services["db"].spec.task_template
        container = replace(spec.container_spec, stop_grace_period_seconds=900.0)
        await one.world.change_spec("db", task_template=replace(spec, container_spec=container))
        await one.advance(830)
        saved = await one.back_up()
        await one.made.write("b")
        await one.made.restore(saved, "data", "wal", replaces=True)
        await one.advance(830)
        assert one.rows() == {"1@w1": OLD}
