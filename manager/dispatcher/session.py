"""The session with the agent of one node, after it has registered."""

import asyncio
import math
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Final, Never, Protocol

from common.errors import InvalidInputError, NotLeaderError, SwarmdError, UnavailableError
from common.model.node import NodeDescription, Role
from common.model.pair import SwarmMoment, SyncFigures
from common.model.swarm_time import ClockReading
from common.protocol.channel import Channel
from common.protocol.image_messages import (
    PROTOCOL_OF_IMAGES,
    PROTOCOL_OF_TAGS,
    ChangeTags,
    FindBlob,
    FindImage,
    FindNeeded,
    HeldImages,
    ImageAnswer,
    ImageRequest,
    ImagesReported,
    ManifestSent,
    MayServe,
    PullEnded,
)
from common.protocol.messages import (
    PROTOCOL_OF_NETWORKS,
    PROTOCOL_VERSION,
    REPORTS_PER_MESSAGE_MAX,
    Applied,
    Assignments,
    AttachNetwork,
    DetachNetwork,
    DialBack,
    FromManager,
    Heartbeat,
    HeartbeatTaken,
    KindAssignment,
    LogEnd,
    LogLines,
    Message,
    NetworkAttached,
    Register,
    Report,
    ReportTaken,
    SessionOpened,
    TaskReport,
)
from common.protocol.volume_messages import SendVolumes
from common.system.clock import Clock
from common.system.lag import bounded_allowance
from manager.cluster.rate_limit import TokenBucket
from manager.dispatcher.assignments.assignment_set import AssignmentSet, AssignmentSource
from manager.dispatcher.assignments.exchange import AssignmentKind, Exchange
from manager.dispatcher.assignments.network_records import Before
from manager.dispatcher.assignments.record_batches import LATER_SECONDS, Urgency, pause_seconds
from manager.dispatcher.confirmation_rounds import Probe
from manager.dispatcher.log_streams import LogStreams
from manager.dispatcher.network_attachments import Attachments, is_attachment, refusal
from manager.dispatcher.status_writer import StatusUpdate
from manager.images.sharing import ImageSharing

OUTBOX_MAX: Final = 1024
"""Queued messages to an agent that does not read, before its session ends."""
UNASKED_BURST: Final = 500
UNASKED_PER_SECOND: Final = 50
"""Rate limit on unsolicited messages: heartbeats, descriptions, lines of cancelled log streams."""
STATUSES_BURST: Final = 5000
STATUSES_PER_SECOND: Final = 500
"""Rate limit on task statuses of one node; further reports wait for their acknowledgement."""
DESCRIPTION_STATUSES: Final = 100
"""The number of statuses that a node description counts for."""
ATTACHMENT_STATUSES: Final = 10
"""The number of statuses that an attachment or detachment counts for."""
IMAGE_REQUESTS_BURST: Final = 10_000
IMAGE_REQUESTS_PER_SECOND: Final = 1000
"""Rate limit on messages about images: a node with many tasks asks for each layer."""
PROTOCOL_OF_DIAL_BACK: Final = 3
"""The first protocol version with ``DialBack``."""


class ProtocolError(UnavailableError):
    """An agent violated the protocol: its session ends."""


class SessionOwner(AssignmentSource, Protocol):
    """The interface of the dispatcher that a session needs."""

    kinds: Sequence[AssignmentKind]

    def follow(self, session: "Session", networks: frozenset[str]) -> None:
        """Subscribes the session to the records of exactly these networks."""
        ...

    def node_in_sync(self, session: "Session") -> None:
        """The agent has applied the first complete assignments."""
        ...

    def acknowledge(self, session: "Session", last_round: int) -> None:
        """The agent has acknowledged all drain rounds up to ``last_round``."""
        ...

    def wanted_round(self, session: "Session") -> int:
        """The confirmation round that the agent has to answer; 0: none."""
        ...

    def confirm(self, session: "Session", last_round: int) -> None:
        """The agent has confirmed all rounds up to ``last_round``."""
        ...

    @property
    def managers(self) -> Callable[[], tuple[str, ...]]:
        """A function that gives ``host:port`` of every manager."""
        ...

    @property
    def allowance(self) -> Callable[[], float]:
        """A function that gives how much longer than usual agents should wait for the managers."""
        ...

    @property
    def take_clocks(self) -> Callable[[str, ClockReading | None], None]:
        """A function that notes the clock reading of a node."""
        ...

    def heard(self, session: "Session") -> None:
        """Records a sign of life of the node."""
        ...

    def when_leading(self, do: Callable[[], None]) -> None:
        """Calls ``do`` once it is confirmed that this manager led at the time of this call."""
        ...

    def next_period_seconds(self) -> float:
        """The time until the next heartbeat is due."""
        ...

    async def observe(self, node_id: str, reports: Sequence[TaskReport]) -> None:
        """Returns once the reports are committed."""
        ...

    async def write(self, updates: Sequence[StatusUpdate]) -> None:
        """Returns once the updates are committed."""
        ...

    async def attach_network(self, session: "Session", request: AttachNetwork) -> str:
        """Creates an attachment task; gives its id once it is committed."""
        ...

    async def detach_network(self, session: "Session", task_id: str) -> None:
        """Removes a network attachment; returns once that is committed."""
        ...

    async def redescribe(self, session: "Session", description: NodeDescription) -> None:
        """Returns once the description is committed."""
        ...

    @property
    def images(self) -> ImageSharing:
        """Answers messages about images."""
        ...


class Session:
    """Sends assignments to an agent and receives its messages.

    Receiving never waits for sending or for the store, so a slow commit does not make a node look down.
    """

    def __init__(
        self,
        register: Register,
        session_id: str,
        channel: Channel,
        owner: SessionOwner,
        clock: Clock,
    ) -> None:
        """A session with the agent that sent ``register``."""
        self._clock = clock
        self._unasked = TokenBucket(UNASKED_BURST, UNASKED_PER_SECOND)
        self._statuses = TokenBucket(STATUSES_BURST, STATUSES_PER_SECOND)
        self._image_requests = TokenBucket(IMAGE_REQUESTS_BURST, IMAGE_REQUESTS_PER_SECOND)
        self.node_id, self.session_id = register.node_id, session_id
        self._protocol = register.protocol
        self._channel, self._owner = channel, owner
        self._assignments = AssignmentSet(register, owner)
        self._followed: frozenset[str] = frozenset()
        self._last_round = 0
        self._is_in_sync = False
        """The last values reported to the owner, of these three."""
        self._applied = 0
        """The number of the last message that the agent has applied."""
        self._probe = Probe()
        self._attachments = Attachments()
        self._outbox: deque[FromManager] = deque()
        self._heartbeat_waits = self._heartbeat_heard = False
        self.period_seconds = 0.0
        """The heartbeat period that the agent was last told."""
        self.allowance_seconds = 0.0
        """The allowance in the agent's last heartbeat."""
        self.granted_seconds = owner.allowance()
        """The managers' allowance in the answer to it, by which the agent waits until the next answer."""
        self._report: Report | None = None
        self._report_taken: ReportTaken | None = None
        self._description: NodeDescription | None = None
        self._exchanges = {
            kind: Exchange(kind, self.node_id, lambda: owner.state) for kind in owner.kinds
        }
        self._dirty_kinds = set(owner.kinds)
        self._has_messages, self._has_writes = asyncio.Event(), asyncio.Event()
        self._has_records = {
            Urgency.LATER: asyncio.Event(),
            Urgency.SOON: asyncio.Event(),
            Urgency.NOW: self._has_messages,
        }
        self._records_due_at = math.inf
        """When the unsent changes of records get a message of their own; inf: there are none; -inf: they are due."""
        self.logs = LogStreams(self.node_id, self.touch, self._post)

    async def run(self) -> Never:
        """Runs the session.

        Raises:
            ExceptionGroup: of what ended it.
        """
        images = self._owner.images
        if self._protocol >= PROTOCOL_OF_IMAGES:
            images.open(self, reports_end=self._protocol >= PROTOCOL_OF_TAGS)
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._send_messages())
                group.create_task(self._batch_records())
                group.create_task(self._flush_records())
                group.create_task(self._write())
                for exchange in self._exchanges.values():
                    group.create_task(exchange.commit_reports(self._owner.write, self._clock))
                while True:
                    message = await self._channel.receive()
                    if isinstance(message, Heartbeat):
                        self.allowance_seconds = bounded_allowance(message.allowance_seconds)
                        self.granted_seconds = self._owner.allowance()
                    self._owner.heard(self)
                    self._handle(message)
        finally:
            images.close(self)
            self.logs.end()
        raise AssertionError("unreachable")

    def end(self) -> None:
        """Ends the session. May be called again."""
        self._channel.close()
        self._owner.follow(self, frozenset())
        self._followed = frozenset()

    # ----------------------------------------------------------------------------------- telling

    def touch(self, task_ids: Iterable[str]) -> None:
        """Marks tasks as changed."""
        self._assignments.touch(task_ids)
        self._has_messages.set()

    def records_changed(self, network_id: str, before: Before, urgency: Urgency) -> None:
        """Marks records of a followed network as changed; ``before`` holds their former values."""
        self._assignments.records_changed(network_id, before)
        due_at = self._clock.monotonic() + LATER_SECONDS if urgency is Urgency.LATER else -math.inf
        self._records_due_at = min(self._records_due_at, due_at)
        self._has_records[urgency].set()

    async def _batch_records(self) -> Never:
        """Sends the first change at once, and those that follow it in batches."""
        while True:
            await self._has_records[Urgency.SOON].wait()
            self._has_records[Urgency.SOON].clear()
            self._has_messages.set()
            await self._clock.sleep(pause_seconds(len(self._owner.state.nodes)))

    async def _flush_records(self) -> Never:
        """Sends the changes that no other message has taken along."""
        while True:
            await self._has_records[Urgency.LATER].wait()
            self._has_records[Urgency.LATER].clear()
            if math.isfinite(due_at := self._records_due_at):
                await self._clock.sleep(max(0.0, due_at - self._clock.monotonic()))
                if self._records_due_at == due_at:
                    self._records_due_at = -math.inf
                    self._has_messages.set()

    def wake(self) -> None:
        """The ingress network may have changed, or a confirmation round has begun."""
        self._has_messages.set()

    def has_sent_stop(self, task_id: str) -> bool:
        """Whether the agent was told to stop this task."""
        return self._assignments.has_sent_stop(task_id)

    def all_changed(self) -> None:
        """Marks everything as changed."""
        self._assignments.all_changed()
        self._dirty_kinds.update(self._exchanges)
        self._has_messages.set()

    def node_changed(self) -> None:
        """Marks the ``NodeTold`` message as outdated."""
        self._assignments.node_changed()
        self._has_messages.set()

    def kind_changed(self, kind: AssignmentKind) -> None:
        """Marks the assignments of a kind as outdated."""
        self._dirty_kinds.add(kind)
        self._has_messages.set()

    async def _send_messages(self) -> Never:
        self.period_seconds = self._owner.next_period_seconds()
        await self._channel.send(
            SessionOpened(
                session_id=self.session_id,
                heartbeat_period_seconds=self.period_seconds,
                managers=self._owner.managers(),
                protocol=PROTOCOL_VERSION,
                allowance_seconds=self.granted_seconds,
                sent=self._moment(),
            )
        )
        for node_told in self._assignments.node_changes():
            await self._channel.send(node_told)
        await self._send(await self._kind_messages())
        await self._send(self._complete_messages())
        if self._owner.wanted_round(self):
            self._has_messages.set()
        while True:
            await self._has_messages.wait()
            await self._send_heartbeat_answer()
            await asyncio.sleep(0)  # collects all changes of this turn of the event loop
            of_kinds = await self._kind_messages()
            self._has_messages.clear()
            await self._send(self._incremental_messages(of_kinds))
            await self._send_heartbeat_answer()

    async def _send(self, messages: Sequence[FromManager]) -> None:
        for number, message in enumerate(messages):
            if number and isinstance(message, Assignments):
                await asyncio.sleep(0)  # a channel with room does not yield
            await self._send_heartbeat_answer()
            await self._channel.send(message)

    async def _send_heartbeat_answer(self) -> None:
        """Sends the answer if one is due. It overtakes assignments and logs, however many are waiting."""
        if not self._heartbeat_heard:
            return
        self._heartbeat_heard = False
        for node_told in self._assignments.node_changes():
            await self._channel.send(node_told)
        self.period_seconds = self._owner.next_period_seconds()
        await self._channel.send(
            HeartbeatTaken(
                heartbeat_period_seconds=self.period_seconds,
                managers=self._owner.managers(),
                allowance_seconds=self.granted_seconds,
                sent=self._moment(),
                sync_figures=self._sync_figures(),
            )
        )

    def _moment(self) -> SwarmMoment:
        return SwarmMoment(at=self._clock.now(), last_gap_at=self._owner.state.time.last_gap_at)

    def _sync_figures(self) -> dict[str, SyncFigures]:
        state = self._owner.state
        node = state.nodes.get(self.node_id)
        standbys = state.standbys.values() if node and node.spec.role is Role.MANAGER else ()
        return {standby.id: standby.figures for standby in standbys if standby.pair}

    async def _kind_messages(self) -> list[KindAssignment]:
        """The changes of all kinds. None is outdated when this returns: the tasks that follow depend on them."""
        messages: list[KindAssignment] = []
        while self._dirty_kinds:
            kind = next(kind for kind in self._exchanges if kind in self._dirty_kinds)
            self._dirty_kinds.remove(kind)
            if self._protocol >= kind.protocol:
                messages += await self._exchanges[kind].changes()
        return messages

    def _complete_messages(self) -> list[Assignments]:
        messages = self._assignments.complete()
        self._report_progress()
        return messages

    def _incremental_messages(self, of_kinds: Sequence[KindAssignment]) -> list[FromManager]:
        """All messages that are due: assignments first, since other messages may refer to them."""
        may_wait = self._records_due_at > -math.inf and not self._owner.wanted_round(self)
        messages: list[FromManager] = [
            *self._assignments.node_changes(),
            *of_kinds,
            *self._assignments.incremental(records_may_wait=may_wait),
        ]
        if not self._assignments.has_unsent_records:
            self._records_due_at = math.inf
        self._report_progress()
        messages.extend(self._attachment_answers())
        if self._report_taken is not None:
            messages.append(self._report_taken)
            self._report_taken = None
        messages.extend(self._outbox)
        self._outbox.clear()
        return messages + self._probe_messages()

    def _probe_messages(self) -> list[Assignments]:
        """Passes on a confirmation, and probes if one is wanted. A probe must follow ``ReportTaken``."""
        if self._report is not None:
            return []
        if confirmed := self._probe.take_confirmed(self._applied):
            self._owner.confirm(self, confirmed)
        wanted = self._owner.wanted_round(self)
        if wanted and self._protocol < PROTOCOL_OF_NETWORKS:  # such an agent acknowledges nothing
            self._owner.confirm(self, wanted)
        elif self._probe.send(wanted, self._assignments.number + 1):
            return [self._assignments.probe()]
        return []

    def _attachment_answers(self) -> list[NetworkAttached]:
        tasks, now = self._owner.state.tasks, self._clock.monotonic()
        answers = self._attachments.answers(tasks, self._assignments.task_ids, now)
        if self._attachments.has_detached:
            self._has_writes.set()
        return answers

    def _report_progress(self) -> None:
        """Reports acknowledgements and subscriptions to the owner."""
        if self._assignments.is_in_force and not self._is_in_sync:
            self._is_in_sync = True
            self._owner.node_in_sync(self)
        if self._last_round != self._assignments.last_round:
            self._last_round = self._assignments.last_round
            self._owner.acknowledge(self, self._last_round)
        if self._followed != self._assignments.networks:
            self._followed = self._assignments.networks
            self._owner.follow(self, self._followed)

    def _post(self, message: FromManager) -> None:
        if len(self._outbox) >= OUTBOX_MAX:
            self.end()  # the agent does not read
            return
        self._outbox.append(message)
        self._has_messages.set()

    # ----------------------------------------------------------------------------------- hearing

    def _handle(self, message: Message) -> None:
        """Handles a message without waiting."""
        match message:
            case Heartbeat():
                self._owner.take_clocks(self.node_id, message.clocks)
                self._handle_heartbeat()
                self._confirm_with_faults()
                self.node_changed()  # it may depend on more than the store
            case Report():
                self._handle_report(message)
            case Applied(number=number) if number <= self._assignments.number:
                self._handle_applied(number)
            case AttachNetwork() | DetachNetwork():
                self._handle_attachment(message)
            case Register(description=description) if message.node_id == self.node_id:
                self._count_unasked()
                self._description = description
                self._has_writes.set()
            case LogLines() | LogEnd():
                self._handle_log(message)
            case (
                HeldImages()
                | FindImage()
                | PullEnded()
                | FindBlob()
                | MayServe()
                | ManifestSent()
                | ChangeTags()
                | ImagesReported()
                | FindNeeded()
            ):
                self._handle_image_request(message)
            case _:
                self._handle_kind_report(message)

    def _confirm_with_faults(self) -> None:
        """A node whose data path has failed answers no probe, so its heartbeat shows that its tasks still run.

        ``manager.services.reachability`` decides whether a deployment works with its faults.
        """
        node = self._owner.state.nodes.get(self.node_id)
        if node and node.description.host.faults and self._report is None:
            self._owner.confirm(self, self._owner.wanted_round(self))

    def _count_unasked(self) -> None:
        if self._unasked.reserve(1, self._clock.monotonic()) > 0:
            raise ProtocolError("an agent sent too many messages")

    def _handle_applied(self, number: int) -> None:
        if number <= self._applied:
            self._count_unasked()
            return
        self._applied = number
        self._assignments.apply(number)
        self._report_progress()
        if self._probe.is_answered(number):
            self._has_messages.set()

    def _handle_attachment(self, message: AttachNetwork | DetachNetwork) -> None:
        if isinstance(message, DetachNetwork):
            if not self._is_own_attachment(message.task_id):
                self._count_unasked()
            self._attachments.leave(message.task_id)
        elif not self._attachments.ask(message):
            raise ProtocolError("an agent requested too many network attachments at once")
        self._has_writes.set()

    def _is_own_attachment(self, task_id: str) -> bool:
        """Detaching own containers is not rate limited: their number is."""
        task = self._owner.state.tasks.get(task_id)
        is_own = task is not None and task.node_id == self.node_id and is_attachment(task)
        return is_own and not self._attachments.is_detached(task_id)

    def _handle_heartbeat(self) -> None:
        self._count_unasked()
        if self._heartbeat_waits:
            raise ProtocolError("a second heartbeat arrived before the first was answered")
        self._heartbeat_waits = True
        self._owner.when_leading(self._answer_heartbeat)

    def _answer_heartbeat(self) -> None:
        """An answer renews the leases of the agent's tasks: it requires confirmed leadership."""
        self._heartbeat_waits, self._heartbeat_heard = False, True
        self._has_messages.set()

    def _handle_report(self, report: Report) -> None:
        if self._report is not None:
            raise ProtocolError("a second report arrived before the first was acknowledged")
        if len(report.reports) > REPORTS_PER_MESSAGE_MAX:
            raise ProtocolError(f"a report can contain at most {REPORTS_PER_MESSAGE_MAX} statuses")
        self._report = report
        self._probe.note_report(is_full=len(report.reports) == REPORTS_PER_MESSAGE_MAX)
        self._has_writes.set()

    def _handle_kind_report(self, message: Message) -> None:
        name = type(message).__name__
        exchange = next((one for one in self._exchanges.values() if one.accepts(message)), None)
        if exchange is None:
            raise ProtocolError(f"an agent sent an unexpected {name}")
        self._count_unasked()
        if not exchange.take(message):
            raise ProtocolError(f"an agent sent too many entries in one {name}")

    def _handle_log(self, message: LogLines | LogEnd) -> None:
        if message.request_id not in self.logs:
            self._count_unasked()
        elif not self.logs.take(message):
            raise ProtocolError("an agent exceeded the log window")

    def _handle_image_request(self, message: ImageRequest) -> None:
        if self._image_requests.reserve(1, self._clock.monotonic()) > 0:
            raise ProtocolError("an agent sent too many image messages")
        try:
            self._owner.images.handle(self, message)
        except InvalidInputError as error:
            raise ProtocolError(error.message) from error

    def post_image_answer(self, message: ImageAnswer) -> None:
        """Queues a message about images for the agent."""
        self._post(message)

    async def _write(self) -> Never:
        """Commits reports, descriptions and attachments, and queues the acknowledgements."""
        while True:
            await self._has_writes.wait()
            self._has_writes.clear()
            if self._description is not None:
                description, self._description = self._description, None
                await self._wait_for_tokens(DESCRIPTION_STATUSES)
                await self._owner.redescribe(self, description)
            await self._write_attachments()
            if self._report is not None:
                report = self._report
                await self._wait_for_tokens(max(1, len(report.reports)))
                await self._owner.observe(self.node_id, report.reports)
                self._report = None
                self._assignments.reports_written(report.reports)
                self._report_taken = ReportTaken(number=report.number)
                self._has_messages.set()

    async def _write_attachments(self) -> None:
        while (task_id := self._attachments.next_detached()) is not None:
            await self._wait_for_tokens(ATTACHMENT_STATUSES)
            await self._owner.detach_network(self, task_id)
        while (request := self._attachments.next_request()) is not None:
            await self._wait_for_tokens(ATTACHMENT_STATUSES)
            try:
                task_id = await self._owner.attach_network(self, request)
            except NotLeaderError:
                raise
            except SwarmdError as error:
                self._post(refusal(request.request_id, error))
            else:
                now = self._clock.monotonic()
                self._attachments.expect(task_id, request.request_id, now)
                self.touch((task_id,))

    async def _wait_for_tokens(self, statuses: int) -> None:
        seconds = self._statuses.reserve(statuses, self._clock.monotonic())
        if seconds > 0:
            await self._clock.sleep(seconds)

    def ask_to_dial_back(self, request_id: str) -> None:
        """Asks the agent to open a tunnel.

        Raises:
            UnavailableError: it is of a release that does not know how.
        """
        if self._protocol < PROTOCOL_OF_DIAL_BACK:
            raise UnavailableError(
                f"node {self.node_id} runs an older release that does not support this operation",
                hint="upgrade swarmd on that node",
            )
        self._post(DialBack(request_id=request_id))

    def ask_to_send_volumes(self, request_id: str, move_id: str) -> None:
        """Asks the agent to open a stream for the target of a move."""
        self._post(SendVolumes(request_id=request_id, move_id=move_id))
