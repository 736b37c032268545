"""Marks nodes as down after missed heartbeats, and orphans their tasks after a day.

A node that has missed its heartbeats is *overdue*. It is down at once, unless it or the managers lag, or ``pacing``
holds it back.
"""

import logging
import math
from collections.abc import Callable, Container, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, Never

from common.errors import NotLeaderError, SwarmdError
from common.model.cluster import DEFAULT_HEARTBEAT_SECONDS, Cluster
from common.model.node import MESSAGE_PACED, Availability, NodeState, is_down
from common.system.clock import Clock
from manager.dispatcher.heartbeat import Heartbeats
from manager.dispatcher.pacing import Silence, are_many, is_paced, nodes_to_mark_down
from manager.dispatcher.status_reports import effective_updates, node_state, orphans
from manager.dispatcher.status_writer import StatusUpdate, StatusWriter
from manager.store.changes import Change
from manager.store.state import State
from manager.store.store import Store
from manager.volumes.reported import failure_text

GRACE_PERIODS: Final = 3
"""Missed heartbeats after which a node is down."""
TAKE_OVER_GRACE_PERIODS: Final = 2 * GRACE_PERIODS
"""The same for a new leader, which the nodes have to find first."""
JITTER: Final = 0.1
"""The random part of each heartbeat period, so that nodes do not send at the same time."""
EXPIRE_SECONDS_MIN: Final = 0.1
"""The shortest pause between two checks of the deadlines: with thousands of nodes they are close together."""
EXPIRE_SECONDS_MAX: Final = 1.0
"""The longest pause: the heartbeat period, and with it the grace period, may be shortened at any time."""
ORPHAN_SECONDS: Final = 24 * 3600.0
"""How long after a node went down its tasks are orphaned."""
LATE_SECONDS: Final = 0.5
"""If the check runs this much too late, this manager was suspended itself."""
GRACE_AGAIN_PERIODS: Final = 2
ALLOWANCES: Final = 2
"""A lagging node may wait for one allowance, and then needs another to reconnect."""
SILENT_PERIODS: Final = 1.5
"""Heartbeat periods without a message after which a node counts as silent together with an overdue one."""
BEHIND_SECONDS: Final = 3.0
"""The allowance from which the managers or a node count as behind."""
WRITE_AGAIN_SECONDS: Final = 1.0
"""The pause before a failed write is tried again."""
MESSAGE_UNKNOWN: Final = 'Node moved to "unknown" state due to leadership change in cluster'
MESSAGE_DOWN: Final = "heartbeat failure"
MESSAGE_DISCONNECTED: Final = "the node's agent is not connected"
_log = logging.getLogger(__name__)


def heartbeat_seconds(cluster: Cluster | None) -> float:
    """The heartbeat period of a cluster; the default before it exists."""
    if cluster is None:
        return DEFAULT_HEARTBEAT_SECONDS
    return cluster.spec.dispatcher.heartbeat_period_seconds


class Liveness:
    """The state of all nodes' heartbeats, for one leader epoch."""

    def __init__(
        self,
        store: Store,
        writer: StatusWriter,
        clock: Clock,
        present: Container[str],
        on_down: Callable[[str], None],
        allowance: Callable[[], float] = float,
    ) -> None:
        """``present`` are the nodes with a session; ``on_down`` is called with each node that is down or removed.

        ``allowance`` gives the seconds that the managers' lag adds to timeouts.
        """
        self._store, self._writer, self._clock = store, writer, clock
        self._present, self._on_down = present, on_down
        self._allowance = allowance
        self._heartbeats = Heartbeats()
        self._began_at = clock.monotonic()
        self._heard_at: dict[str, float] = {}
        """Leases count from this, or from the beginning of the epoch: see ``common.services.disconnect``."""
        self._allowances: dict[str, float] = {}
        """Of the nodes that lagged at their last heartbeat, or whose managers did."""
        self._overdue: dict[str, float] = {}
        """Since when each node is overdue."""
        self._paced: set[str] = set()
        """The overdue nodes that only pacing keeps from being down."""
        self._shown_as_paced: set[str] = set()
        """The nodes that may have ``MESSAGE_PACED`` in the store."""
        self._slow: set[str] = set()
        """The nodes that are behind or overdue, or have yet to register with this leader."""
        self._marked_at = self._paced_at = self._returned_at = self._behind_at = -math.inf
        self._was_behind = False
        self._down = Heartbeats()
        """When the tasks of each node that is down are orphaned."""
        self._extended_at = -math.inf
        """When deadlines were last extended because this manager was suspended."""

    @property
    def period_seconds(self) -> float:
        """The present heartbeat period from the cluster's spec."""
        return heartbeat_seconds(self._store.state.cluster())

    @property
    def _grace_seconds(self) -> float:
        return GRACE_PERIODS * self.period_seconds

    def seconds_since_behind(self) -> float:
        """For how long the managers and nearly all nodes have kept up with their work; 0.0 while they do not."""
        now = self._clock.monotonic()
        if self._allowance() >= BEHIND_SECONDS or are_many(len(self._slow), self._nodes_up):
            self._behind_at = now
        return now - self._behind_at

    def extra_seconds(self) -> float:
        """How much longer than usual the slowest node may take to answer."""
        return ALLOWANCES * max((self._allowance(), *self._allowances.values()))

    @property
    def _nodes_up(self) -> int:
        return len(self._heartbeats) + len(self._overdue)

    # ---------------------------------------------------------------------------------- one node

    def heartbeat(
        self,
        node_id: str,
        told_seconds: float,
        allowance_seconds: float = 0.0,
        granted_seconds: float = 0.0,
    ) -> None:
        """Records a sign of life. The agent was last told to send its next heartbeat within ``told_seconds``.

        It waits for the answer by its own allowance or the granted one, however soon the managers catch up.
        """
        self._heard_at[node_id] = self._clock.monotonic()
        if node_id in self._paced:
            self._returned_at = self._clock.monotonic()
        self._clear(node_id)
        if longest := max(allowance_seconds, granted_seconds):
            self._allowances[node_id] = longest
        if allowance_seconds >= BEHIND_SECONDS:
            self._slow.add(node_id)
        # a shorter period reaches the agent with the answer to its next heartbeat
        period_seconds = max(self.period_seconds, told_seconds / (1 + JITTER))
        self._heartbeats.expect(node_id, self._clock.monotonic() + GRACE_PERIODS * period_seconds)

    async def disconnect(self, node_id: str) -> None:
        """Records the end of the channel: the node may reconnect within its grace period."""
        if node_id in self._paced:
            return
        if node_id not in self._overdue:
            self._heartbeats.expect(node_id, self._clock.monotonic() + self._grace_seconds)
        try:
            await self._writer.write(
                [node_state(node_id, NodeState.DISCONNECTED, MESSAGE_DISCONNECTED)]
            )
        except SwarmdError as error:
            _log.info("cannot mark node %s as disconnected: %s", node_id, error)

    async def mark_failed(self, node_id: str, failure: str) -> None:
        """Marks a node as down that has reported the failure of its disk. Its session ends first."""
        message = f"disk failure ({failure_text(failure)}): repair or replace the disk"
        node = self._store.state.nodes[node_id]
        if node_id in self._present or not is_down(node) or node.status.message != message:
            self._heartbeats.forget(node_id)
            with suppress(NotLeaderError):  # it reports to the next leader too
                await self._mark_down([node_id], message)

    def forget(self, node_id: str) -> None:
        """Drops a removed node."""
        self._heartbeats.forget(node_id)
        self._down.forget(node_id)
        self._heard_at.pop(node_id, None)
        self._clear(node_id)

    def _clear(self, node_id: str) -> None:
        self._allowances.pop(node_id, None)
        self._overdue.pop(node_id, None)
        self._paced.discard(node_id)
        self._slow.discard(node_id)

    # ---------------------------------------------------------------------------------- all nodes

    async def take_over(self) -> None:
        """Marks nodes as unknown until they register here, and doubles their grace period.

        Nodes that were disconnected already get the usual grace period.
        """
        now, found = self._clock.monotonic(), []
        for node in self._store.state.nodes.values():
            if node.id in self._present:
                continue
            if is_down(node):
                self._down.expect(node.id, now + ORPHAN_SECONDS)
            elif node.status.state is NodeState.DISCONNECTED:
                self._heartbeats.expect(node.id, now + self._grace_seconds)
            else:
                self._heartbeats.expect(
                    node.id, now + TAKE_OVER_GRACE_PERIODS * self.period_seconds
                )
                self._slow.add(node.id)
                found.append(node_state(node.id, NodeState.UNKNOWN, MESSAGE_UNKNOWN))
        await self._write(found, "cannot mark nodes as unknown")

    async def run(self) -> Never:
        """Checks heartbeat deadlines until it is cancelled."""
        due = self._clock.monotonic()
        while True:
            now = self._clock.monotonic()
            if now - due >= LATE_SECONDS:
                self._extend_grace(now, now - due)
            await self._mark_down(self._judge(now))
            await self._show_paced()
            self._log_progress()
            await self._orphan_tasks(self._down.overdue(now))
            next_at = self._heartbeats.next_at()
            wait = EXPIRE_SECONDS_MAX if next_at is None else next_at - self._clock.monotonic()
            wait = max(EXPIRE_SECONDS_MIN, min(wait, EXPIRE_SECONDS_MAX))
            due = self._clock.monotonic() + wait
            await self._clock.sleep(wait)

    def _extend_grace(self, now: float, late: float) -> None:
        """Extends all deadlines after this manager was suspended: heartbeats may be waiting to be read.

        Agents may need to reconnect as well. It is done once within two grace periods, so that nodes that are
        down are detected on a machine that is always late, too.
        """
        grace = self._grace_seconds
        if now - self._extended_at < GRACE_AGAIN_PERIODS * grace:
            return
        self._extended_at = now
        spared = self._heartbeats.extend(now + grace)
        _log.warning(
            "this manager was suspended for %.1f s: extending the heartbeat deadline of %d nodes",
            late,
            spared,
        )

    def _judge(self, now: float) -> list[str]:
        """The nodes that are down now."""
        missed = self._heartbeats.overdue(now)
        self._overdue.update(dict.fromkeys(missed, now))
        self._slow.update(missed)
        if not self._overdue or now < self._extended_at + self._grace_seconds:
            return []
        silence = self._silence(now)
        down = nodes_to_mark_down(silence, now)
        paced = silence.overdue.keys() - down
        if paced and not self._paced:
            _log.warning(
                "%d of %d nodes are silent: pacing the replacement of their tasks",
                silence.silent,
                silence.nodes,
            )
        self._paced |= paced
        if down:
            self._marked_at = now
            if is_paced(silence, now):
                self._paced_at = now
        return down

    def _silence(self, now: float) -> Silence:
        own, nodes, period = self._allowance(), self._store.state.nodes, self.period_seconds
        overdue = {
            node_id: since
            for node_id, since in self._overdue.items()
            if now >= since + ALLOWANCES * max(own, self._allowances.get(node_id, 0.0))
        }
        soon = self._heartbeats.count_before(now + (GRACE_PERIODS - SILENT_PERIODS) * period)
        found = filter(None, map(nodes.get, overdue))
        return Silence(
            overdue=overdue,
            silent=len(self._overdue) + soon,
            nodes=self._nodes_up,
            period_seconds=period,
            drained={node.id for node in found if node.spec.availability is Availability.DRAIN},
            marked_at=self._marked_at,
            paced_at=self._paced_at,
            returned_at=self._returned_at,
        )

    async def _show_paced(self) -> None:
        """A node that is held back is disconnected, so that it gets no new tasks; its message says why."""
        self._shown_as_paced |= self._paced
        changes = {one: partial(self._paced_state, one) for one in sorted(self._shown_as_paced)}
        updates = effective_updates(self._store.state, changes)
        if await self._write(updates, "cannot update the state of silent nodes yet"):
            self._shown_as_paced = self._paced | {update.key for update in updates}

    def _paced_state(self, node_id: str, state: State) -> Change | None:
        node = state.nodes.get(node_id)
        if node is None or is_down(node):
            return None
        if node_id in self._paced:
            return node_state(node_id, NodeState.DISCONNECTED, MESSAGE_PACED).change(state)
        if node.status.message == MESSAGE_PACED and node_id in self._present:  # it kept its session
            return node_state(node_id, NodeState.READY).change(state)
        return None

    def _log_progress(self) -> None:
        is_behind = self.seconds_since_behind() == 0.0
        if is_behind and not self._was_behind:
            _log.warning(
                "the swarm is behind: slowing down updates",
                extra={"allowance": round(self._allowance(), 1), "slow_nodes": len(self._slow)},
            )
        elif self._was_behind and not is_behind:
            _log.info("the swarm has caught up")
        self._was_behind = is_behind

    async def _mark_down(self, node_ids: Sequence[str], message: str = MESSAGE_DOWN) -> None:
        """Marks nodes as down, usually after missed heartbeats."""
        updates = [update for one in node_ids for update in self._expire(one, message)]
        if not await self._write(
            updates, f"cannot mark {len(node_ids)} unresponsive nodes as down yet"
        ):
            again_at = self._clock.monotonic() + WRITE_AGAIN_SECONDS
            for node_id in node_ids:
                if node_id not in self._present:
                    self._heartbeats.expect(node_id, again_at)

    def _expire(self, node_id: str, message: str) -> list[StatusUpdate]:
        self._on_down(node_id)
        self._clear(node_id)
        if node_id not in self._store.state.nodes:
            return []
        _log.warning("node %s is down: %s", node_id, message)
        now = self._clock.monotonic()
        self._down.expect(node_id, now + ORPHAN_SECONDS)
        silent_seconds = now - self._heard_at.get(node_id, self._began_at)
        return [node_state(node_id, NodeState.DOWN, message, silent_seconds, self._clock.now())]

    async def _orphan_tasks(self, node_ids: Sequence[str]) -> None:
        """Orphans the tasks of nodes that have been down for a day."""
        now, state = self._clock.now(), self._store.state
        gone = [
            node_id
            for node_id in node_ids
            if node_id not in self._present and is_down(state.nodes.get(node_id))
        ]
        updates = [update for node_id in gone for update in orphans(state, node_id, now)]
        if not await self._write(
            updates, f"cannot mark the tasks of {len(gone)} nodes as orphaned yet"
        ):
            again_at = self._clock.monotonic() + WRITE_AGAIN_SECONDS
            for node_id in gone:
                self._down.expect(node_id, again_at)

    async def _write(self, updates: Sequence[StatusUpdate], otherwise: str) -> bool:
        """Whether the write succeeded; ``otherwise`` is logged if not.

        Raises:
            NotLeaderError: nor will it be by this manager.
        """
        try:
            await self._writer.write(updates)
        except NotLeaderError:
            raise
        except SwarmdError as error:
            _log.warning("%s: %s", otherwise, error)
            return False
        return True
