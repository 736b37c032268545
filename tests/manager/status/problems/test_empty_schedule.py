"""A schedule with 0 replicas, as stack files for swarm-cronjob have it."""

from dataclasses import replace

import pytest

from common.errors import InvalidInputError
from common.labels.table import SCHEDULE, SCHEDULE_SUSPEND
from common.model.service import Outcome, ReplicatedJob, ServiceSpec
from common.services.jobs import last_success_at
from manager.api.parse import no_effect
from manager.orchestrator import runs
from manager.status.problems.jobs import job_problems
from tests.support.builders import template
from tests.support.world import world

EMPTY = ServiceSpec(
    name="dump",
    labels={SCHEDULE.name: "* * * * *"},
    task_template=template("app:1"),
    mode=ReplicatedJob(total_completions=0),
)
SUSPENDED = replace(EMPTY, labels={**EMPTY.labels, SCHEDULE_SUSPEND.name: "true"})


def test_a_deploy_warns_unless_it_is_suspended():
    (warning,) = no_effect.of_service(EMPTY, {})
    assert "0 replicas" in warning
    assert no_effect.of_service(SUSPENDED, {}) == []
    assert no_effect.of_service(replace(EMPTY, mode=ReplicatedJob()), {}) == []


@pytest.mark.parametrize(
    ("spec", "kinds", "outcomes"),
    [(EMPTY, ["schedule-empty"], {Outcome.FAILED}), (SUSPENDED, [], set())],
)
async def test_it_is_a_problem_and_no_run_succeeds(spec, kinds, outcomes):
    async with world() as made:
        await made.upgrade()
        await made.create("dump", spec)
        await made.clock.advance(200)
        job = made.state.services["dump"]
        assert {run.outcome for run in job.job_status.runs} == outcomes
        assert last_success_at(job.job_status) == 0
        assert [one.kind for one in job_problems(job, job.job_status, made.state)] == kinds
        with pytest.raises(InvalidInputError, match="has 0 replicas"):
            runs.triggered(job, made.clock.now())
