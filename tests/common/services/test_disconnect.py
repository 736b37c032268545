"""Tasks on a node that is lost: when a task surely runs no more, and which ones stay."""

import pytest

from common.model.container_spec import ContainerSpec, Mount, MountType
from common.model.task import Task, TaskSpec, TaskState, TaskStatus
from common.services.disconnect import (
    CLOCK_DRIFT,
    REPLACE_LABEL,
    SLACK_SECONDS,
    STOP_AFTER_LABEL,
    silence_seconds_until_stopped,
    stays_while_down,
)


def test_a_task_surely_runs_no_more_after_lease_grace_and_slack() -> None:
    spec = TaskSpec(container_spec=ContainerSpec(image="x", stop_grace_period_seconds=2.0))
    task = Task(id="t", spec=spec, service_labels={STOP_AFTER_LABEL: "30s"})
    expected = 32.0 * (1 + CLOCK_DRIFT) + SLACK_SECONDS
    assert silence_seconds_until_stopped(task) == expected
    assert silence_seconds_until_stopped(Task(id="t", spec=spec)) is None


DATA = Mount(source="data", target="/data")
STAY = {
    "without a volume": ((), {}, False),
    "with a volume": ((DATA,), {}, True),
    "that only reads a volume": (
        (Mount(source="data", target="/data", read_only=True),),
        {},
        False,
    ),
    "with a volume without a name": ((Mount(target="/data"),), {}, False),
    "with a bind": ((Mount(type=MountType.BIND, source="/srv", target="/srv"),), {}, False),
    "with a volume, to be replaced": ((DATA,), {REPLACE_LABEL: "true"}, False),
    "without a volume, not to be replaced": ((), {REPLACE_LABEL: "false"}, True),
    "with a lease": ((), {STOP_AFTER_LABEL: "30s"}, True),
}


@pytest.mark.parametrize(("mounts", "labels", "stays"), STAY.values(), ids=STAY)
def test_whether_a_task_stays_on_a_node_that_is_down(
    mounts: tuple[Mount, ...], labels: dict[str, str], stays: bool
) -> None:
    task = Task(
        id="t",
        spec=TaskSpec(container_spec=ContainerSpec(image="x", mounts=mounts)),
        service_labels=labels,
        status=TaskStatus(state=TaskState.RUNNING),
    )
    assert stays == stays_while_down(task)


def test_a_task_that_its_node_has_not_taken_yet_is_replaced() -> None:
    spec = TaskSpec(container_spec=ContainerSpec(image="x", mounts=(DATA,)))
    task = Task(id="t", spec=spec, status=TaskStatus(state=TaskState.ASSIGNED))
    assert not stays_while_down(task)
