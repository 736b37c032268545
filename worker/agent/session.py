"""The session with a manager: registration, heartbeats, assignments, status reports and log requests."""

import asyncio
import logging
import random  # noqa: TID251 - only named as a type
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, Never, Protocol

from common.aio.backoff import delays
from common.aio.doorbell import Doorbell
from common.aio.isolated_task import run_isolated
from common.errors import SwarmdError, UnavailableError
from common.model.cluster import DEFAULT_HEARTBEAT_SECONDS
from common.model.node import NodeDescription
from common.model.swarm_time import ClockReading
from common.model.task import TaskStatus
from common.protocol.channel import Channel, ChannelClosedError
from common.protocol.image_messages import (
    PROTOCOL_OF_IMAGES,
    BlobFound,
    ImageFound,
    KeepImages,
    NeededFound,
    SendBlob,
    SendManifest,
    ServeDecision,
    TagsChanged,
)
from common.protocol.messages import (
    PROTOCOL_OF_NETWORKS,
    PROTOCOL_VERSION,
    Assignments,
    AttachNetwork,
    DetachNetwork,
    DialBack,
    FromAgent,
    Heartbeat,
    HeartbeatTaken,
    KindAssignment,
    LogCancel,
    LogMore,
    LogRequest,
    Message,
    NetworkAttached,
    NodeTold,
    Register,
    ReportTaken,
    SessionOpened,
    SessionRefused,
)
from common.protocol.record_checksums import sums_of
from common.system.clock import Clock
from common.system.lag import Lag, bounded_allowance
from common.text.connection_errors import reason_of
from worker.agent.assignments import AssignmentSet, SequenceGapError, receive
from worker.agent.dataplane_sync import DataplaneSync
from worker.agent.image_requests import ImageRequests
from worker.agent.interfaces import AssignmentHandler, Containers
from worker.agent.lease import Lease
from worker.agent.network_attachments import NetworkAttachments
from worker.agent.reporter import Reporter
from worker.task_logs.keeper import TaskLogs

if TYPE_CHECKING:
    from worker.agent.log_streams import LogStreams

BACKOFF_FIRST_SECONDS: Final = 0.1
BACKOFF_LONGEST_SECONDS: Final = 8.0
"""Nor longer than a heartbeat's period (or ``BACKOFF_BOUND_SECONDS_MIN``): a node must be back within its grace."""
BACKOFF_BOUND_SECONDS_MIN: Final = 1.0
FAILOVER_SHARE: Final = 0.1
"""Of a heartbeat's period: the time over which nodes that have lost their manager together come back."""
LEASE_PAUSE_SHARE: Final = 0.25
"""Of what is left of a lease: the longest pause between two attempts to connect."""
OPEN_SECONDS_MAX: Final = 10.0
"""How long a manager may take to open a session."""
SILENCE_PERIODS_MAX: Final = 3
"""Heartbeat periods without any message from the manager before the session is closed."""
ANSWER_SECONDS_MIN: Final = 2.0
"""How long a heartbeat may be unanswered, and never less than a period: there is time left then for another way."""
LATE_SECONDS: Final = 0.5
"""A timer that fires this much too late means that this process was suspended: it first reads what has arrived."""
DESCRIBE_SECONDS: Final = 20.0
"""How often the node's description is checked for changes that ring no doorbell."""
_log = logging.getLogger(__name__)

AttachmentRequest = AttachNetwork | DetachNetwork
Connect = Callable[[], Awaitable[Channel]]


class SessionRefusedError(UnavailableError):
    """A manager has refused the session."""


class SessionHandler(Protocol):
    """Handles the events of a session; implemented by the agent."""

    async def find_container(self, task_id: str, wait: bool) -> str | None:  # noqa: FBT001 - a plain callable
        """The container of a task, for its log."""
        ...

    def statuses(self) -> Mapping[str, TaskStatus]:
        """The status of every task, to report at the start of a session."""
        ...

    def assign(self, assignments: AssignmentSet) -> None:
        """What this node should have has changed."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionDependencies:
    """The parts of the agent that a session uses."""

    node_id: str
    connect: Connect
    describe: Callable[[], NodeDescription]
    description_changed: Doorbell
    containers: Containers
    reporter: Reporter
    lease: Lease
    dataplane_sync: DataplaneSync
    attachments: NetworkAttachments
    image_requests: ImageRequests
    clock: Clock
    rng: random.Random
    lag: Lag
    handlers: Sequence[AssignmentHandler] = ()
    task_logs: TaskLogs | None = None
    read_clocks: Callable[[], ClockReading | None] = lambda: None


class SessionLoop:
    """Opens a session, and a new one whenever it ends."""

    def __init__(
        self, deps: SessionDependencies, user: SessionHandler, assignments: AssignmentSet
    ) -> None:
        self._deps, self._user = deps, user
        self.assignments = assignments
        self._outage = _Outage(deps.clock)
        self._period_seconds = DEFAULT_HEARTBEAT_SECONDS
        self._manager_allowance = 0.0
        self.hurry = Doorbell(deps.clock)
        """Rung while tasks will be paused unless a leader answers: it ends the wait for a heartbeat or a retry."""
        self.is_open = False

    @property
    def allowance_seconds(self) -> float:
        """How much longer than usual an answer may take, because this process or the manager lags."""
        return max(self._deps.lag.allowance_seconds, self._manager_allowance)

    async def run(self) -> Never:
        """Runs until cancelled, with a growing pause after each attempt that failed."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._deps.lag.measure(self._deps.clock))
            await self._run_sessions()
        raise AssertionError("unreachable")

    async def _run_sessions(self) -> Never:
        clock, rng, waits = self._deps.clock, self._deps.rng, self._backoff()
        while True:
            session = await self._run_session()
            if session is not None and session.is_open:
                waits = self._backoff()
                # The rest of the grace period is needed to find another manager. Nodes do not time out together.
                if session.has_timed_out:
                    continue
                await clock.sleep(rng.uniform(0.0, FAILOVER_SHARE * self._period_seconds))
            pause = next(waits)
            if self.allowance_seconds:  # a slow manager serves fewer handshakes in a second
                pause += rng.uniform(0.0, min(self.allowance_seconds, self._period_seconds))
            affordable = LEASE_PAUSE_SHARE * self._deps.lease.spare_seconds()
            await self.hurry.wait(min(pause, max(BACKOFF_BOUND_SECONDS_MIN, affordable)))

    def _backoff(self) -> Iterator[float]:
        bound = max(BACKOFF_BOUND_SECONDS_MIN, self._period_seconds)
        longest = min(BACKOFF_LONGEST_SECONDS, bound)
        return delays(BACKOFF_FIRST_SECONDS, longest, self._deps.rng)

    def note_open(self, answer: SessionOpened | HeartbeatTaken) -> None:
        """The manager has answered, with its present heartbeat period and allowance."""
        self._period_seconds = answer.heartbeat_period_seconds
        self._manager_allowance = bounded_allowance(answer.allowance_seconds)
        self.is_open = True
        self._deps.lease.note_time(answer.sent)
        self._outage.end()

    async def _run_session(self) -> "_Session | None":
        """Runs one session to its end; None if no manager could be reached."""
        try:
            channel = await self._deps.connect()
        except (SwarmdError, OSError) as error:
            self._outage.note(reason_of(error))
            return None
        session = _Session(self, self._deps, self._user, channel)
        try:
            await run_isolated(session.run())
        except* (ChannelClosedError, SessionRefusedError, SequenceGapError) as errors:
            if session.is_open:
                _log.info("the session with the manager ended: %s", errors.exceptions[0])
            else:
                self._outage.note(reason_of(errors.exceptions[0]))
        finally:
            self.is_open = False
            self._deps.attachments.close()
            for handler in self._deps.handlers:
                handler.end_session()
            channel.close()
        return session


class _Outage:
    """Logs each reason why no manager can be reached once, and that the connection is back."""

    REASONS_MAX = 5
    """Further ones are logged at debug level. The first is often just a restart, and a later one the cause."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._since: float | None = None
        self._reasons: set[str] = set()

    def note(self, reason: str) -> None:
        """No session came about."""
        if self._since is None:
            self._since, self._reasons = self._clock.monotonic(), set()
        if reason not in self._reasons and len(self._reasons) < self.REASONS_MAX:
            self._reasons.add(reason)
            _log.warning("cannot reach any manager: %s", reason)
        else:
            _log.debug("cannot reach any manager yet: %s", reason)

    def end(self) -> None:
        """A session came about."""
        if self._since is not None:
            seconds = self._clock.monotonic() - self._since
            _log.info("reconnected to a manager after %.1f s", seconds)
            self._since = None


class _Session:
    """One session, from ``Register`` to the end of its channel."""

    def __init__(
        self, keeper: SessionLoop, deps: SessionDependencies, user: SessionHandler, channel: Channel
    ) -> None:
        self._keeper, self._deps, self._user, self._channel = keeper, deps, user, channel
        self._handlers = {message: one for one in deps.handlers for message in one.messages}
        self.is_open = self.has_timed_out = False
        self._protocol = 1
        self._logs: LogStreams | None = None
        self._last_message_at = deps.clock.monotonic()
        self._period_seconds = OPEN_SECONDS_MAX / SILENCE_PERIODS_MAX
        self._heartbeat_answered = asyncio.Event()
        self._heartbeat_sent_at = deps.lease.now()
        self._description = deps.describe()

    async def run(self) -> Never:
        """Serves the session.

        Raises:
            ExceptionGroup: of the errors that ended it.
        """
        deps, channel = self._deps, self._channel
        async with asyncio.TaskGroup() as group:
            group.create_task(self._end_when_silent())
            known = await sums_of(self._keeper.assignments.records)
            self._heartbeat_sent_at = deps.lease.now()
            await channel.send(replace(self._register(), known_records=known))
            while True:
                message = await channel.receive()
                self._last_message_at = deps.clock.monotonic()
                self._take(message, group)
                if isinstance(message, Assignments):
                    await asyncio.sleep(0)  # buffered messages are received without yielding
        raise AssertionError("unreachable")

    def _take(self, message: Message, group: asyncio.TaskGroup) -> None:
        """Takes a message. Nothing here waits: a manager that waits for us must always be heard."""
        match message:
            case SessionOpened() | SessionRefused() | HeartbeatTaken():
                self._take_answer(message, group)
            case Assignments():
                self._keeper.assignments = receive(self._keeper.assignments, message)
                if self._keeper.assignments.unfinished is None:
                    self._user.assign(self._keeper.assignments)
            case NetworkAttached():
                self._deps.attachments.handle_response(message)
            case _ if handler := self._handlers.get(type(message)):
                handler.handle(message)
            case NodeTold() | DialBack():
                pass  # handled where the channel was opened
            case ReportTaken(number=number):
                self._deps.reporter.acknowledge(number)
            case LogRequest() | LogMore() | LogCancel():
                self._take_log_message(message, group)
            case (
                ImageFound()
                | BlobFound()
                | ServeDecision()
                | SendManifest()
                | SendBlob()
                | KeepImages()
                | TagsChanged()
                | NeededFound()
            ):
                self._deps.image_requests.handle(message)
            case _:
                _log_unexpected(message)

    def _take_log_message(
        self, message: LogRequest | LogMore | LogCancel, group: asyncio.TaskGroup
    ) -> None:
        if self._logs is None:
            from worker.agent import log_streams  # noqa: PLC0415 - only once a log is read

            sources = log_streams.LogSources(
                node_id=self._deps.node_id,
                containers=self._deps.containers,
                find=self._user.find_container,
                task_logs=self._deps.task_logs,
            )
            self._logs = log_streams.LogStreams(sources, self._channel, group)
        match message:
            case LogRequest():
                self._logs.begin(message)
            case LogMore(request_id=request_id):
                self._logs.more(request_id)
            case LogCancel(request_id=request_id):
                self._logs.cancel(request_id)

    def _take_answer(
        self, message: SessionOpened | SessionRefused | HeartbeatTaken, group: asyncio.TaskGroup
    ) -> None:
        match message:
            case SessionOpened(heartbeat_period_seconds=seconds, protocol=protocol):
                self._period_seconds, self._protocol = seconds, protocol
                self._keeper.note_open(message)
                self._deps.lease.sessions += 1
                self._deps.lease.renew(self._heartbeat_sent_at)
                self._open(group)
            case SessionRefused(reason=reason):
                raise SessionRefusedError(reason)
            case HeartbeatTaken(heartbeat_period_seconds=seconds):
                self._period_seconds = seconds
                self._keeper.note_open(message)
                self._deps.lease.renew(self._heartbeat_sent_at)
                self._heartbeat_answered.set()

    def _open(self, group: asyncio.TaskGroup) -> None:
        if self.is_open:
            return
        self.is_open = True
        self._deps.reporter.repeat(self._user.statuses())
        group.create_task(self._deps.reporter.send_to(self._channel))
        self._deps.dataplane_sync.begin_session()
        if self._protocol >= PROTOCOL_OF_NETWORKS:
            group.create_task(self._deps.dataplane_sync.send_acknowledgements(self._channel))
            waiting: asyncio.Queue[AttachmentRequest] = asyncio.Queue()
            self._deps.attachments.open(waiting.put_nowait)
            group.create_task(self._send_attachment_requests(waiting))
        if self._protocol >= PROTOCOL_OF_IMAGES:
            group.create_task(self._deps.image_requests.serve(self._channel, self._protocol))
        else:
            self._deps.image_requests.expect_nothing()
        for handler in self._deps.handlers:
            group.create_task(handler.report(self._channel))
        group.create_task(self._send_heartbeats(group))
        group.create_task(self._send_description_changes())

    async def _send_attachment_requests(self, waiting: "asyncio.Queue[AttachmentRequest]") -> Never:
        """Sends attachment requests and releases; ``NetworkAttachments`` limits the number of requests."""
        while True:
            await self._channel.send(await waiting.get())

    async def _send_heartbeats(self, group: asyncio.TaskGroup) -> Never:
        while True:
            await self._keeper.hurry.wait(self._period_seconds)
            self._heartbeat_answered.clear()
            self._heartbeat_sent_at = self._deps.lease.now()
            alarm = group.create_task(self._end_unless_answered())
            allowance, clocks = self._deps.lag.allowance_seconds, self._deps.read_clocks()
            await self._channel.send(Heartbeat(allowance_seconds=allowance, clocks=clocks))
            await self._heartbeat_answered.wait()  # the answer sets the pace of the next one
            alarm.cancel()

    async def _end_unless_answered(self) -> None:
        """Closes the channel if a heartbeat is not answered: another manager may answer.

        Lag extends the wait to half of what was left of a lease at most: slower answers could not keep that anyway.
        """
        limit = max(ANSWER_SECONDS_MIN, self._period_seconds)
        await _sleep_awake(self._deps.clock, ANSWER_SECONDS_MIN)
        if self._keeper.hurry.is_rung:
            limit = ANSWER_SECONDS_MIN
        elif limit > ANSWER_SECONDS_MIN:
            await _sleep_awake(self._deps.clock, limit - ANSWER_SECONDS_MIN)
        affordable = max(0.0, self._deps.lease.spare_seconds() - limit) / 2
        if allowance := min(self._keeper.allowance_seconds, affordable):
            await _sleep_awake(self._deps.clock, allowance)
        self._time_out(f"the manager has not answered a heartbeat within {limit + allowance:.1f} s")

    def _time_out(self, reason: str) -> None:
        _log.warning(reason)
        self.has_timed_out = True
        self._channel.close()

    async def _send_description_changes(self) -> Never:
        deps = self._deps
        while True:
            await deps.description_changed.wait(DESCRIBE_SECONDS)
            description = deps.describe()
            if description != self._description:
                self._description = description
                await self._channel.send(self._register())

    def _register(self) -> Register:
        return Register(
            node_id=self._deps.node_id,
            description=self._description,
            protocol=PROTOCOL_VERSION,
            clocks=self._deps.read_clocks(),
        )

    async def _end_when_silent(self) -> None:
        """Closes the channel when the manager is silent for too long; its users then see that it is closed."""
        clock = self._deps.clock
        while True:
            limit = self._period_seconds * SILENCE_PERIODS_MAX + self._keeper.allowance_seconds
            left = self._last_message_at + limit - clock.monotonic()
            if left <= 0:
                self._time_out(f"no message from the manager for {limit:.1f} s")
                return
            await _sleep_awake(clock, left)


async def _sleep_awake(clock: Clock, seconds: float) -> None:
    """Sleeps. If this process was suspended meanwhile, it sleeps a little longer, so that pending messages are read."""
    until = clock.monotonic() + seconds
    await clock.sleep(seconds)
    if clock.monotonic() - until >= LATE_SECONDS:
        await clock.sleep(LATE_SECONDS)


def _log_unexpected(message: FromAgent | KindAssignment) -> None:
    _log.warning("unexpected message from the manager: %s", type(message).__name__)
