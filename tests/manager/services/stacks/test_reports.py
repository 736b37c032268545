"""What status, the webhook and the dashboard report about releases, with all loops in virtual time."""

import json
import random

import pytest

from common.model.policies import FailureAction
from common.model.service import Outcome
from common.model.stack import STACK_LABEL
from manager.api.overview.snapshot import Summarizer
from manager.status.metrics.swarm_series import SwarmSeries
from manager.status.problems.stacks import stack_problems
from manager.status.problems.survey import Survey
from manager.status.webhook.releases import cursor_of, ended_since
from tests.manager.services.stacks.test_releases import (
    AFTER_MIGRATION,
    migration,
    new_shop,
    scheduled,
    spec,
)

ROLLBACK = FailureAction.ROLLBACK


async def deploy(made, api, worker, *, action=ROLLBACK, seconds=200, submits=True, **kind):
    release_id = await made.start(author="ci", **kind)
    for name, image in (("api", api), ("worker", worker)):
        if image:
            await made.write(release_id, spec(name, image, action=action))
    if submits:
        await made.submit(release_id)
    await made.advance(seconds)


def half_updated(made):
    return [one.reasons[0] for one in stack_problems(made.world.state, "shop")]


class Receiver:
    def __init__(self, made):
        self._world, self._cursor = made.world, cursor_of(made.world.state)

    def poll(self):
        found = ended_since(self._world.state, self._cursor)
        if found:
            self._cursor = cursor_of(self._world.state)
        return [f"{one.name} {one.number} {one.outcome}" for one in found]


@pytest.mark.parametrize("action", [ROLLBACK, FailureAction.PAUSE])
@pytest.mark.parametrize("remedy", ["deploy", "stack rollback", "update", "service rollback"])
async def test_a_half_updated_stack_is_a_problem_until_it_is_repaired(action, remedy):
    async with new_shop() as made:
        await deploy(made, "app:2", "app:2", action=action)
        for number in (2, 3):
            await deploy(made, "crash:1", "app:3", action=action)
            assert half_updated(made) == [f"release {number} updated worker, but not api"]
        if remedy == "deploy":
            await deploy(made, "app:4", "app:4")
        elif remedy == "stack rollback":
            await made.roll_back()
        elif remedy == "update":
            await made.write("", spec("api", "app:3"))
        else:
            await made.world.act(made.world.state.service_named("worker").id, "rollback")
        await made.advance(200)
        assert half_updated(made) == []


@pytest.mark.parametrize(
    ("worker", "kind"), [("app:2", {}), ("crash:1", {}), ("app:3", {"is_atomic": True})]
)
async def test_a_failed_release_that_left_nothing_updated_is_no_such_problem(worker, kind):
    async with new_shop() as made:
        await deploy(made, "app:2", "app:2")
        await deploy(made, "crash:1", worker, **kind)
        assert (made.outcomes()[1], half_updated(made)) == (Outcome.FAILED, [])


async def test_a_client_that_dies_leaves_a_half_updated_stack():
    async with new_shop() as made:
        await deploy(made, "app:2", "app:2")
        await deploy(made, "app:3", None, submits=False)
        assert half_updated(made) == ["release 2 updated api, but not worker"]


async def fail_a_migration(made, *others):
    """Deploys a good release, and then one whose migration fails, as with --detach."""
    for image, version in (("exit:1", 1), ("crash:1", 2)):
        mail = scheduled(f"exit:{version}", AFTER_MIGRATION)
        updated = (spec(name, f"app:{version}") for name in others)
        await made.deploy(migration(image), mail, *updated, seconds=40)


@pytest.mark.parametrize(
    ("others", "reasons"),
    [((), []), (("api",), ["release 2 updated api, but not mail, migrate"])],
)
async def test_a_schedule_that_waits_for_a_failed_migration_is_not_updated(others, reasons):
    async with new_shop() as made:
        await fail_a_migration(made, *others)
        assert half_updated(made) == reasons


async def test_a_rollback_clears_a_failed_migration_in_the_status_and_in_the_metrics():
    def reported():
        series = SwarmSeries(made.world.state, {}, made.world.clock.now())
        list(series.steps())
        line = b'swarmd_job_last_run_failed{service="migrate",stack="shop"} 1.0'
        kinds = [one.kind for one in problems_of(made, "migrate")]
        return "run-failed" in kinds, line in series.families.render()

    async with new_shop() as made:
        await fail_a_migration(made)
        assert reported() == (True, True)
        await made.roll_back()
        assert reported() == (False, False)
        await made.deploy(migration("exit:30"), seconds=5)
        assert reported() == (False, False), "the next deploy has brought the failure back"


def problems_of(made, name):
    state = made.world.state
    survey = Survey(state, {}, made.world.clock.now(), has_quorum=True)
    list(survey.steps([state.service_named(name)]))
    return survey.problems()


async def test_the_status_of_a_service_includes_its_half_updated_stack():
    async with new_shop() as made:
        await made.world.create("other", spec("other", "app:1", labels={STACK_LABEL: "blog"}))
        await deploy(made, "app:2", "app:2")
        await deploy(made, "crash:1", "app:3")
        assert [one.kind for one in problems_of(made, "worker")] == ["half-updated"]
        assert problems_of(made, "other") == []


async def test_a_service_that_waits_for_the_end_of_a_docker_deploy_says_so():
    async with new_shop() as made:
        await made.write("", migration("exit:1"))
        await made.write("", spec("api", "app:1", labels=AFTER_MIGRATION))
        await made.advance(5)
        reason = "waiting for the rest of the deploy of stack shop"
        assert [one.reasons for one in problems_of(made, "api")] == [(f"api.1, api.2: {reason}",)]
        summarizer = Summarizer()
        list(summarizer.steps(made.world.state, {}, made.world.clock.now(), has_quorum=True))
        assert sum(reason in one for one in summarizer.tables["Tasks"].values()) == 2


async def test_releases_and_updates_of_single_services_are_announced():
    async with new_shop() as made:
        await deploy(made, "app:1", "app:1")
        receiver = Receiver(made)
        await deploy(made, "app:2", "app:2")
        assert receiver.poll() == ["shop 2 succeeded"]
        await deploy(made, "crash:1", "app:3", action=FailureAction.PAUSE, is_atomic=True)
        assert receiver.poll() == ["shop 3 failed", "shop 4 rolled-back"]
        await made.write("", spec("api", "app:5"))
        await made.write("", spec("worker", "crash:1", action=ROLLBACK))
        await made.advance(200)
        assert receiver.poll() == ["api 5 succeeded", "worker 5 failed", "worker 6 rolled-back"]
        await deploy(made, "app:6", "app:6")
        assert receiver.poll() == [f"shop {made.history[-1].number} succeeded"]


@pytest.mark.parametrize("seed", range(10))
async def test_each_release_is_announced_once_whenever_the_leader_looks(seed):
    rng = random.Random(seed)
    async with new_shop() as made:
        receiver, calls = Receiver(made), []
        for number in range(4):
            images = [rng.choice([f"app:{number}", "app:0", "crash:1"]) for _ in range(2)]
            await deploy(made, *images, seconds=0, is_atomic=number > 0 and rng.random() < 0.3)
            for _ in range(rng.randint(0, 5)):
                await made.advance(rng.choice([1, 10, 60]))
                calls += receiver.poll() if rng.random() < 0.5 else []
        await made.advance(200)
        calls += receiver.poll()
        assert len(calls) == len(set(calls))
        assert [int(one.split()[1]) for one in calls if one.startswith("shop")] == [
            one.number
            for one in made.history
            if one.outcome in (Outcome.SUCCEEDED, Outcome.FAILED) and (one.author or one.undoes)
        ]


async def test_the_overview_has_one_entry_for_each_release_with_its_tags():
    async with new_shop() as made:
        await deploy(made, "api:1", "app:1")
        await deploy(made, "api:1", "app:2")
        await made.write("", spec("api", "api:3"))
        summarizer = Summarizer()
        list(summarizer.steps(made.world.state, {}, made.world.clock.now(), has_quorum=True))
        releases = json.loads(summarizer.tables["Swarm"]["Status"])["Releases"]
        assert [one["Images"] for one in releases] == [["app:2", "api:1"], ["api:1", "app:1"]]
        services = map(json.loads, summarizer.tables["Services"].values())
        revisions = (one for service in services for one in service["Revisions"])
        assert [one["Images"] for one in revisions if not one["InRelease"]] == [["api:3"]]
