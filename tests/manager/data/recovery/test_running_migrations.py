"""Migrations and deploys that overlap a recovery or a restore, with all control loops in virtual time."""

from dataclasses import replace

import pytest

from common.model.service import Outcome
from common.model.task import TaskState
from manager.data.recovery.plan import migrations_to_repeat
from manager.orchestrator import runs
from manager.orchestrator.convergence import Goal, judge
from tests.manager.data.recovery.test_node_recovery import MIGRATION, site
from tests.support import standby_site
from tests.support.restoring import is_running

AWAITS = {"swarmd.depends-on": "migrate:completed"}
ON_W2 = "node.hostname==w2"
SUCCEEDED, SUPERSEDED = Outcome.SUCCEEDED, Outcome.SUPERSEDED


def tasks(one, service):
    return list(filter(is_running, one.state.tasks_of_service(service)))


async def start_migration(one, labels=MIGRATION):
    """It runs until ``complete``. Returns the goal of its deploy."""
    goal = Goal(since=one.made.clock.now(), revision=1)
    await one.made.create("migrate", on=ON_W2, labels=labels)
    return goal


async def complete(one, service="migrate"):
    [task] = tasks(one, service)
    await one.world.end(task, TaskState.COMPLETE)
    await one.advance(1)


def deploy(one, goal):
    return judge(one.state, one.state.services["migrate"], goal, one.made.clock.now()).outcome


@pytest.mark.parametrize("starts", ["before the loss", "after the loss"])
async def test_a_run_that_completes_after_a_failover_is_repeated_within_its_deploy(starts):
    async with standby_site.site(standby_site.FAILOVER) as one:
        if starts == "after the loss":
            await one.lose()
        goal = await start_migration(one)
        await one.made.create("web", on=ON_W2, labels=AWAITS)
        await one.lose()
        assert migrations_to_repeat(one.state, one.plan().groups) == ["migrate"]
        await one.advance(80)
        assert list(one.rows()) == ["1@w2"]
        await complete(one)
        assert (deploy(one, goal), tasks(one, "web")) == (Outcome.PENDING, [])
        await complete(one)
        assert (deploy(one, goal), len(tasks(one, "web"))) == (SUCCEEDED, 1)
        await one.world.lead()
        await one.advance(5)
        assert one.runs() == [SUPERSEDED, SUCCEEDED]
        assert set(one.problems()) == {"volume-failover"}


async def test_so_is_one_that_completes_after_a_restore():
    async with site() as one:
        saved = await one.back_up()
        await start_migration(one)
        await one.made.restore(saved, "data", "wal", replaces=True)
        await one.advance(30)
        await complete(one)
        await complete(one)
        assert (one.runs(), one.problems()) == ([SUPERSEDED, SUCCEEDED], {})


async def test_data_that_goes_back_during_every_run_fails_the_migration():
    async with site() as one:
        saved = await one.back_up()
        await start_migration(one)
        for _ in range(runs.REPETITIONS_MAX + 1):
            await one.made.restore(saved, "data", "wal", replaces=True)
            await one.advance(15)
            await complete(one)
        assert one.runs() == [*[SUPERSEDED] * runs.REPETITIONS_MAX, Outcome.FAILED]


async def test_a_restore_during_a_deploy_fails_it_and_holds_back_its_rollouts():
    async with site() as one:
        saved = await one.back_up()
        goal = await start_migration(one)
        await complete(one)
        await one.made.create("web", labels={"swarmd.depends-on": "migrate:completed,cache"})
        await one.made.restore(saved, "data", "wal", replaces=True)
        await one.advance(30)
        await one.made.create("cache")
        assert deploy(one, goal) is Outcome.FAILED
        assert deploy(one, replace(goal, since=one.made.clock.now())) is SUCCEEDED, "a rollback"
        assert tasks(one, "web") == []
        await one.world.change_spec("migrate")
        await one.advance(1)
        await complete(one)
        assert len(tasks(one, "web")) == 1


@pytest.mark.parametrize("end", [TaskState.COMPLETE, TaskState.FAILED])
async def test_dependents_and_the_deploy_wait_until_a_recovery_has_repeated_it(end):
    async with site() as one:
        await one.back_up()
        goal = await start_migration(one)
        await complete(one)
        waits = {"swarmd.depends-on": "db:healthy,migrate:completed"}
        await one.made.create("web", on=ON_W2, labels=waits)
        await one.lose()
        await one.start()
        await one.advance(4)
        await one.world.end(tasks(one, "web")[0], TaskState.FAILED)
        await one.advance(30)
        assert (deploy(one, goal), tasks(one, "web")) == (Outcome.PENDING, [])
        await one.world.end(tasks(one, "migrate")[0], end)
        assert bool(await one.finish()) == (end is TaskState.FAILED)
        await one.advance(1)
        assert len(tasks(one, "web")) == 1, "a failed migration takes no service down"


async def test_a_service_with_the_recovered_volume_starts_only_after_its_migration():
    stack = {"com.docker.stack.namespace": "shop"}
    async with site(labels=stack) as one:
        await one.back_up()
        goal = await start_migration(one, stack | {"swarmd.migration": "true"})
        await complete(one)
        await one.world.change_spec("db", labels=stack | AWAITS)
        await one.lose(removes=True)
        await one.start()
        await one.advance(30)
        assert (one.rows(), deploy(one, goal)) == ({}, Outcome.PENDING)
        await complete(one)
        assert (await one.finish(), list(one.rows())) == ("", ["1@w2"])


@pytest.mark.parametrize("is_mutual", [False, True])
async def test_migrations_without_dependencies_do_not_wait_for_each_other(is_mutual):
    """``db`` awaits ``init``, and both migrations count for all volumes of the stack."""
    stack = {"com.docker.stack.namespace": "shop"}
    async with site(labels=stack) as one:
        if is_mutual:
            await one.made.create("app", "wal", labels=stack)
        await one.back_up()
        for name in ("init", "migrate"):
            await one.made.create(name, image="exit:3", labels=stack | {"swarmd.migration": "true"})
        await one.world.change_spec("db", labels=stack | {"swarmd.depends-on": "init:completed"})
        if is_mutual:
            await one.world.change_spec("app", labels=stack | AWAITS)
        await one.lose()
        assert await one.recover() == ""
        _, again = one.state.services["migrate"].job_status.runs
        has_waited = again.started_at >= max(task.running_at for task in tasks(one, "db"))
        assert has_waited or is_mutual
