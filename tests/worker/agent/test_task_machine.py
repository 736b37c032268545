"""One task's life as a script: what is wanted, what is seen, and what comes next."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from common.model.container_spec import ContainerSpec, HealthConfig
from common.model.task import (
    ContainerStatus,
    NetworkAttachment,
    OutputLine,
    Task,
    TaskOutput,
    TaskSpec,
    TaskState,
    TaskStatus,
)
from common.model.task_errors import CUT_OFF
from worker.agent.task_machine import (
    ATTEMPTS_MAX,
    CONTAINER_GONE,
    HOST_SHUT_DOWN,
    LOST_WITH_NODE,
    PULL_ATTEMPTS_MAX,
    RETRY_SECONDS,
    UNHEALTHY,
    Become,
    Create,
    Decision,
    Fault,
    Gone,
    Pull,
    ReadLastLines,
    Remove,
    Start,
    Step,
    Stop,
    TaskView,
    Wait,
    decide,
    is_final,
)
from worker.containers.record import (
    Container,
    ContainerConfig,
    ContainerState,
    Health,
    HealthStatus,
    Probe,
)
from worker.network.attachment import Attachment

NOW = 100.0
START = Start(container_id="c1")
STOP = Stop(container_id="c1", grace_seconds=10.0)
REMOVE = Remove(container_id="c1")


def task(desired: TaskState = TaskState.RUNNING) -> Task:
    return Task(
        id="t1",
        node_id="n1",
        desired_state=desired,
        spec=TaskSpec(container_spec=ContainerSpec(image="hello:1")),
        status=TaskStatus(state=TaskState.ASSIGNED),
    )


def container(
    state: ContainerState = ContainerState.CREATED,
    *,
    health: Health = Health.NONE,
    exit_code: int = 0,
    grace: float | None = None,
) -> Container:
    spec = ContainerSpec(image="hello:1", stop_grace_period_seconds=grace)
    return Container(
        id="c1",
        config=ContainerConfig(name="web.1.t1", spec=spec, task_id="t1"),
        image_id="sha256:1",
        created_at=1.0,
        state=state,
        pid=7 if state is ContainerState.RUNNING else 0,
        exit_code=exit_code,
        health=HealthStatus(state=health),
    )


CUT_OFF_CASES: dict[str, tuple[TaskState, ContainerState | None, Decision | TaskState]] = {
    "one that waits never begins": (TaskState.ACCEPTED, None, TaskState.SHUTDOWN),
    "nor one that is prepared": (TaskState.READY, ContainerState.CREATED, TaskState.SHUTDOWN),
    "one that starts is failing": (TaskState.STARTING, ContainerState.CREATED, TaskState.STARTING),
    "one that runs is failing": (TaskState.RUNNING, ContainerState.RUNNING, TaskState.RUNNING),
    "one whose agent died early is stopped": (TaskState.READY, ContainerState.RUNNING, STOP),
    "one that is frozen is stopped too": (TaskState.READY, ContainerState.PAUSED, STOP),
    "one that has ended stays so": (TaskState.COMPLETE, ContainerState.EXITED, Wait()),
}


def test_addresses_that_the_managers_did_not_give_are_told() -> None:
    places = tuple(
        Attachment(network_id=name, address=f"10.{number}.0.7", prefix_length=24)
        for number, name in enumerate(("given", "own"))
    )
    asked = (
        NetworkAttachment(network_id="given", addresses=("10.0.0.7/24",)),
        NetworkAttachment(network_id="own"),
    )
    decided = decide(
        TaskView(
            task=replace(task(), networks=asked),
            status=status(TaskState.STARTING),
            container=replace(container(ContainerState.RUNNING), attachments=places),
            now=NOW,
        )
    )
    assert isinstance(decided, Become)
    assert decided.status.places == (
        NetworkAttachment(network_id="own", addresses=("10.1.0.7/24",)),
    )


@pytest.mark.parametrize(
    ("state", "standing", "expected"), CUT_OFF_CASES.values(), ids=CUT_OFF_CASES
)
def test_without_a_manager_for_too_long(
    state: TaskState, standing: ContainerState | None, expected: Decision | TaskState
) -> None:
    now = TaskView(
        task=task(),
        status=status(state),
        container=container(standing) if standing else None,
        now=NOW,
        is_cut_off=True,
    )
    decided = decide(now)
    if isinstance(expected, TaskState):
        assert isinstance(decided, Become)
        assert (decided.status.state, decided.status.err) == (expected, CUT_OFF)
        assert decided.status.cut_off_in is state
    else:
        assert decided == expected


def test_what_is_cut_off_is_shut_down_though_a_manager_is_back() -> None:
    failing = replace(status(TaskState.RUNNING, err=CUT_OFF), cut_off_in=TaskState.RUNNING)
    running = TaskView(
        task=task(), status=failing, container=container(ContainerState.RUNNING), now=NOW
    )
    assert decide(running) == STOP
    ended = replace(running, container=container(ContainerState.EXITED), last_lines=())
    decided = decide(ended)
    assert isinstance(decided, Become)
    assert (decided.status.state, decided.status.err) == (TaskState.SHUTDOWN, CUT_OFF)
    assert decided.status.cut_off_in is TaskState.RUNNING


def status(state: TaskState, message: str = "", err: str = "") -> TaskStatus:
    return TaskStatus(state=state, message=message, err=err)


def view(
    state: TaskState,
    seen: Container | None = None,
    *,
    desired: TaskState = TaskState.RUNNING,
    fault: Fault | None = None,
    err: str = "",
) -> TaskView:
    return TaskView(
        task=task(desired),
        status=status(state, err=err),
        container=seen,
        now=NOW,
        fault=fault,
        last_lines=(),
    )


def outcome(decision: Decision) -> tuple[TaskState, str, str]:
    assert isinstance(decision, Become), decision
    return decision.status.state, decision.status.message, decision.status.err


RUNNING = container(ContainerState.RUNNING)


def test_the_life_of_a_task_that_ends_well() -> None:
    script: list[tuple[Container | None, Decision | tuple[TaskState, str]]] = [
        (None, (TaskState.ACCEPTED, "accepted")),
        (None, (TaskState.PREPARING, "preparing")),
        (None, Pull()),
        (None, Create()),
        (container(), (TaskState.READY, "prepared")),
        (container(), (TaskState.STARTING, "starting")),
        (container(), START),
        (container(ContainerState.RUNNING, health=Health.STARTING), Wait()),
        (container(ContainerState.RUNNING, health=Health.HEALTHY), (TaskState.RUNNING, "started")),
        (container(ContainerState.RUNNING, health=Health.HEALTHY), Wait()),
        (container(ContainerState.EXITED), (TaskState.COMPLETE, "finished")),
        (container(ContainerState.EXITED), Wait()),
    ]
    now, has_image = TaskStatus(state=TaskState.ASSIGNED, message="assigned"), False
    for seen, expected in script:
        decision = decide(
            TaskView(
                task=task(), status=now, container=seen, now=NOW, has_image=has_image, last_lines=()
            )
        )
        has_image |= decision == Pull()
        if isinstance(decision, Become):
            now = decision.status
            assert (now.state, now.message) == expected
        else:
            assert decision == expected


def test_a_status_says_when_and_what_container() -> None:
    decision = decide(view(TaskState.STARTING, RUNNING))
    assert decision == Become(
        status=TaskStatus(
            timestamp=NOW,
            state=TaskState.RUNNING,
            message="started",
            container_status=ContainerStatus(container_id="c1", pid=7),
        )
    )


def test_a_prepared_task_waits_to_be_wanted() -> None:
    assert decide(view(TaskState.READY, container(), desired=TaskState.READY)) == Wait()


@pytest.mark.parametrize("desired", [TaskState.RUNNING, TaskState.COMPLETE])
def test_jobs_run_as_services_do(desired: TaskState) -> None:
    decision = decide(view(TaskState.READY, container(), desired=desired))
    assert outcome(decision)[0] is TaskState.STARTING


ENDS = {
    "a non-zero exit": (
        container(ContainerState.EXITED, exit_code=137),
        "task: non-zero exit (137)",
    ),
    "a container killed for its memory": (
        replace(container(ContainerState.EXITED, exit_code=137), oom_killed=True),
        "task: non-zero exit (137): out of memory",
    ),
    "an exit with a reason": (
        replace(container(ContainerState.DEAD, exit_code=128), error="no space left"),
        "task: non-zero exit (128): no space left",
    ),
    "a container that vanished": (None, CONTAINER_GONE),
}


@pytest.mark.parametrize("state", [TaskState.STARTING, TaskState.RUNNING])
@pytest.mark.parametrize("case", ENDS)
def test_failures_of_a_started_task(case: str, state: TaskState) -> None:
    seen, err = ENDS[case]
    decision = decide(view(state, seen))
    assert outcome(decision) == (TaskState.FAILED, "", err)
    assert decision.status.is_out_of_memory == err.endswith("out of memory")


@pytest.mark.parametrize("state", [TaskState.STARTING, TaskState.RUNNING])
def test_a_container_that_ended_with_its_host_is_no_failure(state: TaskState) -> None:
    ended = replace(container(ContainerState.EXITED, exit_code=255), ended_with_host=True)
    decision = decide(view(state, ended))
    assert outcome(decision) == (TaskState.SHUTDOWN, HOST_SHUT_DOWN, LOST_WITH_NODE)


@pytest.mark.parametrize(
    "left", [None, container(ContainerState.CREATED)], ids=["no record", "an old record"]
)
def test_a_container_that_a_power_failure_has_lost_is_no_failure(left: Container | None) -> None:
    decision = decide(replace(view(TaskState.RUNNING, left), is_lost_with_host=True))
    assert outcome(decision) == (TaskState.SHUTDOWN, HOST_SHUT_DOWN, LOST_WITH_NODE)


def test_a_failure_is_told_with_the_last_line_of_the_log() -> None:
    seen = view(TaskState.RUNNING, container(ContainerState.EXITED, exit_code=1))
    assert decide(replace(seen, last_lines=None)) == ReadLastLines(container_id="c1")
    for line, expected in (("no such table", ": no such table"), ("", "")):
        lines = (OutputLine(text=line), OutputLine(text=""))
        decision = decide(replace(seen, last_lines=lines))
        assert outcome(decision) == (TaskState.FAILED, "", f"task: non-zero exit (1){expected}")
        assert decision.status.output == TaskOutput(log=lines)


def test_after_exit_code_0_only_the_log_of_a_restarted_server_is_read() -> None:
    seen = replace(view(TaskState.RUNNING, container(ContainerState.EXITED)), last_lines=None)
    assert decide(seen) == ReadLastLines(container_id="c1")
    job = decide(replace(seen, task=replace(seen.task, job_iteration=0)))
    assert (job.status.state, job.status.output) == (TaskState.COMPLETE, None)


def test_an_unhealthy_task_reports_what_its_healthcheck_printed() -> None:
    probe = Probe(exit_code=1, output="trying\n\x1b[31mcurl: not found\n")
    sick = replace(RUNNING, health=HealthStatus(state=Health.UNHEALTHY, log=(Probe(), probe)))
    failing = decide(view(TaskState.RUNNING, sick)).status
    assert failing.err == f"{UNHEALTHY}: curl: not found"
    stopped = view(TaskState.RUNNING, container(ContainerState.EXITED, exit_code=143))
    lines = (OutputLine(text="listening"),)
    failed = decide(replace(stopped, status=failing, last_lines=lines)).status
    assert (failed.state, failed.err) == (TaskState.FAILED, failing.err)
    assert failed.output == TaskOutput(log=lines, health="trying\ncurl: not found")


@pytest.mark.parametrize("state", [TaskState.STARTING, TaskState.RUNNING])
def test_an_unhealthy_container_is_stopped_before_the_task_has_failed(state: TaskState) -> None:
    sick = container(ContainerState.RUNNING, health=Health.UNHEALTHY)
    assert outcome(decide(view(state, sick))) == (state, "", UNHEALTHY)
    assert decide(view(state, sick, err=UNHEALTHY)) == STOP
    stopped = container(ContainerState.EXITED, exit_code=143)
    assert outcome(decide(view(state, stopped, err=UNHEALTHY))) == (
        TaskState.FAILED,
        "",
        UNHEALTHY,
    )


@pytest.mark.parametrize("desired", [TaskState.SHUTDOWN, TaskState.REMOVE])
@pytest.mark.parametrize(
    "state", [state for state in TaskState if TaskState.ASSIGNED <= state <= TaskState.RUNNING]
)
def test_a_task_no_longer_wanted(state: TaskState, desired: TaskState) -> None:
    shutdown = (TaskState.SHUTDOWN, "shutdown", "")
    assert outcome(decide(view(state, None, desired=desired))) == shutdown
    assert outcome(decide(view(state, container(), desired=desired))) == shutdown
    assert decide(view(state, RUNNING, desired=desired)) == STOP
    ended = container(ContainerState.EXITED, exit_code=143)
    assert outcome(decide(view(state, ended, desired=desired))) == shutdown


def test_the_grace_is_the_one_the_container_was_made_with() -> None:
    seen = container(ContainerState.RUNNING, grace=0.5)
    decision = decide(view(TaskState.RUNNING, seen, desired=TaskState.SHUTDOWN))
    assert decision == Stop(container_id="c1", grace_seconds=0.5)


@pytest.mark.parametrize("final_state", [TaskState.REJECTED, TaskState.ORPHANED])
def test_a_task_that_a_manager_gave_up_is_stopped(final_state: TaskState) -> None:
    given_up = replace(task(), status=status(final_state))
    before = TaskView(task=given_up, status=status(TaskState.RUNNING), container=RUNNING, now=NOW)
    assert decide(before) == STOP
    after = replace(before, container=container(ContainerState.EXITED))
    assert outcome(decide(after))[0] is TaskState.SHUTDOWN


def test_a_final_task_stays_and_nothing_of_it_runs() -> None:
    assert decide(view(TaskState.FAILED, RUNNING)) == STOP
    assert decide(view(TaskState.FAILED, container(ContainerState.EXITED))) == Wait()
    assert decide(view(TaskState.REJECTED)) == Wait()


def test_a_forgotten_task_leaves_nothing() -> None:
    def forgotten(seen: Container | None) -> TaskView:
        return TaskView(task=None, status=TaskStatus(), container=seen, now=NOW)

    assert decide(forgotten(RUNNING)) == STOP
    assert decide(forgotten(container(ContainerState.EXITED))) == REMOVE
    assert decide(forgotten(container())) == REMOVE
    assert decide(forgotten(None)) == Gone()


@pytest.mark.parametrize("state", [TaskState.PREPARING, TaskState.READY])
def test_a_container_that_was_started_before_is_adopted(state: TaskState) -> None:
    assert outcome(decide(view(state, RUNNING)))[0] is TaskState.STARTING


# ----------------------------------------------------------------------------------- errors


def fault(step: Step, *, temporary: bool, attempts: int = 1) -> Fault:
    return Fault(step=step, error="no luck", temporary=temporary, at=NOW, attempts=attempts)


def test_an_error_before_the_start_rejects_and_later_fails() -> None:
    rejected = view(TaskState.PREPARING, fault=fault(Create(), temporary=False))
    assert outcome(decide(rejected)) == (TaskState.REJECTED, "", "no luck")
    failed = view(TaskState.STARTING, container(), fault=fault(START, temporary=False))
    assert outcome(decide(failed)) == (TaskState.FAILED, "", "no luck")


def test_a_temporary_error_is_tried_again_after_a_while_but_not_for_ever() -> None:
    waits = view(TaskState.PREPARING, fault=fault(Create(), temporary=True))
    assert decide(waits) == Wait(until=NOW + RETRY_SECONDS)
    assert decide(replace(waits, now=NOW + RETRY_SECONDS)) == Create()
    last = fault(Create(), temporary=True, attempts=ATTEMPTS_MAX)
    assert outcome(decide(replace(waits, fault=last)))[0] is TaskState.REJECTED


def pulling(*, attempts: int, now: float = NOW, err: str = "no luck", **more: float) -> TaskView:
    """A task whose image could not be had so often in a row, the last time at NOW."""
    failed = replace(fault(Pull(), temporary=True, attempts=attempts), **more)
    return replace(view(TaskState.PREPARING, fault=failed, err=err), has_image=False, now=now)


PULLS: dict[str, tuple[TaskView, Decision | tuple[TaskState, str]]] = {
    "what the registry says is told meanwhile": (
        pulling(attempts=1, err=""), (TaskState.PREPARING, "no luck"),
    ),
    "so is something else that it says later": (
        pulling(attempts=2, err="slow down"), (TaskState.PREPARING, "no luck"),
    ),
    "a second later it is asked again": (pulling(attempts=1), Wait(until=NOW + 1)),
    "and is then": (pulling(attempts=1, now=NOW + 1), Pull()),
    "then after two": (pulling(attempts=2, now=NOW + 1), Wait(until=NOW + 2)),
    "then after four": (pulling(attempts=3), Wait(until=NOW + 4)),
    "never after more than half a minute": (pulling(attempts=6), Wait(until=NOW + 30)),
    "sooner on one node than on another": (pulling(attempts=6, spread=0.5), Wait(until=NOW + 15)),
    "in the end the task is rejected": (
        pulling(attempts=PULL_ATTEMPTS_MAX), (TaskState.REJECTED, "no luck"),
    ),
    "at once when asking again cannot help": (
        replace(pulling(attempts=1), fault=fault(Pull(), temporary=False)),
        (TaskState.REJECTED, "no luck"),
    ),
    "once it has come the trouble is forgotten": (
        replace(pulling(attempts=1), fault=None, container=container()), (TaskState.READY, ""),
    ),
    "a container that vanished needs its image again": (
        replace(view(TaskState.READY), has_image=False), Pull(),
    ),
    "a task that is no longer wanted needs none": (
        replace(pulling(attempts=1), task=task(TaskState.SHUTDOWN)), (TaskState.SHUTDOWN, ""),
    ),
}  # fmt: skip


@pytest.mark.parametrize(("seen", "expected"), PULLS.values(), ids=PULLS)
def test_an_image_that_does_not_come(
    seen: TaskView, expected: Decision | tuple[TaskState, str]
) -> None:
    decision = decide(seen)
    if isinstance(expected, tuple):
        assert isinstance(decision, Become)
        assert (decision.status.state, decision.status.err) == expected
    else:
        assert decision == expected


def test_a_task_is_preparing_since_it_began_to() -> None:
    began = replace(status(TaskState.PREPARING), timestamp=NOW - 20)
    decision = decide(replace(pulling(attempts=1), status=began))
    assert decision == Become(status=replace(began, err="no luck"))


@pytest.mark.parametrize("temporary", [True, False])
def test_stopping_is_tried_until_it_succeeds(*, temporary: bool) -> None:
    unwanted = view(
        TaskState.RUNNING,
        RUNNING,
        desired=TaskState.SHUTDOWN,
        fault=fault(STOP, temporary=temporary, attempts=10 * ATTEMPTS_MAX),
    )
    assert decide(unwanted) == Wait(until=NOW + RETRY_SECONDS)
    assert decide(replace(unwanted, now=NOW + RETRY_SECONDS)) == STOP


def test_the_error_of_one_step_does_not_hold_up_another() -> None:
    unwanted = view(
        TaskState.PREPARING,
        desired=TaskState.SHUTDOWN,
        fault=fault(Create(), temporary=True),
    )
    assert outcome(decide(unwanted))[0] is TaskState.SHUTDOWN


# -------------------------------------------------------------------------------- properties

containers = st.none() | st.builds(
    container,
    st.sampled_from(ContainerState),
    health=st.sampled_from(Health),
    exit_code=st.sampled_from([0, 1, 137]),
)
observable = [state for state in TaskState if state is not TaskState.REMOVE]
faults = st.none() | st.builds(
    fault,
    st.sampled_from([Pull(), Create(), START, STOP, REMOVE]),
    temporary=st.booleans(),
    attempts=st.sampled_from([1, ATTEMPTS_MAX]),
)
situations = st.builds(
    TaskView,
    task=st.none()
    | st.builds(
        lambda desired, told: replace(task(desired), status=status(told)),
        st.sampled_from(TaskState),
        st.sampled_from(observable),
    ),
    status=st.builds(status, st.sampled_from(observable), err=st.sampled_from(["", UNHEALTHY])),
    container=containers,
    now=st.sampled_from([NOW, NOW + RETRY_SECONDS]),
    fault=faults,
    has_image=st.booleans(),
    last_lines=st.sampled_from([None, ()]),
)


@given(situations)
def test_a_status_never_goes_back_and_a_final_one_stays(seen: TaskView) -> None:
    decision = decide(seen)
    if isinstance(decision, Become):
        assert not is_final(seen.status)
        assert decision.status.state >= seen.status.state
        assert decision.status != seen.status


@given(situations)
def test_nothing_is_called_ended_while_its_container_runs(seen: TaskView) -> None:
    decision = decide(seen)
    runs = seen.container is not None and seen.container.state is ContainerState.RUNNING
    if isinstance(decision, Become) and is_final(decision.status):
        assert not runs


@given(situations)
def test_nothing_starts_that_is_not_wanted(seen: TaskView) -> None:
    wanted = (
        seen.task is not None and TaskState.RUNNING <= seen.task.desired_state < TaskState.SHUTDOWN
    )
    if isinstance(decide(seen), Start) and seen.status.state < TaskState.STARTING:
        assert wanted
    if isinstance(decide(seen), (Pull, Create, Start)):
        assert seen.task is not None
        assert seen.task.desired_state < TaskState.SHUTDOWN


@given(situations)
def test_statuses_alone_come_to_rest(seen: TaskView) -> None:
    """Taking statuses without doing anything ends in a step, a wait or nothing left, and stays there."""
    for _ in range(len(TaskState)):
        decision = decide(seen)
        if not isinstance(decision, Become):
            assert decide(seen) == decision
            return
        seen = replace(seen, status=decision.status)
    pytest.fail(f"still changing: {seen}")


WAITING_FOR_FILES: dict[str, tuple[TaskState, Container | None, Decision]] = {
    "is made ready meanwhile": (TaskState.PREPARING, None, Create()),
    "is not started": (TaskState.READY, container(), Wait()),
    "is not started when an earlier agent was about to": (TaskState.STARTING, container(), Wait()),
    "goes on when it runs already": (TaskState.RUNNING, RUNNING, Wait()),
}


@pytest.mark.parametrize(
    ("state", "seen", "expected"), WAITING_FOR_FILES.values(), ids=WAITING_FOR_FILES
)
def test_a_task_whose_files_are_still_to_come(
    state: TaskState, seen: Container | None, expected: Decision
) -> None:
    assert decide(replace(view(state, seen), may_have_files=False)) == expected


def test_the_start_period_of_the_healthcheck_is_reported_with_starting() -> None:
    checked = replace(container(), healthcheck=HealthConfig(start_period_seconds=90.0))
    ready = TaskStatus(state=TaskState.READY)
    decision = decide(TaskView(task=task(), status=ready, container=checked, now=NOW))
    assert isinstance(decision, Become)
    assert decision.status.state is TaskState.STARTING
    assert decision.status.start_period_seconds == 90.0
