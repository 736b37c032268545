"""What fails while the data of a stack is away belongs to the incident, with all control loops in virtual time."""

import pytest

from common.model.node import NodeState
from common.model.policies import RestartCondition, RestartPolicy
from common.model.service import ReplicatedJob
from common.model.task import TaskState
from tests.manager.data.recovery.test_forgetting import forget
from tests.manager.status.problems.test_incidents import shown, survey_of
from tests.support.protected import SHOP, protect
from tests.support.restoring import is_running
from tests.support.standby_site import site

ROUTE = {"swarmd.route": "shop.example.com:80"}


async def crash(one, name):
    for task in [*filter(is_running, one.state.tasks_of_service(name))]:
        await one.world.end(task, TaskState.FAILED)


async def test_failures_on_the_lost_node_do_not_count_after_the_failover():
    async with site(SHOP) as one:
        await protect(one.world)
        await one.advance(100)
        for _ in range(3):
            await crash(one, "db")
            await one.advance(10)
        assert [each.kind for each in survey_of(one).problems()] == ["crash-loop"]
        await one.lose()
        await one.advance(70)
        assert list(one.rows()) == ["1@w2"]
        assert "crash-loop" not in [each.kind for each in survey_of(one).problems()]
        await one.advance(60)
        for _ in range(3):
            await crash(one, "db")
            await one.advance(10)
        assert shown(one)[1] == [("db", "crash-loop")]


@pytest.mark.parametrize(
    ("schedule", "volumes"),
    [("*/20 * * * * *", ("data",)), ("0 */10 * * * *", ("data",)), ("0 */10 * * * *", ())],
)
async def test_a_stack_that_fails_over_is_one_row_and_clean_once_it_is_forgotten(schedule, volumes):
    async with site(SHOP) as one:
        await protect(one.world)
        await one.made.create("web", labels=SHOP | ROUTE, on="node.hostname==w2")
        await one.made.create(
            "report",
            *volumes,
            mode=ReplicatedJob(),
            image="exit:8",
            on="" if volumes else "node.hostname==w2",
            labels=SHOP | {"swarmd.schedule": schedule},
            restart_policy=RestartPolicy(condition=RestartCondition.NONE),
        )
        await one.advance(20)
        while not any(map(is_running, one.state.tasks_of_service("report"))):
            await one.advance(4)
        one.kill()
        if not volumes:
            await crash(one, "report")
        await one.lose()
        seen = set()
        for _ in range(20):
            if not one.rows():
                await crash(one, "web")
            await one.advance(4)
            incident, others = shown(one)
            assert others == []
            seen.update((each.name, each.kind) for each in incident.problems)
        assert ("web", "crash-loop") in seen
        assert "report" in dict(seen)
        assert list(one.rows()) == ["1@w2"]

        one.dead.clear()
        one.world.disks.silent.clear()
        await one.set_state("w1", NodeState.READY)
        await one.advance(20)
        assert shown(one)[1] == []
        await forget(one)
        assert survey_of(one).problems() == []


async def test_a_service_that_was_failing_before_or_is_of_another_stack_stays_apart():
    async with site(SHOP) as one:
        await protect(one.world)
        await one.made.create("old", labels=SHOP, image="crash:25", on="node.hostname==w2")
        await one.advance(100)
        await one.lose()
        await one.made.create("other", image="missing", on="node.hostname==w2")
        assert sorted(dict(shown(one)[1])) == ["old", "other"]
