"""The protection of a stack during updates and rollbacks, with all control loops in virtual time."""

from dataclasses import replace

import pytest

from common.model.node import Availability
from common.model.policies import FailureAction, UpdateConfig
from common.model.service import UpdateState
from manager.services.protection_conflicts import conflict_of
from tests.support.protected import SHOP, protect
from tests.support.restoring import is_running
from tests.support.standby_site import site

STAYS = {"swarmd.disconnect.replace": "false"}


def template(found, name, **container):
    old = found.state.services[name].spec.task_template
    return replace(old, container_spec=replace(old.container_spec, **container))


@pytest.mark.parametrize("labels", [SHOP, {}, {"swarmd.volume.pin": "false"}])
async def test_old_tasks_stay_protected_while_an_update_that_drops_their_mount_is_paused(labels):
    async with site(SHOP) as found:
        await protect(found.world)
        # A constraint would also rule out the standby, without which no task needs a lease.
        await found.change_node("w2", availability=Availability.PAUSE)
        await found.made.create("web", "data", mode=3, labels=labels)
        await found.change_node("w2", availability=Availability.ACTIVE)
        config = UpdateConfig(parallelism=1, failure_action=FailureAction.PAUSE)
        broken = template(found, "web", mounts=(), image="missing")
        await found.world.change_spec("web", task_template=broken, update_config=config)
        await found.advance(60)
        assert found.state.services["web"].update_status.state is UpdateState.PAUSED
        old = [*filter(is_running, found.state.tasks_of_service("web"))]
        assert {one.lease and one.lease.seconds for one in old} == {20}
        assert found.state.services["web"].protection

        await found.world.change_spec("web", task_template=template(found, "web", image="ok:2"))
        await found.advance(90)
        assert found.state.services["web"].protection is None


@pytest.mark.parametrize("label", [STAYS, {"swarmd.disconnect.stop-after": "1h"}])
async def test_an_automatic_rollback_to_a_conflicting_label_leaves_the_failover_working(label):
    """A rollback does not restore the lease, but the old task still has that label."""
    async with site(SHOP | label) as found:
        await protect(found.world)
        assert conflict_of(found.state, found.state.services["db"])
        await found.world.change_spec(
            "db",
            labels=SHOP,
            task_template=template(found, "db", image="missing"),
            update_config=UpdateConfig(failure_action=FailureAction.ROLLBACK),
        )
        assert not conflict_of(found.state, found.state.services["db"])
        await found.advance(90)
        db = found.state.services["db"]
        assert db.update_status.state is UpdateState.ROLLBACK_COMPLETED
        assert ("swarmd.disconnect.replace" in db.spec.labels) == (label == STAYS)
        await found.lose()
        await found.advance(90)
        assert found.rows() == {"1@w2": ["a data 1", "a wal 1"]}, found.reasons()
