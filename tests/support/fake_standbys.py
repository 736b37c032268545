"""Simulated agents that copy and activate standbys, through the manager's real messages."""

import asyncio
import math
from collections import defaultdict
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace

from common.features import PAIRS, supports
from common.ids import id_source
from common.model.node import Node, NodeState
from common.model.pair import PairReport
from common.model.read_check import ReadCheck
from common.model.recovery import Recovery
from common.model.standby import Standby, StandbyProgress
from common.model.task import may_run
from common.services.disconnect import granting_standbys
from manager.cluster.control_loop import run_together
from manager.data.standbys.assignments import standby_assignments
from manager.dispatcher.pair_updates import take_pair_reports
from manager.dispatcher.progress_reports import standby_updates
from manager.store.decision import Decision
from manager.volumes.assignments import affected_nodes
from tests.support.fake_disks import FakeVolume, digest_of
from tests.support.fake_pairs import FakePair
from tests.support.fake_points import FakePoints
from tests.support.world import World
from worker.volumes.deletion import kept_suffix

STEP_SECONDS = 1.0
IDLE_SECONDS_MAX = 15.0


@dataclass
class StandbyAgents:
    """A loop over nodes. The source reads the rows at one instant, and they arrive ``send_seconds`` later."""

    world: World
    frozen_seconds: float = 0.01
    send_seconds: float = 2.0
    full: set = field(default_factory=set)
    unreachable: set = field(default_factory=set)
    """Nodes that have a manager, but no stream to another node."""
    broken_links: set = field(default_factory=set)
    """Pairs of nodes, as frozen sets, without a stream between them."""
    source_error: str = ""
    activation_error: str = ""
    stored: dict = field(default_factory=lambda: defaultdict(dict))
    """By node and standby, the rows of each volume."""
    damaged: set = field(default_factory=set)
    """The ids of the standbys that fail their checks, until a sync repairs them."""
    freezes: list = field(default_factory=list)
    pairs: dict = field(default_factory=lambda: defaultdict(dict))
    """By target and standby."""
    _reports: dict = field(default_factory=lambda: defaultdict(dict))
    _local_sources: dict = field(default_factory=lambda: defaultdict(dict))
    _spools: dict = field(default_factory=lambda: defaultdict(dict))
    _unreported: set = field(default_factory=set)
    _since: dict = field(default_factory=dict)
    name = "simulated standbys"
    kinds = (Node, Recovery, Standby, ReadCheck)
    settle_seconds = 0.0

    def __post_init__(self):
        self.points = FakePoints(self)

    def restart(self, node_id, *, has_rebooted=False):
        """The agent loses what it has in memory."""
        self._reports.pop(node_id, None)
        self._local_sources.pop(node_id, None)
        self._spools.pop(node_id, None)
        for pair in self.pairs[node_id].values():
            pair.restart(has_rebooted=has_rebooted)

    def keys(self, state):
        return list(state.nodes)

    def touched(self, state, changed):
        if isinstance(changed.new, Node):
            own = state.standbys_by_source.of(changed.new.id)
            return (changed.new.id, *(standby.target_id for standby in own if standby.pair))
        return sorted(affected_nodes(state, changed))

    def reconcile(self, state, key, now, new_id):
        if not self.is_ready(key):
            return Decision()
        assigned = {one.id: one for one in standby_assignments(state, key)}
        reports, due = self._reports[key], self._step_pairs(key, assigned.values(), now)
        for standby_id in sorted(self.stored[key].keys() - assigned.keys()):
            self._keep(key, standby_id, now)
        local = self._local_sources[key]
        for one in assigned.values():
            report = reports.get(one.id, StandbyProgress())
            if not one.volumes:
                if any(map(self.stored[key].get(one.id, {}).get, one.empty_volumes)):
                    self._keep(key, one.id, now)
                self.stored[key].pop(one.id, None)
                report = StandbyProgress(ended_id=one.id)
            elif one.activation and one.activation.id != report.ended_id:
                report = self._activate(one, now) or report
            else:
                report = self._follow(one, key, report, now) or report
            reports[one.id] = self._with_disk(one, report) if key == one.target_id else report
        changes = self._inventory_changes(state, key, now, new_id)
        changes += (update.change(state) for update in standby_updates(state, key, reports, local))
        if changes and self.pairs[key]:  # one entry cannot change a standby twice
            due = now
        changes = changes or self._pair_changes(state, key, now)
        if any(
            standby.sync_id or standby.activation or standby.rewind for standby in assigned.values()
        ):
            due = min(due, now + STEP_SECONDS)
        return Decision(changes=tuple(changes), look_again_at=None if due == math.inf else due)

    def _step_pairs(self, node_id, standbys, now):
        """Returns when the next step is due."""
        known, self.pairs[node_id] = self.pairs[node_id], {}
        for standby in standbys:
            if standby.pair and standby.target_id == node_id:
                pair = known.get(standby.id) or FakePair(self, standby, now)
                pair.assigned, self.pairs[node_id][standby.id] = standby, pair
        return min((pair.step(now) for pair in self.pairs[node_id].values()), default=math.inf)

    def _pair_changes(self, state, node_id, now):
        updates, at = [], self.world.store.now()
        for key, pair in self.pairs[node_id].items():
            freezes = {key: PairReport(freezes=pair.source.freezes)}
            of_source = take_pair_reports(state, pair.assigned.source_id, freezes, at)
            updates += take_pair_reports(state, node_id, {key: pair.report(now)}, at) or of_source
        return [update.change(state) for update in updates]

    def pair_of(self, assigned):
        return self.pairs[assigned.target_id].get(assigned.id)

    def has_grantees(self, assigned):
        tasks = self.world.state.tasks_of_node(assigned.source_id)
        return any(may_run(task) and assigned.id in granting_standbys(task) for task in tasks)

    def has_failed(self, assigned):
        disk = self.world.disks.of(assigned.source_id)
        return any(disk[name].failure for name in assigned.volumes if name in disk)

    def _inventory_changes(self, state, node_id, now, new_id):
        """Repeated until they are stored: the dispatcher also retries an inventory whose entry was refused."""
        if node_id not in self._unreported:
            return []
        changes = self.world.disks.reconcile(state, node_id, now, new_id).changes
        if not changes:
            self._unreported.remove(node_id)
        return list(changes)

    def _install(self, node_id, name, volume, keeps_as=""):
        self.world.disks.install(node_id, name, volume, keeps_as)
        self._unreported.add(node_id)

    def is_ready(self, node_id):
        node = self.world.state.nodes.get(node_id)
        is_ready = node is not None and node.status.state is NodeState.READY
        return is_ready and node_id not in self.world.disks.silent

    def is_connected(self, assigned):
        ends = {assigned.source_id, assigned.target_id}
        return ends.isdisjoint(self.unreachable) and ends not in self.broken_links

    def _keep(self, node_id, standby_id, now):
        """Turns what no activation has installed into volumes."""
        disks = self.world.disks
        for name, rows in self.stored[node_id].pop(standby_id).items():
            present = disks.of(node_id).get(name)
            if present is None or present.restore_id != standby_id:
                volume = FakeVolume(created_at=now, rows=rows, restore_id=standby_id)
                volume.is_damaged = standby_id in self.damaged
                kind = "damaged-standby" if volume.is_damaged else "standby"
                self._install(node_id, name + kept_suffix(kind, now), volume)

    def _with_disk(self, assigned, report):
        is_stored = assigned.id in self.stored[assigned.target_id]
        is_damaged = is_stored and assigned.id in self.damaged
        has_data = is_stored and not is_damaged
        points = self.points.listed(assigned) if has_data else ()
        return replace(report, has_data=has_data, is_damaged=is_damaged, points=points)

    def _follow(self, assigned, node_id, report, now):
        """Continues a rewind or a requested sync."""
        if assigned.rewind and not assigned.activation:
            return self._rewind(assigned, node_id, now)
        if assigned.sync_id in ("", report.ended_id):
            return None
        self._read_local(assigned, self._local_sources[node_id], now)
        return (self._receive if node_id == assigned.target_id else self._read)(assigned, now)

    def store_sync(self, assigned, sync_id, rows, seconds):
        self.stored[assigned.target_id][assigned.id] = rows
        self.points.note_sync(assigned, sync_id, rows, seconds)

    def _rewind(self, assigned, node_id, now):
        is_local = assigned.source_id == assigned.target_id
        if is_local and (report := self.points.follow(assigned, now, is_target=False)):
            self._local_sources[node_id][assigned.id] = report
        return self.points.follow(assigned, now, is_target=node_id == assigned.target_id)

    def _read_local(self, assigned, reports, now):
        known = reports.get(assigned.id, StandbyProgress())
        if assigned.source_id == assigned.target_id and known.ended_id != assigned.sync_id:
            reports[assigned.id] = self._read(assigned, now) or known

    def _read(self, assigned, now):
        key = assigned.sync_id
        if now < self._since.setdefault(key, now) + STEP_SECONDS:
            return None
        if not self.is_connected(assigned):
            return None  # it works only for a target that has connected
        rows, progress = self.read(assigned, now)
        if rows is not None:
            self._spools[assigned.source_id][key] = now, rows
        return replace(progress, ended_id=key)

    def read(self, assigned, now):
        """The rows on the source, or None, and its report."""
        disk = self.world.disks.of(assigned.source_id)
        if any(
            name not in disk or disk[name].created_at != at for name, at in assigned.volumes.items()
        ):
            return None, StandbyProgress(error="the volume was replaced")
        if any(disk[name].is_missing for name in assigned.volumes):
            return None, StandbyProgress(error="the volume is missing")
        self.freezes.append(now)
        if pair := self.pair_of(assigned):
            pair.source.begin_sync(assigned.volumes)
            pair.source.end_sync(self.frozen_seconds)
        rows = {name: list(disk[name].rows) for name in assigned.volumes}
        progress = StandbyProgress(frozen_seconds=self.frozen_seconds, error=self.source_error)
        return None if self.source_error else rows, progress

    def _receive(self, assigned, now):
        key = assigned.sync_id
        if assigned.target_id in self.full:
            return StandbyProgress(ended_id=key, error="no space left", is_full=True)
        spool = self._spools[assigned.source_id].get(key)
        if spool is None or not self.is_connected(assigned):
            is_over = now >= self._since.setdefault(key, now) + IDLE_SECONDS_MAX
            return StandbyProgress(ended_id=key, error="no answer") if is_over else None
        if now < spool[0] + self.send_seconds:
            return None
        self.store_sync(assigned, key, spool[1], now - spool[0] + STEP_SECONDS)
        self.damaged.discard(assigned.id)
        if pair := self.pair_of(assigned):
            pair.note_requested_sync(spool[0] - STEP_SECONDS)
        # A step later, so that a fault can leave data that is newer than the managers know.
        is_reported = now >= spool[0] + self.send_seconds + STEP_SECONDS
        return StandbyProgress(ended_id=key) if is_reported else None

    def _activate(self, assigned, now):
        """Installs one volume per step."""
        disks, activation = self.world.disks, assigned.activation
        if assigned.pair and not self.pair_of(assigned).is_fenced:
            return None
        if self.activation_error:
            return StandbyProgress(ended_id=activation.id, error=self.activation_error)
        self.points.apply(assigned, is_target=True)
        began = self._since.setdefault(activation.id, now)
        for number, (name, keeps_as) in enumerate(activation.keeps_as.items()):
            if now < began + number * STEP_SECONDS:
                return None
            present = disks.of(assigned.target_id).get(name)
            if present is None or present.restore_id != assigned.id:
                rows = list(self.stored[assigned.target_id][assigned.id][name])
                volume = FakeVolume(created_at=now, rows=rows, restore_id=assigned.id)
                if supports(self.world.store.state.nodes[assigned.target_id], PAIRS):
                    volume.activated_digest = digest_of(rows)
                self._install(assigned.target_id, name, volume, keeps_as)
        return StandbyProgress(ended_id=activation.id)


@asynccontextmanager
async def with_standbys(made):
    agents = StandbyAgents(made)
    async with asyncio.TaskGroup() as group:
        task = group.create_task(
            run_together([agents], made.store, made.clock, id_source(made.rng))
        )
        try:
            yield agents
        finally:
            task.cancel()
