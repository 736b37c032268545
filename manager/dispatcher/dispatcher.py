"""The dispatcher: one session per node, on the leader."""

import asyncio
import logging
import random  # noqa: TID251 - only named as a type
from collections.abc import AsyncGenerator, Callable, Iterable, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial
from typing import Final, Never

from common.aio.isolated_task import run_isolated
from common.encoding.codec import encode
from common.errors import NodeNotConnectedError, NotLeaderError, SwarmdError, UnavailableError
from common.ids import id_source
from common.model.cluster import Cluster
from common.model.image_tag import ImageTag
from common.model.network import Network
from common.model.node import Node, NodeDescription
from common.model.service import Service
from common.model.swarm_time import ClockReading
from common.model.task import Task, TaskState
from common.protocol.channel import Channel, ChannelClosedError
from common.protocol.messages import (
    AttachNetwork,
    LogLine,
    LogRequest,
    NodeTold,
    Register,
    SessionRefused,
    TaskReport,
)
from common.services.revisions import current_revision
from common.system.clock import Clock
from manager.autoscaling.measurements import Measurements
from manager.cluster.rate_limit import RegistrationLimits
from manager.cluster.subscriptions import Subscriptions
from manager.dispatcher.assignments.exchange import AssignmentKind
from manager.dispatcher.assignments.failing_routes import FailingRoutes
from manager.dispatcher.assignments.network_records import RecordTable, Touched
from manager.dispatcher.assignments.record_batches import urgency_of
from manager.dispatcher.assignments.registry import assignment_kinds
from manager.dispatcher.confirmations import NodeConfirmations
from manager.dispatcher.endpoint_drain import EndpointDrain
from manager.dispatcher.failures import OutputLimits
from manager.dispatcher.leadership_check import LeadershipCheck
from manager.dispatcher.liveness import JITTER, Liveness
from manager.dispatcher.network_attachments import (
    attachment_task,
    create_attachment,
    delete_attachment,
)
from manager.dispatcher.session import ProtocolError, Session
from manager.dispatcher.status_reports import observations, registration
from manager.dispatcher.status_writer import StatusUpdate, StatusWriter
from manager.images.resolver import AskRegistry, ask_no_registry
from manager.images.sharing import ImageSharing
from manager.orchestrator.lockstep import replaced_in_step
from manager.orchestrator.readiness import port_query
from manager.store.changes import Change
from manager.store.state import State
from manager.store.store import Store
from manager.store.watch import Changed, Watch, WatchLaggedError

REGISTER_SECONDS_MAX: Final = 10.0
"""How long an agent may take to register."""
TURN_SECONDS: Final = 0.02
"""How long committed changes are processed before the event loop's other tasks run."""
DESCRIPTION_BYTES_MAX: Final = 256 * 1024
"""The maximum size of a node description."""
LEADER_CHANGED: Final = "the leader has changed: try again"
_log = logging.getLogger(__name__)


class Dispatcher:
    """Serves agents: ``run`` runs while this manager leads, ``serve`` serves one channel."""

    def __init__(  # noqa: PLR0913
        self,
        store: Store,
        clock: Clock,
        rng: random.Random,
        managers: Callable[[], tuple[str, ...]] = tuple,
        node_told: Callable[[Node, tuple[str, ...]], NodeTold | None] = lambda *_: None,
        ask_registry: AskRegistry = ask_no_registry,
        *,
        allowance: Callable[[], float] = float,
    ) -> None:
        """Dispatches what ``store`` commits.

        ``managers`` gives ``host:port`` of every manager, which agents are told. ``node_told`` gives what a node is to
        know about itself (None: nothing yet); it is called at each heartbeat of the node. ``ask_registry``
        finds the images of services. ``allowance`` gives the seconds that the managers' lag adds to timeouts.
        """
        self._store, self._clock, self._rng = store, clock, rng
        self._sessions: dict[str, Session] = {}
        self.managers, self.allowance = managers, allowance
        self.take_clocks: Callable[[str, ClockReading | None], None] = lambda *_: None
        """Gets the clock readings of nodes; may be set before ``run``."""
        self.measurements = Measurements(clock.monotonic)
        self._failing_routes = FailingRoutes(clock)
        self.kinds: Sequence[AssignmentKind] = assignment_kinds(
            self.measurements, self._failing_routes, clock
        )
        self._node_told = node_told
        self._new_id = id_source(rng)
        self._output_limits = OutputLimits(clock.monotonic)
        self._writer = StatusWriter(store)
        self._liveness = self._new_liveness()
        self._leadership_check = LeadershipCheck(store, clock)
        self._registrations = RegistrationLimits()
        self._networks_of: Subscriptions[Session] = Subscriptions()
        """The networks that each session follows."""
        self.records = RecordTable(store.state)
        """All network records, up to date while this manager leads."""
        self._router_choice: object = None
        self._endpoint_drain = self._new_endpoint_drain()
        self.confirmations = NodeConfirmations(
            store,
            self._sessions,
            lambda: self.records,
            lambda: self.images.prefetch,
            clock,
            self.seconds_since_behind,
        )
        self._is_following = False
        self._followed = asyncio.Event()
        """Whether commits are being processed; set after each batch of them."""
        self._ask_registry = ask_registry
        self.images = self._new_images(store)
        """The nodes' images, while this manager leads."""
        self._leads = False

    # ------------------------------------------------------------------------ while this one leads

    async def run(self, epoch_store: Store | None = None) -> Never:
        """Runs while this manager leads: notifies sessions of commits and checks heartbeats.

        ``epoch_store`` is the store for this leader epoch: its writes are refused in the next one.
        """
        self._writer = StatusWriter(epoch_store or self._store)
        self._liveness = self._new_liveness()
        self._leadership_check = LeadershipCheck(epoch_store or self._store, self._clock)
        self._registrations = RegistrationLimits()
        self.images = self._new_images(epoch_store or self._store)
        self.measurements.clear()
        try:
            async with self._store.watch() as watch, asyncio.TaskGroup() as group:
                self.records = RecordTable(self._store.state)
                self._endpoint_drain = self._new_endpoint_drain()
                self._endpoint_drain.take_over(self._store.state)
                group.create_task(self._endpoint_drain.run())
                group.create_task(self._writer.run())
                group.create_task(self._leadership_check.run())
                group.create_task(self._follow(watch))
                group.create_task(self.confirmations.run(partial(self._caught_up, watch)))
                group.create_task(self.images.run())
                group.create_task(
                    self._failing_routes.run(self.state, self._writer.write, self._reassign)
                )
                await asyncio.sleep(0)  # lets the writer start
                self._leads = True
                group.create_task(self._liveness.run())
                await self._liveness.take_over()
        finally:
            self._leads = False
            for session in self._sessions.values():
                session.end()
        raise AssertionError("unreachable")

    def _new_liveness(self) -> Liveness:
        return Liveness(
            self._store, self._writer, self._clock, self._sessions, self._on_down, self.allowance
        )

    def is_pulling(self, successor: Task, old: Task) -> bool:
        """As ``EarlyPulls.is_pulling``."""
        return self.images.early_pulls.is_pulling(successor, old)

    def seconds_since_behind(self) -> float:
        """For how long the swarm has kept up with its work; 0.0 while it does not."""
        return self._liveness.seconds_since_behind()

    def _new_images(self, store: Store) -> ImageSharing:
        return ImageSharing(store, self._ask_registry, self._clock, self._rng)

    def _on_down(self, node_id: str) -> None:
        """Ends the session of a node that is down or removed; drains no longer wait for it."""
        session = self._sessions.pop(node_id, None)
        if session is not None:
            session.end()
        self._endpoint_drain.acknowledge(node_id)

    def _new_endpoint_drain(self) -> EndpointDrain:
        return EndpointDrain(
            self._sessions,
            self._networks_of.in_any,
            self._clock,
            self._touch,
            self._liveness.extra_seconds,
            self.records.is_router,
        )

    async def _follow(self, watch: Watch) -> Never:
        while True:
            self._is_following = False
            self._followed.set()
            try:
                commits = await watch.take()
            except WatchLaggedError:
                self._resync()
                continue
            self._is_following = True
            ends = self._clock.monotonic() + TURN_SECONDS
            for committed in commits:
                self._notify_records(self.records.see(filter(self._is_latest, committed.changed)))
                self._notify_routers()
                for item in committed.changed:
                    self._notify_kinds(item)
                    self._send_port_queries(item)
                    if self._is_latest(item):
                        self._notify(item)
                    if self._clock.monotonic() >= ends:
                        await asyncio.sleep(0)
                        ends = self._clock.monotonic() + TURN_SECONDS

    async def _caught_up(self, watch: Watch) -> None:
        """Returns once the sessions were notified of all commits."""
        while self._is_following or watch.has_pending:
            self._followed.clear()
            await self._followed.wait()

    def _resync(self) -> None:
        """Reconciles all sessions after missed changes."""
        self._notify_records(self.records.rebuild())
        self.confirmations.resync()
        for session in self._sessions.values():
            if session.node_id not in self._store.state.nodes:
                session.end()
                continue
            session.all_changed()
            session.node_changed()

    def _is_latest(self, item: Changed) -> bool:
        """Whether a task or service has not changed again since: otherwise the later change covers this one.

        This keeps the order: an agent gets a task after its networks, and an address after its former user is
        gone.
        """
        match item.new:
            case Task(id=task_id) as task:
                return self._store.state.tasks.get(task_id) is task
            case Service(id=service_id) as service:
                return self._store.state.services.get(service_id) is service
            case _:
                return True

    def _notify_records(self, touched: Touched) -> None:
        """Notifies sessions of changed network records.

        Must run before tasks are notified: a task is told to stop only after its endpoints are drained.
        """
        if not touched:
            return
        for network_id, before in touched.items():
            urgency = urgency_of(before, self.records.of(network_id), self._replaced_by)
            for session in self._networks_of.in_any((network_id,)):
                session.records_changed(network_id, before, urgency)
        tasks = map(self._store.state.tasks.get, self.records.withdrawn(touched))
        self._endpoint_drain.begin(task for task in tasks if task is not None)

    def _replaced_by(self, task_id: str) -> str:
        task = self.state.tasks.get(task_id)
        service = self.state.services.get(task.service_id) if task else None
        return replaced_in_step(task, service) if task and service else ""

    def _notify_routers(self) -> None:
        """Has every session look whether its node is a router, if the choice may have changed."""
        before, self._router_choice = self._router_choice, self.records.router_choice()
        if before != self._router_choice:
            for session in self._sessions.values():
                session.wake()

    def _reassign(self, kind: AssignmentKind) -> None:
        for session in self._sessions.values():
            session.kind_changed(kind)

    def _notify_kinds(self, item: Changed) -> None:
        for kind in self.kinds:
            for node_id in kind.affected_nodes(self._store.state, item):
                if (session := self._sessions.get(node_id)) is not None:
                    session.kind_changed(kind)

    def _send_port_queries(self, item: Changed) -> None:
        old, new = item.old, item.new
        if not (isinstance(old, Service) and isinstance(new, Service)):
            return
        is_new_attempt = current_revision(old).version != current_revision(new).version
        if is_new_attempt or old.rollout.port_query != new.rollout.port_query:
            for task in self._store.state.tasks_of_service(new.id):
                if port_query(task, new):
                    self._touch(task.id)

    def _notify(self, item: Changed) -> None:
        seen = item.new or item.old
        if isinstance(seen, Task):
            if item.new is None or seen.status.state > TaskState.RUNNING:
                self._endpoint_drain.forget(seen.id)
            if seen.lease is not None:
                self._end_slow_session(seen.node_id)
            self._touch(seen.id, seen.node_id)
        elif isinstance(seen, Node):
            self._notify_node(seen, is_gone=item.new is None)
        elif isinstance(item.new, (Service, ImageTag)):
            self.images.note_written(item.new)
        elif isinstance(seen, Service):
            self.confirmations.rounds.forget(seen.id)
        elif isinstance(seen, Network) and seen.spec.ingress:
            for session in self._sessions.values():
                session.wake()
        elif isinstance(seen, Cluster):
            self.notify_nodes(self._sessions)

    def _end_slow_session(self, node_id: str) -> None:
        """A lease for a shorter heartbeat period could expire before the next heartbeat. The agent reconnects now."""
        session, longest = self._sessions.get(node_id), self._liveness.period_seconds * (1 + JITTER)
        if session is not None and session.period_seconds > longest:
            session.end()

    def _touch(self, task_id: str, node_id: str = "") -> None:
        task = self._store.state.tasks.get(task_id)
        session = self._sessions.get(task.node_id if task else node_id)
        if session is not None:
            session.touch((task_id,))

    def _notify_node(self, node: Node, *, is_gone: bool) -> None:
        if is_gone:
            self._liveness.forget(node.id)
            self._registrations.forget(node.id)
            self._endpoint_drain.acknowledge(node.id)
        self.confirmations.node_changed(node.id)
        session = self._sessions.get(node.id)
        if session is not None and is_gone:
            session.end()
        elif session is not None:
            session.node_changed()

    def notify_nodes(self, node_ids: Iterable[str]) -> None:
        """Sends a new ``NodeTold`` to these nodes, if they are connected."""
        for node_id in node_ids:
            session = self._sessions.get(node_id)
            if session is not None:
                session.node_changed()

    # ---------------------------------------------------------------------------------- one agent

    async def serve(self, channel: Channel, address: str = "", node_id: str = "") -> None:
        """Serves one agent until its channel ends. ``address`` is the remote IP address, if known.

        ``node_id`` is the node of the client certificate; "" for the agent in this process, which needs none.
        """
        with closing(channel):
            await self._serve(channel, address, node_id)

    async def _serve(self, channel: Channel, address: str, node_id: str) -> None:
        register = await self._first_message(channel)
        if register is None:
            return
        refusal = await self._refusal(register, node_id)
        if refusal is not None:
            _log.info("rejected node %s: %s", register.node_id, refusal.reason)
            await channel.send(refusal)
            return
        session = Session(register, self._new_id(), channel, self, self._clock)
        before = self._sessions.get(session.node_id)
        if before is not None:
            before.end()
        self._sessions[session.node_id] = session
        self.heard(session)
        try:
            await self._register(session.node_id, register, address)
            await run_isolated(session.run())
        except* SwarmdError as errors:
            _log.info("the session of node %s ended: %s", session.node_id, errors.exceptions[0])
            if errors.subgroup(ProtocolError) is not None:
                self._registrations.exhaust(session.node_id, self._clock.monotonic())
        finally:
            session.end()
            is_current = self._sessions.get(session.node_id) is session
            if is_current:
                del self._sessions[session.node_id]
                self._end_drains(session.node_id)
        if is_current and self._leads:
            await self._liveness.disconnect(session.node_id)

    def _end_drains(self, node_id: str) -> None:
        """A node without a session delays no task, unless it is a router: its proxy outlives a restart of swarmd."""
        if self.records.is_router(node_id):
            self._endpoint_drain.await_return(node_id)
        else:
            self._endpoint_drain.acknowledge(node_id)

    async def _register(self, node_id: str, register: Register, address: str) -> None:
        """Returns once the node is registered in the store, and this manager surely leads."""
        self.take_clocks(node_id, register.clocks)
        update = registration(node_id, register.description, address)
        written: Change | None = None

        def change(state: State) -> Change | None:
            nonlocal written
            return (written := update.change(state))

        await self._writer.write([replace(update, change=change)])
        if written is None:  # only a commit of its own confirms the leadership since its arrival
            await self._leadership_check.wait()

    async def _first_message(self, channel: Channel) -> Register | None:
        message = None
        async with asyncio.TaskGroup() as group:
            alarm = group.create_task(self._close_later(channel))
            try:
                message = await channel.receive()
            except ChannelClosedError:
                _log.info("a connection closed before its agent registered")
            alarm.cancel()
        return message if isinstance(message, Register) else None

    async def _close_later(self, channel: Channel) -> None:
        await self._clock.sleep(REGISTER_SECONDS_MAX)
        await self._clock.sleep(self.allowance())
        channel.close()

    async def _refusal(self, register: Register, node_id: str) -> SessionRefused | None:
        """The reason to refuse an agent. An unknown node is refused for good only after leadership is confirmed."""
        if node_id not in ("", register.node_id):
            return SessionRefused(reason=f"the certificate belongs to node {node_id}")
        if self._leads and register.node_id not in self._store.state.nodes:
            try:
                await self._store.up_to_date()
            except UnavailableError as error:
                return SessionRefused(reason=error.message)
        if not self._leads:
            return SessionRefused(reason="this manager is not the leader")
        if register.node_id not in self._store.state.nodes:
            reason = f"node {register.node_id} is not part of this swarm"
            return SessionRefused(reason=reason, is_final=True)
        return self._excess(register) or await self._fence_failed(register)

    async def _fence_failed(self, register: Register) -> SessionRefused | None:
        """A node whose disk has failed gets no session, so its leases expire as those of any node that is down."""
        if not (failure := register.description.disk_failure):
            return None
        await self._liveness.mark_failed(register.node_id, failure)
        return SessionRefused(reason="the node counts as down until its disk works again")

    def _excess(self, register: Register) -> SessionRefused | None:
        """The reason to refuse an agent that exceeds a limit."""
        if len(encode(register.description)) > DESCRIPTION_BYTES_MAX:
            return SessionRefused(reason="the node description is too large")
        if not self._registrations.admit(register.node_id, self._clock.monotonic()):
            return SessionRefused(reason="the node is opening too many sessions: try again later")
        return None

    # -------------------------------------------------------------------------------- for sessions

    @property
    def state(self) -> State:
        """The state of the store."""
        return self._store.state

    def heard(self, session: Session) -> None:
        """Records a sign of life of the node."""
        if self._sessions.get(session.node_id) is session:
            self._liveness.heartbeat(
                session.node_id,
                session.period_seconds,
                session.allowance_seconds,
                session.granted_seconds,
            )

    def is_draining(self, task_id: str) -> bool:
        """Whether the shutdown of the task is held back because its endpoints may still be in use."""
        return self._endpoint_drain.is_draining(task_id) or self.records.is_endpoint_used(task_id)

    def follow(self, session: Session, networks: frozenset[str]) -> None:
        """Subscribes the session to the records of exactly these networks."""
        self._networks_of.change(session, networks)

    @property
    def last_round(self) -> int:
        """The latest drain round: a message sent now covers all rounds up to it."""
        return self._endpoint_drain.last_round

    def node_in_sync(self, session: Session) -> None:
        """The agent has applied the first complete assignments."""
        if self._sessions.get(session.node_id) is session:
            self._endpoint_drain.node_in_sync(session.node_id)

    def acknowledge(self, session: Session, last_round: int) -> None:
        """The agent has acknowledged all drain rounds up to ``last_round``."""
        if self._sessions.get(session.node_id) is session:
            self._endpoint_drain.acknowledge(session.node_id, last_round)

    def wanted_round(self, session: Session) -> int:
        """The confirmation round that the agent has to answer; 0: none."""
        return self.confirmations.rounds.wanted_round(session.node_id)

    def confirm(self, session: Session, last_round: int) -> None:
        """The agent has confirmed all rounds up to ``last_round``."""
        if self._sessions.get(session.node_id) is session:
            self.confirmations.rounds.confirm(session.node_id, last_round)

    def node_told(self, node_id: str) -> NodeTold | None:
        """The desired role and certificate of a node, and its managers."""
        node = self._store.state.nodes.get(node_id)
        return None if node is None else self._node_told(node, self.managers())

    def when_leading(self, do: Callable[[], None]) -> None:
        """Calls ``do`` once it is confirmed that this manager led at the time of this call; drops it otherwise."""
        self._leadership_check.ask(do)

    def next_period_seconds(self) -> float:
        """The time until the next heartbeat is due, with jitter."""
        return self._liveness.period_seconds * (1 + self._rng.uniform(-JITTER, JITTER))

    async def observe(self, node_id: str, reports: Sequence[TaskReport]) -> None:
        """Returns once the reports are committed."""
        await self._writer.write(observations(node_id, reports, self._output_limits.admit))

    async def write(self, updates: Sequence[StatusUpdate]) -> None:
        """Returns once the updates are committed."""
        await self._writer.write(updates)

    async def attach_network(self, session: Session, request: AttachNetwork) -> str:
        """Creates an attachment task for a standalone container of the node; gives its id."""
        state, now = self._store.state, self._clock.now()
        task = attachment_task(state, session.node_id, request, self._new_id(), now)
        await self._writer.write([create_attachment(task)])
        return task.id

    async def detach_network(self, session: Session, task_id: str) -> None:
        """Removes a network attachment of the node; returns once that is committed."""
        await self._writer.write([delete_attachment(session.node_id, task_id)])

    async def redescribe(self, session: Session, description: NodeDescription) -> None:
        """Returns once the description is committed."""
        if len(encode(description)) > DESCRIPTION_BYTES_MAX:
            raise ProtocolError("the node description is too large")
        if description.disk_failure:  # it registers again at once
            raise UnavailableError("its disk has failed")
        await self._writer.write([registration(session.node_id, description, "")])

    # ---------------------------------------------------------------------------------------- logs

    def ask_to_dial_back(self, node_id: str, request_id: str) -> None:
        """Asks a node's agent to open a tunnel to this manager.

        Raises:
            NotLeaderError: this manager does not lead: another one has the sessions.
            UnavailableError: the node's agent is not connected, or of a release that does not know how.
        """
        self._session_of(node_id).ask_to_dial_back(request_id)

    def ask_to_send_volumes(self, node_id: str, request_id: str, move_id: str) -> None:
        """Asks the source of a move to dial back; raises as ``ask_to_dial_back``."""
        self._session_of(node_id).ask_to_send_volumes(request_id, move_id)

    def _session_of(self, node_id: str) -> Session:
        if not self._leads:
            raise NotLeaderError(LEADER_CHANGED)
        session = self._sessions.get(node_id)
        if session is None:
            raise NodeNotConnectedError(node_id)
        return session

    async def read_logs(
        self, node_id: str, request: LogRequest
    ) -> AsyncGenerator[tuple[LogLine, ...], None]:
        """Yields the log lines of a node's agent, with backpressure.

        Raises:
            NotLeaderError: this manager does not lead: another one has the sessions.
            UnavailableError: the node's agent is not or no longer connected, or could not read a log to its end.
        """
        session = self._session_of(node_id)
        stream = session.logs.open(request)
        try:
            while lines := await stream.take():
                yield lines
        except UnavailableError:
            if self._leads:
                raise
            raise NotLeaderError(LEADER_CHANGED) from None
        finally:
            session.logs.close(stream)
