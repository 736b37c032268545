"""The assignment set of one agent: computes complete and incremental ``Assignments`` messages."""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, Protocol

from common.features import RELEASES, is_enabled
from common.model.copy import changed
from common.model.task import CloneMode, Task, TaskState
from common.protocol.image_messages import PROTOCOL_OF_IMAGES, PROTOCOL_OF_TAGS
from common.protocol.messages import (
    PROTOCOL_OF_NETWORKS,
    Assignments,
    NodeTold,
    Register,
    TaskReport,
)
from manager.dispatcher.assignments.dependencies import Dependencies, find_in, needs_among
from manager.dispatcher.assignments.diffs import DependencyDiff, RecordDiff
from manager.dispatcher.assignments.network_records import Before, RecordTable, networks_of_task
from manager.dispatcher.assignments.networks import KnownNetworks
from manager.dispatcher.assignments.stopping_writers import with_stopping_writers
from manager.dispatcher.assignments.tasks import (
    SentTask,
    assigned_tasks,
    by_digest,
    by_tag,
    complete_messages,
    diff_tasks,
    incremental_messages,
    sent_state_of,
    with_default_log_driver,
)
from manager.dispatcher.drain_rounds import AcknowledgedRounds
from manager.orchestrator.readiness import port_query
from manager.store.state import State

PROTOCOL_OF_NODE_TOLD: Final = 2
"""The first protocol version with ``NodeTold``."""
PROTOCOL_OF_PAYLOADS: Final = 2
"""Agents with an older protocol get no secrets and configs: they reject tasks that need some."""


def with_port_query(state: State, task: Task) -> Task:
    """The task with the query for its listening ports, if an update of its service needs them."""
    service = state.services.get(task.service_id)
    query = port_query(task, service) if service else 0
    is_asked = query and is_enabled(state.cluster(), RELEASES)
    return changed(task, port_query=query) if is_asked else task


class AssignmentSource(Protocol):
    """The data that assignments are computed from."""

    @property
    def state(self) -> State:
        """The state of the store."""
        ...

    @property
    def records(self) -> RecordTable:
        """All network records."""
        ...

    @property
    def last_round(self) -> int:
        """The latest drain round: a message sent now covers all rounds up to it."""
        ...

    def node_told(self, node_id: str) -> NodeTold | None:
        """The desired role and certificate of the node; None: not known yet."""
        ...

    def is_draining(self, task_id: str) -> bool:
        """Whether the shutdown of the task is held back until its endpoints are drained."""
        ...


class AssignmentSet:
    """The assignments sent in one session; messages are numbered without a gap."""

    def __init__(self, register: Register, source: AssignmentSource) -> None:
        """The assignment set of a new session, opened by ``register``."""
        self._node_id, self._protocol = register.node_id, register.protocol
        self._known_records = register.known_records
        self._source = source
        self._sent: dict[str, SentTask] = {}
        self._dirty: dict[str, None] = {}  # an ordered set
        self._node_told: NodeTold | None = None
        self._is_node_dirty = True
        self._dependencies = Dependencies()
        self._known_networks = KnownNetworks(source.records)
        self._acknowledged = AcknowledgedRounds()
        self._knows_all_at = 0
        """The number of the last complete message."""
        self.is_in_force = False
        """Whether the agent has applied the first complete assignments."""
        self.number = 0
        """The number of the last message."""
        self.networks: frozenset[str] = frozenset()
        """The networks whose records were sent, and those whose removal is not acknowledged yet."""

    @property
    def last_round(self) -> int:
        """The latest drain round that the agent has acknowledged."""
        return self._acknowledged.last_round

    @property
    def task_ids(self) -> Collection[str]:
        """The ids of the tasks that were sent."""
        return self._sent.keys()

    @property
    def has_unsent_records(self) -> bool:
        """Whether changes of network records wait for the next message."""
        return self._known_networks.has_unsent

    def has_sent_stop(self, task_id: str) -> bool:
        """Whether the agent was told to stop this task."""
        sent = self._sent.get(task_id)
        return sent is not None and sent.desired_state > TaskState.RUNNING

    # ---------------------------------------------------------------------------- what has changed

    def node_changed(self) -> None:
        """Marks the ``NodeTold`` message as outdated."""
        self._is_node_dirty = True

    def touch(self, task_ids: Iterable[str]) -> None:
        """Marks tasks as changed."""
        self._dirty.update(dict.fromkeys(task_ids))

    def all_changed(self) -> None:
        """Marks all tasks of the node as changed."""
        self.touch(self._sent)
        self.touch(task.id for task in self._source.state.tasks_of_node(self._node_id))

    def records_changed(self, network_id: str, before: Before) -> None:
        """Marks network records as changed; ``before`` holds their former values."""
        self._known_networks.records_changed(network_id, before)

    def reports_written(self, reports: Sequence[TaskReport]) -> None:
        """Takes in reports that were committed: the agent need not be sent what it reported itself."""
        for one in reports:
            task = self._source.state.tasks.get(one.task_id)
            sent = self._sent.get(one.task_id)
            if task is not None and sent is not None and task.status.state is one.status.state:
                self._sent[one.task_id] = SentTask(
                    sent.desired_state, sent_state_of(task).is_finished, port_query=sent.port_query
                )

    def apply(self, number: int) -> None:
        """Takes in that the agent has applied all messages up to ``number``."""
        self.is_in_force |= 0 < self._knows_all_at <= number
        self._acknowledged.apply(number)
        self._update_networks()

    # ---------------------------------------------------------------------------------- messages

    def node_changes(self) -> list[NodeTold]:
        """The ``NodeTold`` message, if it differs from the last one."""
        if not self._is_node_dirty or self._protocol < PROTOCOL_OF_NODE_TOLD:
            return []
        self._is_node_dirty = False
        sent = self._source.node_told(self._node_id)
        if sent is None or sent == self._node_told:
            return []
        self._node_told = sent
        return [sent]

    def complete(self) -> list[Assignments]:
        """Complete assignments, which replace all that was sent before."""
        source = self._source
        own_tasks = source.state.tasks_of_node(self._node_id)
        tasks = assigned_tasks(own_tasks, self._node_id, source.is_draining)
        tasks = [with_port_query(source.state, task) for task in tasks]
        self._sent = {task.id: sent_state_of(task) for task in tasks}
        self._dependencies = Dependencies()
        dependency_diff = self._update_dependencies(self._sent)
        self._known_networks = KnownNetworks(
            source.records, self._known_records, node_id=self._node_id
        )
        messages = list(
            complete_messages(
                self._understood(tasks),
                self.number + 1,
                dependency_diff,
                self._update_records(self._sent),
            )
        )
        self._known_records = {}
        self.number = self._knows_all_at = messages[-1].results_in
        self.is_in_force = (
            self._protocol < PROTOCOL_OF_NETWORKS
        )  # an older agent never uses records
        self._note_withdrawals(is_sent=self._protocol >= PROTOCOL_OF_NETWORKS)
        return messages

    def incremental(self, *, records_may_wait: bool = False) -> list[Assignments]:
        """Incremental assignments: the changes since the last message.

        ``records_may_wait``: they are sent only along with other changes. None of them may withdraw an endpoint.
        """
        dirty, self._dirty = self._dirty, {}
        source = self._source
        with_query = partial(with_port_query, source.state)
        what = diff_tasks(
            self._node_id, dirty, source.state.tasks, self._sent, source.is_draining, with_query
        )
        dependency_diff = self._update_dependencies(dirty)
        records = self._update_records(dirty, may_wait=records_may_wait and not what)
        messages: list[Assignments] = []
        if what or dependency_diff or records:
            what = replace(what, tasks=self._understood(what.tasks))
            messages = list(incremental_messages(what, self.number, dependency_diff, records))
            self.number = messages[-1].results_in
            self._sent.update({task.id: sent_state_of(task) for task in what.tasks})
            for task_id in what.removed:
                del self._sent[task_id]
        self._note_withdrawals(is_sent=records.withdraws)
        return messages

    def probe(self) -> Assignments:
        """An empty message: the agent acknowledges it like any other."""
        self.number += 1
        return Assignments(applies_to=self.number - 1, results_in=self.number)

    def _understood(self, tasks: Sequence[Task]) -> tuple[Task, ...]:
        """The tasks as this agent's release understands them, with the default log driver and stopping writers."""
        tasks = with_stopping_writers(self._source.state, self._node_id, tasks)
        if any(task.clone_mode is CloneMode.OUTBOUND for task in tasks):
            from manager.dispatcher.assignments import blocked_endpoints  # noqa: PLC0415 - only with clones

            tasks = blocked_endpoints.with_blocked_endpoints(self._source.state, tasks)
        cluster = self._source.state.cluster() if tasks else None
        if cluster is not None and (driver := cluster.spec.task_defaults.log_driver) is not None:
            tasks = [with_default_log_driver(task, driver) for task in tasks]
        if self._protocol >= PROTOCOL_OF_TAGS:
            return tuple(tasks)
        return tuple(map(by_digest if self._protocol >= PROTOCOL_OF_IMAGES else by_tag, tasks))

    def _update_dependencies(self, task_ids: Iterable[str]) -> DependencyDiff:
        """Secrets and configs to send and to remove, after a change of these tasks."""
        if self._protocol < PROTOCOL_OF_PAYLOADS:
            return DependencyDiff()
        state = self._source.state
        return self._dependencies.settle(
            needs_among(task_ids, state.tasks, self._node_id), find_in(state, self._node_id)
        )

    def _update_records(self, task_ids: Iterable[str], *, may_wait: bool = False) -> RecordDiff:
        """Network records to send and to remove, after a change of these tasks."""
        if self._protocol < PROTOCOL_OF_NETWORKS:
            return RecordDiff()
        tasks = self._source.state.tasks
        networks = {
            task_id: networks_of_task(tasks.get(task_id), self._node_id) for task_id in task_ids
        }
        return self._known_networks.settle(networks, may_wait=may_wait)

    def _note_withdrawals(self, *, is_sent: bool) -> None:
        """Records that all removed endpoints were sent so far; ``is_sent``: some of them with the last message.

        A round counts as acknowledged once the agent has applied the message that covers it.
        """
        last_round = self._source.last_round
        if is_sent:
            left = self.networks - self._known_networks.networks
            self._acknowledged.message_sent(self.number, last_round, left)
        else:
            self._acknowledged.nothing_sent(last_round)
        self._update_networks()

    def _update_networks(self) -> None:
        self.networks = self._known_networks.networks | self._acknowledged.networks
