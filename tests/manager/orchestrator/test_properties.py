"""What holds for every cluster: deciding again changes nothing, and what must never be."""

from collections import Counter
from collections.abc import Callable
from dataclasses import replace

from hypothesis import example, given, settings

from common.model.node import Node
from common.model.policies import RestartCondition, RestartPolicy
from common.model.service import Replicated, Service
from common.model.task import Task, TaskState
from manager.orchestrator import constraint_enforcer, global_services, replicated, task_reaper
from manager.orchestrator.constraint_enforcer import NodeView
from manager.orchestrator.restart import is_settled
from manager.orchestrator.slots import ServiceView, by_number, has_ended
from manager.orchestrator.task_reaper import HistoryView
from manager.store.changes import Create, Update
from manager.store.decision import Decision, NewId
from manager.store.state import State
from tests.support import builders
from tests.support.builders import NOW, applied, numbered_ids, state_of
from tests.support.clusters import clusters

Cluster = tuple[Service, list[Task], list[Node]]
Decide = Callable[[State], Decision]
ROUNDS_MAX = 8
EXAMPLES = settings(max_examples=50, deadline=None)


def settled(cluster: Cluster, decide: Decide) -> State:
    """Decides and applies until nothing is left to do; says when that takes more than it should."""
    service, tasks, nodes = cluster
    state = state_of([service, *tasks, *nodes])
    for _ in range(ROUNDS_MAX):
        decision = decide(state)
        applied(state, decision.changes)
        again = decide(state)
        if not again.changes:
            assert again.look_again_at is None or again.look_again_at > NOW, "it never rests"
            return state
        expects_more = any(isinstance(change, Update) for change in decision.changes) or (
            decision.look_again_at is not None and decision.look_again_at <= NOW
        )
        assert expects_more, f"decided {decision}, then {again}"
    raise AssertionError("it never settles")


def deciding(new_id: NewId) -> Decide:
    def decide(state: State) -> Decision:
        view = ServiceView(
            service=state.services["web"], tasks=state.tasks_of_service("web"), nodes=state.nodes
        )
        return replicated.decide(view, NOW, new_id)

    return decide


def deciding_globally(new_id: NewId) -> Decide:
    def decide(state: State) -> Decision:
        view = ServiceView(
            service=state.services["web"],
            tasks=state.tasks_of_service("web"),
            nodes=state.nodes,
        )
        return global_services.decide(view, NOW, new_id)

    return decide


@EXAMPLES
@given(clusters())
def test_a_replicated_service_decided_again_changes_nothing(cluster: Cluster) -> None:
    settled(cluster, deciding(numbered_ids()))


@EXAMPLES
@given(clusters(is_global=True))
def test_a_global_service_decided_again_changes_nothing(cluster: Cluster) -> None:
    settled(cluster, deciding_globally(numbered_ids()))


@EXAMPLES
@given(clusters())
def test_as_many_slots_count_as_there_are_replicas(cluster: Cluster) -> None:
    state = settled(cluster, deciding(numbered_ids()))
    service = state.services["web"]
    assert isinstance(service.spec.mode, Replicated)
    slots = by_number(state.tasks_of_service("web")).values()
    counting = [slot for slot in slots if slot.wanted or is_settled(slot)]
    assert len(counting) == service.spec.mode.replicas


@EXAMPLES
@given(clusters())
def test_no_slot_gets_two_new_tasks_in_one_look(cluster: Cluster) -> None:
    service, tasks, nodes = cluster
    decision = deciding(numbered_ids())(state_of([service, *tasks, *nodes]))
    made = Counter(
        change.object.slot
        for change in decision.changes
        if isinstance(change, Create) and isinstance(change.object, Task)
    )
    assert all(count == 1 for count in made.values())


@EXAMPLES
@given(clusters())
def test_at_most_one_new_and_one_old_task_are_wanted_in_a_slot(cluster: Cluster) -> None:
    state = settled(cluster, deciding(numbered_ids()))
    for slot in by_number(state.tasks_of_service("web")).values():
        assert len([task for task in slot.wanted if not has_ended(task)]) <= 2


@EXAMPLES
@given(clusters())
def test_history_decided_again_changes_nothing(cluster: Cluster) -> None:
    def decide(state: State) -> Decision:
        tasks = state.tasks_of_service("web")
        service = state.services["web"]
        view = HistoryView(service=service, tasks=list(tasks), nodes=state.nodes, limit=2)
        return task_reaper.decide(view)

    settled(cluster, decide)


@EXAMPLES
@given(clusters())
def test_history_never_deletes_what_may_still_run(cluster: Cluster) -> None:
    service, tasks, nodes = cluster
    state = state_of([service, *tasks, *nodes])
    view = HistoryView(service=service, tasks=tasks, nodes=state.nodes, limit=0)
    applied(state, task_reaper.decide(view).changes)
    for task in tasks:
        if task.id not in state.tasks:
            never_ran = task.status.state < TaskState.ASSIGNED
            its_node_is_gone = task.node_id not in state.nodes
            assert has_ended(task) or never_ran or its_node_is_gone
            assert task.desired_state > TaskState.RUNNING


def test_a_completed_task_is_not_run_again_because_of_a_cancelled_successor() -> None:
    policy = RestartPolicy(condition=RestartCondition.ON_FAILURE)
    web = builders.service(replicas=1)
    web = replace(
        web,
        spec=replace(
            web.spec, task_template=replace(web.spec.task_template, restart_policy=policy)
        ),
    )
    tasks = [
        builders.task(1, TaskState.COMPLETE, of=web, name="old"),
        builders.task(
            1, TaskState.SHUTDOWN, of=web, name="successor", desired=TaskState.SHUTDOWN, at=NOW - 50
        ),
    ]
    state = settled((web, tasks, [builders.node("n1")]), deciding(numbered_ids()))
    assert set(state.tasks) == {"old", "successor"}


@EXAMPLES
@given(clusters())
@example(  # the restart delay counts from the rejected task, although a cancelled task is newer
    (
        builders.service(replicas=1),
        [
            builders.task(
                1, TaskState.REJECTED, name="rejected", desired=TaskState.READY, at=NOW - 20
            ),
            builders.task(1, TaskState.NEW, name="waiting", desired=TaskState.READY, at=NOW - 1),
            builders.task(1, TaskState.NEW, name="cancelled", desired=TaskState.READY, at=NOW),
        ],
        [],
    )
)
def test_forgetting_does_not_change_what_the_orchestrator_decides(cluster: Cluster) -> None:
    state = settled(cluster, deciding(numbered_ids()))
    view = HistoryView(
        service=state.services["web"],
        tasks=list(state.tasks_of_service("web")),
        nodes=state.nodes,
        limit=1,
    )
    applied(state, task_reaper.decide(view).changes)
    assert deciding(numbered_ids("again"))(state).changes == ()


@EXAMPLES
@given(clusters())
def test_enforced_constraints_decided_again_change_nothing(cluster: Cluster) -> None:
    def decide(state: State) -> Decision:
        changes = [
            change
            for node in state.nodes.values()
            for change in constraint_enforcer.decide(
                NodeView(
                    node=node, tasks=list(state.tasks_of_node(node.id)), services=state.services
                )
            ).changes
        ]
        return Decision(changes=tuple(changes))

    settled(cluster, decide)
