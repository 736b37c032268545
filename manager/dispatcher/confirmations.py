"""Confirms deployments with the nodes: a success must not rest on what a node reported before it fell silent."""

import asyncio
import heapq
import math
from collections.abc import Awaitable, Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, Never

from common.aio.doorbell import Doorbell
from common.errors import NotLeaderError
from common.model.node import Node, NodeState, is_down, node_name
from common.model.service import Service
from common.model.task import is_serving, may_run
from common.protocol.network_records import EndpointRecord
from common.system.clock import Clock
from manager.dispatcher.assignments.network_records import RecordTable
from manager.dispatcher.confirmation_rounds import ConfirmationRounds, Request, Scope, Subject
from manager.dispatcher.liveness import GRACE_PERIODS, heartbeat_seconds
from manager.dispatcher.session import Session
from manager.images.prefetch import Prefetch
from manager.store.confirmation import NAMES_MAX, Unconfirmed
from manager.store.state import State
from manager.store.store import Store

PAUSE_SECONDS_MIN: Final = 0.01
PAUSE_SECONDS_PER_NODE: Final = 0.0002
"""The pause after a round grows with its nodes, so that rounds take a bounded share of the leader's time."""
LATE_SECONDS: Final = 0.5
"""After which a node is named as one that a deployment waits for."""
OVERDUE_SECONDS_MIN: Final = 60.0
OVERDUE_PERIODS: Final = 3 * GRACE_PERIODS
"""A silent node is down before that many heartbeat periods are over, also after a leader change."""
OVERDUE_BEHIND_SECONDS: Final = 600.0
"""How much longer a node may take if the swarm was behind meanwhile."""
NAME_CHARS_MAX: Final = 64


class NodeConfirmations:
    """The confirmation rounds of the leader. Nothing is stored: a new leader asks again."""

    def __init__(
        self,
        store: Store,
        sessions: Mapping[str, Session],
        records: Callable[[], RecordTable],
        prefetch: Callable[[], Prefetch],
        clock: Clock,
        seconds_since_behind: Callable[[], float],
    ) -> None:
        self._store, self._sessions, self._records, self._clock = store, sessions, records, clock
        self._prefetch, self._seconds_since_behind = prefetch, seconds_since_behind
        self.rounds = ConfirmationRounds()
        self._asked = asyncio.Event()
        self._runs = False

    async def run(self, caught_up: Callable[[], Awaitable[None]]) -> Never:
        """Runs the rounds of one leader epoch. ``caught_up`` returns once sessions were notified of all commits."""
        self._runs = True
        try:
            while True:
                while not self.rounds.has_next:
                    self._asked.clear()
                    await self._asked.wait()
                await caught_up()
                probed = self.rounds.begin(self._present, self._clock.monotonic())
                for node_id in probed:
                    if (session := self._sessions.get(node_id)) is not None:
                        session.wake()
                await self._clock.sleep(PAUSE_SECONDS_MIN + PAUSE_SECONDS_PER_NODE * len(probed))
        finally:
            self._runs = False
            ended, self.rounds = self.rounds, ConfirmationRounds()
            ended.end()

    def node_changed(self, node_id: str) -> None:
        """Stops waiting for a node once the store has it as down, so that the next decision sees its tasks as lost."""
        node = self._store.state.nodes.get(node_id)
        if node is None or is_down(node):
            self.rounds.confirm(node_id)

    def resync(self) -> None:
        """Drops nodes that are down and services that were removed, after missed changes."""
        for node_id in self.rounds.silent_nodes():
            self.node_changed(node_id)
        for service_id in self.rounds.services():
            if service_id not in self._store.state.services:
                self.rounds.forget(service_id)

    def check(
        self, service_ids: Sequence[str], since: int, waiter: Hashable, wake: Callable[[], None]
    ) -> Unconfirmed:
        """As in ``LeaderConfirmations``."""
        requests = self._open_requests(service_ids, since, -math.inf, is_for_clients=False)
        for request in requests:
            request.waiters[waiter] = wake
        found = self._with_image(requests, service_ids, since)
        if found.image is not None:
            self._prefetch().waiters[waiter] = wake
        return found

    async def unconfirmed(
        self,
        service_ids: Sequence[str],
        since: int,
        *,
        seconds: float,
        asks: bool = True,
        age_seconds: float = math.inf,
    ) -> Unconfirmed:
        """As in ``Confirmations``."""
        if not asks:
            late = self._clock.monotonic() - LATE_SECONDS
            subjects = (Subject(one, is_for_clients=False) for one in service_ids)
            latest = filter(None, map(self.rounds.latest, subjects))
            return self._with_image(
                {one for one in latest if one.began_at <= late}, service_ids, since
            )
        now, doorbell = self._clock.monotonic(), Doorbell(self._clock)
        after, until = now - max(0.0, age_seconds), now + seconds
        while requests := self._open_requests(service_ids, since, after, is_for_clients=True):
            left = until - self._clock.monotonic()
            if left <= 0:
                break
            requests[0].waiters[doorbell] = doorbell.ring
            try:
                await doorbell.wait(left)
            finally:
                requests[0].waiters.pop(doorbell, None)
        return self._with_image(requests, service_ids, since)

    def _with_image(
        self, requests: Iterable[Request], service_ids: Sequence[str], since: int
    ) -> Unconfirmed:
        image = self._prefetch().missing(service_ids, since)
        return replace(self._unconfirmed(requests), image=image)

    def _open_requests(
        self, service_ids: Sequence[str], since: int, after: float, *, is_for_clients: bool
    ) -> list[Request]:
        if not self._runs:
            raise NotLeaderError("this manager is not the leader")
        services = filter(None, map(self._store.state.services.get, service_ids))
        # The result of a job is itself a report, and nothing is balanced to its tasks.
        requests = (
            self._request(Subject(one.id, is_for_clients), since, after)
            for one in services
            if one.job_status is None
        )
        return [one for one in dict.fromkeys(requests) if not one.is_confirmed]

    def _request(self, subject: Subject, since: int, after: float) -> Request:
        state = self._store.state
        service = state.services[subject.service_id]
        tasks = state.tasks_of_service(service.id)
        serving = hash(frozenset(task.id for task in tasks if is_serving(task, state.nodes)))
        request = self.rounds.covering(subject, since, after, serving)
        if request is None:
            scope = _scope(service, state, self._records())
            request = self.rounds.ask(subject, state.index, self._clock.monotonic(), serving, scope)
            self._asked.set()
        return request

    def _present(self, scope: Scope) -> Iterable[str]:
        nodes = self._store.state.nodes
        found = nodes.values() if scope is None else filter(None, map(nodes.get, sorted(scope)))
        return (node.id for node in found if _may_answer(node))

    def _unconfirmed(self, requests: Iterable[Request]) -> Unconfirmed:
        node_ids: set[str] = set()
        for request in requests:
            node_ids.update(request.nodes if request.round else self._present(request.scope))
        if not node_ids:
            return Unconfirmed()
        names = map(partial(_name, self._store.state), node_ids)
        overdue = self._clock.monotonic() - self._overdue_seconds()
        return Unconfirmed(
            count=len(node_ids),
            names=tuple(heapq.nsmallest(NAMES_MAX, names)),
            is_overdue=all(self.rounds.silent_since(one) <= overdue for one in node_ids),
        )

    def _overdue_seconds(self) -> float:
        period = heartbeat_seconds(self._store.state.cluster())
        seconds = max(OVERDUE_SECONDS_MIN, OVERDUE_PERIODS * period)
        was_behind = self._seconds_since_behind() < seconds
        return seconds + OVERDUE_BEHIND_SECONDS if was_behind else seconds


def _scope(service: Service, state: State, records: RecordTable) -> Scope:
    """The nodes that run tasks of the service, old or new, and those with a container on one of its networks."""
    tasks = state.tasks_of_service(service.id)
    networks = {address.network_id for address in service.endpoint.virtual_ips}
    networks.update(attachment.network_id for task in tasks for attachment in task.networks)
    if records.ingress_id() in networks:
        return None
    found = (record for network_id in networks for record in records.of(network_id).values())
    clients = (record.node_id for record in found if isinstance(record, EndpointRecord))
    return frozenset((*clients, *(task.node_id for task in tasks if may_run(task))))


def _may_answer(node: Node) -> bool:
    """A node that has joined but never registered serves nothing, and has no heartbeat deadline to end the wait.

    It is UNKNOWN like a node after a leader change, but without a message.
    """
    is_new = node.status.state is NodeState.UNKNOWN and not node.status.message
    return not (is_down(node) or is_new)


def _name(state: State, node_id: str) -> str:
    """A node chooses its own hostname, and this one ends up in terminals."""
    node = state.nodes.get(node_id)
    name = node_id if node is None else node_name(node)
    return name if len(name) <= NAME_CHARS_MAX and name.isprintable() else node_id
