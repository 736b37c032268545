"""A stop by the lease is no failed attempt, whichever release the agent has. All control loops run in virtual time."""

from dataclasses import replace

import pytest

from common.model.policies import RestartCondition, RestartPolicy
from common.model.service import Outcome, ReplicatedJob
from common.model.task import TaskState, TaskStatus, may_run
from common.model.task_errors import CUT_OFF
from common.protocol.messages import TaskReport
from common.services.revisions import current_revision
from manager.dispatcher.status_reports import observations
from manager.status.problems.survey import Survey
from tests.support.restoring import swarm
from tests.support.standby_site import LEASE

NONE = RestartPolicy(condition=RestartCondition.NONE)
TWICE = RestartPolicy(condition=RestartCondition.ON_FAILURE, max_attempts=1)
STOPPED = TaskStatus(state=TaskState.SHUTDOWN, err=CUT_OFF, cut_off_in=TaskState.RUNNING)
NOT_STARTED = TaskStatus(state=TaskState.SHUTDOWN, err=CUT_OFF, cut_off_in=TaskState.READY)
STOPPED_BY_0_3_0 = TaskStatus(state=TaskState.FAILED, err=CUT_OFF)
NOT_STARTED_BY_0_3_0 = TaskStatus(state=TaskState.REJECTED, err=CUT_OFF)


def live(made):
    return list(filter(may_run, made.state.tasks_of_service("db")))


async def report(made, status, seconds=1):
    [task] = live(made)
    [update] = observations(task.node_id, [TaskReport(task_id=task.id, status=status)])
    await made.world.store.propose([update.change(made.state)])
    await made.clock.advance(seconds)
    assert update.change(made.state) is None, "the agent may send it again"


@pytest.mark.parametrize(
    ("policy", "status"), [(NONE, NOT_STARTED), (TWICE, STOPPED), (TWICE, STOPPED_BY_0_3_0)]
)
async def test_a_service_runs_again_at_once_and_has_no_problem(policy, status):
    async with swarm() as made:
        await made.join("w1")
        await made.create("db", labels=LEASE, restart_policy=policy)
        for _ in range(4):
            await report(made, status, 6 if status is NOT_STARTED else 1)
            assert list(made.running("db")) == ["1@w1"]
        survey = Survey(made.state, {}, made.clock.now(), has_quorum=True)
        list(survey.steps())
        assert [one.kind for one in survey.problems() if one.name == "db"] == []
        assert not made.state.failure_histories


async def test_the_restart_condition_none_forbids_a_second_start():
    async with swarm() as made:
        await made.join("w1")
        await made.create("db", labels=LEASE, restart_policy=NONE)
        await report(made, STOPPED, 10)
        assert live(made) == []


async def test_a_rollout_continues():
    async with swarm() as made:
        await made.join("w1")
        await made.create("db", labels=LEASE)
        spec = made.state.services["db"].spec.task_template
        await made.world.change_spec("db", task_template=replace(spec, force_update=1))
        await made.clock.advance(1)
        await report(made, STOPPED_BY_0_3_0, 20)
        assert current_revision(made.state.services["db"]).outcome is Outcome.SUCCEEDED


async def test_a_node_whose_lease_stays_expired_gets_new_tasks_only_after_the_restart_delay():
    async with swarm() as made:
        await made.join("w1")
        await made.create("db", labels=LEASE)
        await report(made, NOT_STARTED)
        assert [task.desired_state for task in live(made)] == [TaskState.READY]
        await made.clock.advance(5)
        assert list(made.running("db")) == ["1@w1"]


JOBS = {
    "a job keeps its attempts": ({}, TWICE, STOPPED, Outcome.SUCCEEDED),
    "a job without retries is not started twice": ({}, NONE, STOPPED_BY_0_3_0, Outcome.FAILED),
    "unless it has not started": ({}, NONE, NOT_STARTED_BY_0_3_0, Outcome.SUCCEEDED),
    "a migration runs again": ({"swarmd.migration": "true"}, NONE, STOPPED, Outcome.SUCCEEDED),
}


@pytest.mark.parametrize(("labels", "policy", "status", "outcome"), JOBS.values(), ids=JOBS)
async def test_a_run(labels, policy, status, outcome):
    async with swarm() as made:
        await made.join("w1")
        mode = ReplicatedJob(total_completions=1, max_concurrent=1)
        await made.create(
            "db", mode=mode, image="exit:20", labels=LEASE | labels, restart_policy=policy
        )
        for _ in range(3 if outcome is Outcome.SUCCEEDED else 1):
            await report(made, status, 6)
        await made.clock.advance(30)
        assert [run.outcome for run in made.state.services["db"].job_status.runs] == [outcome]


@pytest.mark.parametrize("status", [STOPPED, STOPPED_BY_0_3_0])
async def test_a_worker_cannot_override_the_restart_policy_of_a_task_without_a_lease(status):
    async with swarm() as made:
        await made.join("w1")
        await made.create("db", restart_policy=NONE)
        await report(made, status, 10)
        assert live(made) == []
