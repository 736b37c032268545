"""Standbys in a swarm whose workers are not all upgraded."""

from dataclasses import replace

import pytest

from common.errors import ConflictError
from common.features import SUPPORTED
from common.model.node import Availability
from manager.store.changes import Update
from tests.manager.data.recovery.test_node_recovery import OLD
from tests.support.standby_site import FAILOVER, STANDBY, site

RELEASE_2 = ("volumes", "rollouts", "jobs", "access", "backups", "metrics")
USES = {"standby": STANDBY, "routes": {"swarmd.route": "db.example.com:80"}}


async def install(one, host, features=RELEASE_2):
    node = one.state.find_node(host)
    changed = replace(node, description=replace(node.description, features=features))
    await one.world.store.propose([Update(object=changed)])
    await one.advance(5)


async def test_new_volumes_are_created_on_a_node_that_can_copy_them():
    async with site({}) as one:
        await install(one, "w2")
        await one.made.create("new", "rows", labels=STANDBY)
        assert [one.made.host(copy.node_id) for copy in one.state.volumes.named("rows")] == ["w1"]


@pytest.mark.parametrize("is_upgraded", [True, False])
async def test_a_new_service_waits_for_an_upgrade_or_the_removal_of_its_label(is_upgraded):
    async with site({}) as one:
        await install(one, "w2")
        await one.made.create("new", "rows", labels=STANDBY, on="node.hostname==w2")
        [task] = one.state.tasks_of_service("new")
        assert "the task needs a newer swarmd" in task.status.err
        if is_upgraded:
            await install(one, "w2", SUPPORTED)
        else:
            await one.world.change_spec("new", labels={})
            await one.advance(5)
        assert one.state.tasks[task.id].node_id == one.ids["w2"]


async def test_a_service_whose_data_is_on_an_older_node_restarts_there():
    async with site({}) as one:
        await install(one, "w1")
        [before] = one.state.tasks_of_service("db")
        await one.world.change_spec("db", labels=FAILOVER)
        await one.advance(30)
        assert {task.id for task in one.state.tasks_of_service("db")} > {before.id}
        assert one.rows() == {"1@w1": OLD}
        assert one.deploy_warnings() == (
            "service db has no standby: node w1 runs a release without standbys: upgrade it",
        )


@pytest.mark.parametrize("feature", USES)
async def test_volumes_do_not_move_to_a_node_that_lacks_a_feature_of_their_service(feature):
    async with site(USES[feature]) as one:
        await install(one, "w2")
        with pytest.raises(ConflictError, match=f"lacks the feature {feature}.*upgrade it"):
            await one.move("w2")
        await one.join("w3")
        await one.change_node("w1", availability=Availability.DRAIN)
        await one.advance(60)
        assert one.rows() == {"1@w3": OLD}


async def test_a_standby_that_is_late_after_a_downgrade_of_its_source_says_so():
    async with site() as one:
        one.agents.send_seconds = 1000
        await install(one, "w1")
        await one.advance(200)
        assert "w1 runs a release without standbys" in one.reasons()["standby-late"]
        assert one.standbys() == {"w2": OLD}
