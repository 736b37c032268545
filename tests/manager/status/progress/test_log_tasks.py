"""Which logs a client prints below the reason of a failure."""

from dataclasses import replace

import pytest

from common.model.task import ContainerStatus, TaskState
from manager.status.progress.services import log_tasks
from tests.support.builders import task

CASES = {
    "no log of a task that the rollback has stopped": (("FAILED", "SHUTDOWN"), ("1",)),
    "the newest failure first": (("FAILED", "STARTING", "FAILED"), ("3", "1")),
    "without a failure, those that did not become healthy": (("SHUTDOWN", "STARTING"), ("2", "1")),
}


def started(slot, state):
    one = task(slot, TaskState[state], name=str(slot), at=slot)
    container = ContainerStatus(container_id=f"c{slot}")
    return replace(one, status=replace(one.status, container_status=container))


@pytest.mark.parametrize(("states", "expected"), CASES.values(), ids=CASES)
def test_the_tasks_whose_logs_explain_a_failure(states, expected):
    assert log_tasks(started(*one) for one in enumerate(states, 1)) == expected
