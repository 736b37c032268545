"""Simulated agents that copy and activate standbys, through the manager's real messages."""

import asyncio
from collections import defaultdict
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace

from common.ids import id_source
from common.model.node import Node, NodeState
from common.model.read_check import ReadCheck
from common.model.recovery import Recovery
from common.model.standby import Standby, StandbyProgress
from manager.cluster.control_loop import run_together
from manager.data.standbys.assignments import standby_assignments
from manager.dispatcher.progress_reports import standby_updates
from manager.store.decision import Decision
from manager.volumes.assignments import affected_nodes
from tests.support.fake_disks import FakeVolume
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
    _reports: dict = field(default_factory=lambda: defaultdict(dict))
    _spools: dict = field(default_factory=lambda: defaultdict(dict))
    _unreported: set = field(default_factory=set)
    _since: dict = field(default_factory=dict)
    name = "simulated standbys"
    kinds = (Node, Recovery, Standby, ReadCheck)
    settle_seconds = 0.0

    def restart(self, node_id):
        """The agent loses what it has in memory."""
        self._reports.pop(node_id, None)
        self._spools.pop(node_id, None)

    def keys(self, state):
        return list(state.nodes)

    def touched(self, state, changed):
        if isinstance(changed.new, Node):
            return (changed.new.id,)
        return sorted(affected_nodes(state, changed))

    def reconcile(self, state, key, now, new_id):
        if not self._is_ready(key):
            return Decision()
        assigned = {one.id: one for one in standby_assignments(state, key)}
        reports = self._reports[key]
        for standby_id in sorted(self.stored[key].keys() - assigned.keys()):
            self._keep(key, standby_id, now)
        for one in assigned.values():
            report = reports.get(one.id, StandbyProgress())
            if not one.volumes:
                if any(map(self.stored[key].get(one.id, {}).get, one.empty_volumes)):
                    self._keep(key, one.id, now)
                self.stored[key].pop(one.id, None)
                report = StandbyProgress(ended_id=one.id)
            elif one.activation and one.activation.id != report.ended_id:
                report = self._activate(one, now) or report
            elif one.sync_id not in ("", report.ended_id):
                step = self._read if key == one.source_id else self._receive
                report = step(one, now) or report
            is_stored = one.id in self.stored[key]
            is_damaged = is_stored and one.id in self.damaged
            has_data = is_stored and not is_damaged
            reports[one.id] = replace(report, has_data=has_data, is_damaged=is_damaged)
        changes = self._inventory_changes(state, key, now, new_id)
        changes += (update.change(state) for update in standby_updates(state, key, reports))
        is_busy = any(one.sync_id or one.activation for one in assigned.values())
        return Decision(
            changes=tuple(changes), look_again_at=now + STEP_SECONDS if is_busy else None
        )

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

    def _is_ready(self, node_id):
        node = self.world.state.nodes.get(node_id)
        is_ready = node is not None and node.status.state is NodeState.READY
        return is_ready and node_id not in self.world.disks.silent

    def _is_connected(self, assigned):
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

    def _read(self, assigned, now):
        disk, key = self.world.disks.of(assigned.source_id), assigned.sync_id
        if now < self._since.setdefault(key, now) + STEP_SECONDS:
            return None
        if not self._is_connected(assigned):
            return None  # it works only for a target that has connected
        if any(
            name not in disk or disk[name].created_at != at for name, at in assigned.volumes.items()
        ):
            return StandbyProgress(ended_id=key, error="the volume was replaced")
        if any(disk[name].is_missing for name in assigned.volumes):
            return StandbyProgress(ended_id=key, error="the volume is missing")
        self.freezes.append(now)
        if not self.source_error:
            rows = {name: list(disk[name].rows) for name in assigned.volumes}
            self._spools[assigned.source_id][key] = now, rows
        return StandbyProgress(
            ended_id=key, frozen_seconds=self.frozen_seconds, error=self.source_error
        )

    def _receive(self, assigned, now):
        key = assigned.sync_id
        if assigned.target_id in self.full:
            return StandbyProgress(ended_id=key, error="no space left", is_full=True)
        spool = self._spools[assigned.source_id].get(key)
        if spool is None or not self._is_connected(assigned):
            is_over = now >= self._since.setdefault(key, now) + IDLE_SECONDS_MAX
            return StandbyProgress(ended_id=key, error="no answer") if is_over else None
        if now < spool[0] + self.send_seconds:
            return None
        self.stored[assigned.target_id][assigned.id] = spool[1]
        self.damaged.discard(assigned.id)
        # A step later, so that a fault can leave data that is newer than the managers know.
        is_reported = now >= spool[0] + self.send_seconds + STEP_SECONDS
        return StandbyProgress(ended_id=key) if is_reported else None

    def _activate(self, assigned, now):
        """Installs one volume per step."""
        disks, activation = self.world.disks, assigned.activation
        if self.activation_error:
            return StandbyProgress(ended_id=activation.id, error=self.activation_error)
        began = self._since.setdefault(activation.id, now)
        for number, (name, keeps_as) in enumerate(activation.keeps_as.items()):
            if now < began + number * STEP_SECONDS:
                return None
            present = disks.of(assigned.target_id).get(name)
            if present is None or present.restore_id != assigned.id:
                rows = list(self.stored[assigned.target_id][assigned.id][name])
                volume = FakeVolume(created_at=now, rows=rows, restore_id=assigned.id)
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
