"""Calls the webhook. The leader announces problems and sends heartbeats; other managers report only a lost quorum."""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final, Never

from common.aio.backoff import backoff_seconds
from common.aio.doorbell import Doorbell
from common.errors import SwarmdError, UnavailableError
from common.features import PROTECTION, is_enabled
from common.ids import IdSource
from common.model.node import NodeState, Reachability, node_name
from common.model.routes import RouteFailure
from common.model.webhook import WEBHOOK_ID, Alert, Format, Notification, Webhook
from common.system.clock import Clock
from manager.cluster.reasons import swarmctl
from manager.status.problems.nodes import Managers
from manager.status.problems.problem import ObjectType, Severity
from manager.status.problems.survey import LISTED_PER_TYPE_MAX, Survey
from manager.status.problems.webhook import WEBHOOK_FAILING
from manager.status.webhook.alerts import INCIDENT, Debouncer, alerts_of, smaller, with_pending
from manager.status.webhook.delivery import StatusError
from manager.status.webhook.formats import Message, message_of
from manager.status.webhook.releases import cursor_of, ended_since
from manager.store.changes import Update
from manager.store.store import Store
from manager.store.watch import WatchLaggedError

CHECK_SECONDS_MAX: Final = 10.0
CHECKS_PER_DELAY: Final = 4
PAUSE_PER_SURVEY: Final = 50
"""The pause is at least this many times as long as the survey, which bounds its CPU use in a large swarm."""
DRILL_SHARE: Final = 0.1
"""Of the pause between two checks. A drill runs only there, so that no alert waits for it."""
STEPS_PER_TURN: Final = 500
RETRY_SECONDS: Final = 1.0
RETRY_SECONDS_MAX: Final = 300.0
SETTLE_SECONDS: Final = 60.0
"""For this long, a new leader clears nothing while the state of a node is unknown."""
LEADERLESS_SECONDS_MIN: Final = 10.0
"""An election takes less."""
HEARTBEAT_SECONDS: Final = 60.0
HEARTBEAT_CHECK_SECONDS: Final = 5.0
HEARTBEAT_FAILURES: Final = 2
"""In a row, before it is a problem."""
REFUSALS: Final = (400, 413, 422)
"""These statuses are about the message, so repeating it cannot succeed."""
POSSIBLE_REFUSALS: Final = (403, 406, 500)
"""A firewall or a faulty receiver responds like this to one message, but also to all during an outage."""
POSSIBLE_REFUSAL_SECONDS: Final = 600.0
"""After this long, they are a reason to try smaller messages too."""

log = logging.getLogger("swarmd.webhook")


@dataclass(frozen=True, slots=True, kw_only=True)
class NotifierDependencies:
    """The manager, and the way to the receiver."""

    store: Store
    node_id: str
    managers: Callable[[], Managers]
    leads: Callable[[], bool]
    deliver: Callable[[str, Message | None], Awaitable[None]]
    clock: Clock
    new_id: IdSource


@dataclass(frozen=True, slots=True)
class _Result:
    """Of an attempt to deliver a notification."""

    remaining: Notification | None
    error: str = ""


class Notifier:
    """One manager's part in calling the webhook."""

    def __init__(self, deps: NotifierDependencies) -> None:
        self._deps, self._store, self._clock = deps, deps.store, deps.clock
        self._debouncer, self._leads_since = Debouncer(), math.inf
        self._survey_seconds = 0.0, 0.0
        """Of the last two. One that was slow by accident, as on a host busy with a failover, must delay no alert."""
        self._rest_of_drill: Iterable[None] = ()
        self._route_failed = Doorbell(deps.clock)
        self._retry_at, self._retries = -math.inf, 0
        self._failing: tuple[str, Format] | None = None
        self._finished: tuple[str, _Result] | None = None
        """The last notification that must not be sent again, even if storing its result fails."""
        self._quorum_debouncer = Debouncer()
        self._quorum = Webhook(id=WEBHOOK_ID, url="")
        """What this manager has announced of the quorum. Without a quorum it cannot be stored."""

    async def run(self) -> None:
        """Runs until the webhook is removed."""
        async with asyncio.TaskGroup() as group:
            heartbeats = group.create_task(self._send_heartbeats())
            failures = group.create_task(self._follow_failures())
            await self._report()
            heartbeats.cancel()
            failures.cancel()

    async def _follow_failures(self) -> Never:
        """A route that fails has used up the default delay already, so it does not wait for the next check."""
        async with self._store.watch(RouteFailure) as watch:
            while True:
                with suppress(WatchLaggedError):  # the next check finds it
                    changes = [one for commit in await watch.take() for one in commit.changed]
                    if any(
                        one.old is None and isinstance(one.new, RouteFailure) for one in changes
                    ):
                        self._route_failed.ring()

    async def _report(self) -> None:
        while (webhook := self._stored()) is not None:
            pause = min(webhook.delay_seconds / CHECKS_PER_DELAY, CHECK_SECONDS_MAX)
            try:
                await self._report_quorum(webhook)
                await self._report_problems()
            except SwarmdError as error:  # a conflict, or a change of the leader
                log.debug("postponed a check for the webhook", extra={"reason": error})
            pause_min = PAUSE_PER_SURVEY * min(self._survey_seconds)
            pause = max(pause, pause_min)
            await self._drill(DRILL_SHARE * pause)
            await self._clock.sleep(pause_min)
            await self._route_failed.wait(pause - pause_min)

    async def _drill(self, seconds: float) -> None:
        steps, self._rest_of_drill = self._rest_of_drill, ()
        ends = self._clock.monotonic() + seconds
        for count, _ in enumerate(steps, 1):
            if count % STEPS_PER_TURN == 0:
                await asyncio.sleep(0)
                if self._clock.monotonic() >= ends:
                    return

    def _stored(self) -> Webhook | None:
        return self._store.state.webhooks.get(WEBHOOK_ID)

    async def _report_problems(self) -> None:
        if not self._deps.leads():
            self._debouncer, self._leads_since = Debouncer(), math.inf
            self._survey_seconds = 0.0, 0.0
            return
        self._leads_since = min(self._leads_since, self._clock.monotonic())
        alerts, unsure = await self._survey()
        if (webhook := self._stored()) is None:
            return
        changes = self._debouncer.observe(alerts, webhook, self._clock.monotonic(), unsure=unsure)
        if webhook.pending is None:
            await self._queue(webhook, *changes)
        has_more = True
        while has_more:
            has_more = await self._send_pending()

    async def _queue(self, webhook: Webhook, appeared: list[Alert], cleared: list[Alert]) -> None:
        state, cursor = self._store.state, webhook.release_cursor
        releases = () if cursor is None else tuple(ended_since(state, cursor))
        if not (appeared or cleared or releases):
            return
        notification = replace(self._notification(appeared, cleared), releases=releases)
        queued = with_pending(webhook, notification)
        if releases:
            queued = replace(queued, release_cursor=cursor_of(state))
        await self._store.propose([Update(object=queued)], only_this_epoch=True)

    async def _survey(self) -> tuple[list[Alert], set[str]]:
        """The problems, and the types and kinds for which the list may be incomplete."""
        state, clock = self._store.state, self._clock
        survey = Survey(
            state, self._deps.managers(), clock.now(), has_quorum=True, drill_steps_max=0
        )
        busy = -clock.monotonic()
        for count, _ in enumerate(survey.steps(), 1):
            if count % STEPS_PER_TURN == 0:
                busy += clock.monotonic()
                await asyncio.sleep(0)
                busy -= clock.monotonic()
        self._survey_seconds = self._survey_seconds[1], min(busy + clock.monotonic(), 1.0)
        self._rest_of_drill = survey.rest_of_drill
        is_settling = clock.monotonic() - self._leads_since < SETTLE_SECONDS and any(
            node.status.state is NodeState.UNKNOWN for node in state.nodes.values()
        )
        unsure = {
            kind.value
            for kind in ObjectType
            if is_settling
            or sum(count for key, count in survey.counts.items() if key[0] is kind)
            > LISTED_PER_TYPE_MAX
        }
        problems = (one for one in survey.problems() if one.kind != WEBHOOK_FAILING)
        if unsure:
            unsure.add(INCIDENT)
        # Until then an older manager may take over, which would call every incident resolved.
        incidents = survey.incidents if is_enabled(state.cluster(), PROTECTION) else ()
        return alerts_of(problems, incidents), unsure | survey.unknown_kinds

    async def _send_pending(self) -> bool:
        """Returns whether a part of the notification was delivered, and the rest is due."""
        webhook = self._stored()
        if webhook is None or webhook.pending is None or not self._is_due(webhook):
            return False
        await self._store.up_to_date()  # another leader may have delivered it
        if self._stored() is not webhook or not self._deps.leads():
            return False
        pending = webhook.pending
        if self._finished is not None and self._finished[0] == pending.id:
            result = self._finished[1]
        else:
            result = await self._send(webhook, pending)
        latest = self._stored()
        if latest is None or latest.pending != pending:
            return False
        delivered_at = latest.delivered_at if result.error else self._clock.now()
        new = replace(
            latest, pending=result.remaining, error=result.error, delivered_at=delivered_at
        )
        if new != latest:
            await self._store.propose([Update(object=new)])
        return result.remaining is not None and not result.error

    async def _report_quorum(self, webhook: Webhook) -> None:
        """Of the managers that reach each other but have no leader, the one with the lowest id reports it."""
        managers, own_id = self._deps.managers(), self._deps.node_id
        reachable = {own_id} | {
            node_id
            for node_id, one in managers.items()
            if one.reachability is Reachability.REACHABLE
        }
        is_reporter = own_id == min(reachable) or bool(self._quorum.announced)
        is_lost = is_reporter and not any(one.leader for one in managers.values())
        alerts = [self._quorum_alert(len(reachable), len(managers))] if is_lost else []
        quorum = replace(
            self._quorum, delay_seconds=max(webhook.delay_seconds, LEADERLESS_SECONDS_MIN)
        )
        changes = self._quorum_debouncer.observe(alerts, quorum, self._clock.monotonic())
        if quorum.pending and quorum.pending.appeared and not is_lost:
            # It was cut off from the receiver too, so the others may well have kept their quorum.
            self._quorum = replace(quorum, announced=(), pending=None)
            return
        if quorum.pending is None and any(changes):
            self._quorum = quorum = with_pending(quorum, self._notification(*changes))
        if quorum.pending and self._is_due(webhook):
            result = await self._send(webhook, quorum.pending)
            self._quorum = replace(quorum, pending=result.remaining)

    def _quorum_alert(self, reachable: int, managers: int) -> Alert:
        node = self._store.state.nodes.get(self._deps.node_id)
        name = self._deps.node_id if node is None else node_name(node)
        return Alert(
            type=ObjectType.SWARM.value,
            id=self._swarm_id(),
            kind="no-quorum",
            state=f"{reachable}/{managers} managers",
            reasons=(f"manager {name} has no leader: it cannot accept changes or report problems",),
            severity=Severity.CRITICAL.value,
            command=swarmctl("--stale node ls"),
        )

    def _is_due(self, webhook: Webhook) -> bool:
        is_failing = (webhook.url, webhook.format) == self._failing
        return not is_failing or self._clock.monotonic() >= self._retry_at

    async def _send(self, webhook: Webhook, notification: Notification) -> _Result:
        """One attempt. The notification is dropped if the receiver refuses even its smallest part."""
        try:
            result = _Result(await self._deliver_some(webhook, notification))
        except UnavailableError as error:
            log.warning("cannot call the webhook", extra={"reason": error})
            if not _has_status(error, REFUSALS):
                receiver = webhook.url, webhook.format
                self._retries = self._retries + 1 if receiver == self._failing else 0
                pause = backoff_seconds(RETRY_SECONDS, RETRY_SECONDS_MAX, self._retries)
                self._retry_at, self._failing = self._clock.monotonic() + pause, receiver
                return _Result(notification, str(error))
            advice = "check the URL and `webhook set --format`"
            result = _Result(None, f"a message was dropped: {error}; {advice}")
        self._failing, self._finished = None, (notification.id, result)
        return result

    async def _deliver_some(self, webhook: Webhook, whole: Notification) -> Notification | None:
        """Delivers as much as the receiver accepts in one call, and returns the rest."""
        is_old = self._clock.now() - whole.created_at >= POSSIBLE_REFUSAL_SECONDS
        refusals = REFUSALS + POSSIBLE_REFUSALS if is_old else REFUSALS
        part, rest, parts = whole, Notification(id=""), smaller(whole)
        while True:
            message = message_of(webhook.format, part, self._swarm_id(), webhook.announced)
            try:
                await self._deps.deliver(webhook.url, message)
            except UnavailableError as error:
                if not _has_status(error, refusals) or (following := next(parts, None)) is None:
                    raise
                part, rest = following
            else:
                return replace(rest, id=self._deps.new_id()) if rest.size else None

    async def _send_heartbeats(self) -> None:
        """Runs beside the reports, so that a slow receiver of one does not delay the other."""
        due, failures = -math.inf, 0
        while True:
            webhook, now = self._stored(), self._clock.monotonic()
            if webhook is None or not webhook.heartbeat_url or not self._deps.leads():
                due, failures = -math.inf, 0
            elif now >= due:
                try:
                    await self._store.up_to_date()  # a leader without a quorum must fall silent
                    due = now + HEARTBEAT_SECONDS
                    failures = await self._send_heartbeat(webhook.heartbeat_url, failures)
                except SwarmdError as error:  # a conflict, or a change of the leader
                    log.debug("postponed a heartbeat or its result", extra={"reason": error})
            wait = due - self._clock.monotonic()
            await self._clock.sleep(
                wait if 0 < wait < HEARTBEAT_CHECK_SECONDS else HEARTBEAT_CHECK_SECONDS
            )

    async def _send_heartbeat(self, url: str, failures: int) -> int:
        """Returns the new number of failures in a row."""
        try:
            await self._deps.deliver(url, None)
        except UnavailableError as error:
            log.warning("cannot call the heartbeat URL", extra={"reason": error})
            failures, reason = failures + 1, str(error)
        else:
            failures, reason = 0, ""
        latest = self._stored()
        is_certain = not 0 < failures < HEARTBEAT_FAILURES
        if (
            is_certain
            and latest
            and latest.heartbeat_url == url
            and latest.heartbeat_error != reason
        ):
            await self._store.propose([Update(object=replace(latest, heartbeat_error=reason))])
        return failures

    def _notification(self, appeared: list[Alert], cleared: list[Alert]) -> Notification:
        return Notification(
            id=self._deps.new_id(),
            created_at=self._clock.now(),
            appeared=tuple(appeared),
            cleared=tuple(cleared),
        )

    def _swarm_id(self) -> str:
        cluster = self._store.state.cluster()
        return "" if cluster is None else cluster.id


def _has_status(error: UnavailableError, statuses: tuple[int, ...]) -> bool:
    return isinstance(error, StatusError) and error.response_status in statuses
