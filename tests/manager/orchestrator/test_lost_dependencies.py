"""A plain deploy while the only task of a healthy dependency is on a node that is down."""

from dataclasses import replace

import pytest

from common.model.node import NodeState
from common.model.service import Outcome
from common.model.task import TaskState, keeps_running
from manager.orchestrator.dependencies import waits_for
from manager.services.stacks.history import history_of
from manager.store.changes import Update
from tests.support.cloning import service, site
from tests.support.protected import SHOP

NEEDS_DB = {"swarmd.depends-on": "shop_db:healthy"}


def stack(version):
    mounts = [{"Type": "volume", "Source": "shop_data", "Target": "/d"}]
    db = service("shop", "db", "db:1", Mounts=mounts)
    migrate = service(
        "shop", "migrate", f"exit:{version}", labels=NEEDS_DB | {"swarmd.migration": "true"}
    )
    migrate["TaskTemplate"]["RestartPolicy"] = {"Condition": "none"}
    return db, migrate, service("shop", "web", "web:1", labels=NEEDS_DB)


async def set_state(made, node_id, state):
    node = made.state.nodes[node_id]
    after = replace(node, status=replace(node.status, state=state))
    await made.world.store.propose([Update(object=after)])


@pytest.mark.parametrize("returns", [True, False])
async def test_a_migration_waits_for_the_node_of_its_database_and_a_restart_does_not(returns):
    async with site() as made:
        network = {"Name": "shop_default", "Driver": "overlay", "Labels": SHOP}
        await made.call("POST", "/networks/create", network)
        await made.deploy("shop", *stack(1))
        await made.wait(40)

        def tasks(name):
            return list(made.state.tasks_of_service(made.state.service_named(name).id))

        [db] = tasks("shop_db")
        await made.join("spare")
        await set_state(made, db.node_id, NodeState.DOWN)
        await made.deploy("shop", *stack(2))
        await made.wait(40)
        migrate = made.state.service_named("shop_migrate")
        assert waits_for(migrate, made.state) == "waiting for service shop_db to be healthy"
        new = max(tasks("shop_migrate"), key=lambda one: one.created_at)
        assert new.desired_state is TaskState.READY
        [web] = filter(keeps_running, tasks("shop_web"))
        assert web.node_id != db.node_id
        if returns:
            await set_state(made, db.node_id, NodeState.READY)
        await made.wait(40 if returns else 1000)
        outcome = history_of(made.state, "shop")[-1].outcome
        assert outcome is (Outcome.SUCCEEDED if returns else Outcome.FAILED)
