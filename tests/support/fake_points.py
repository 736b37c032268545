"""The restore points and rewinds of ``fake_standbys``. The worker's real catalog decides which points exist."""

from collections import defaultdict
from dataclasses import dataclass, field

from common.model.rewind import RestorePoint
from common.model.standby import StandbyProgress
from tests.support.fake_disks import digest_of
from worker.volumes.points.catalog import Catalog, Entry, advanced, retained

STEP_SECONDS = 1.0


@dataclass
class Chain:
    entries: tuple = ()
    rows: dict = field(default_factory=dict)
    """By digest."""
    seen_at: float = 0.0


class FakePoints:
    """All of this is on disks, so it survives restarts."""

    def __init__(self, agents):
        self._agents = agents
        self.chains = defaultdict(Chain)
        """By target and standby."""
        self.errors = {}
        """By node: the steps of a rewind fail there."""
        self.differing = set()
        """The standbys whose sources find other data than the point's after a rewind."""
        self._journals, self._applied, self._since = {}, set(), {}

    def note_sync(self, assigned, sync_id, rows, seconds):
        """The standby has a new generation, whose sync has taken that long."""
        if assigned.point_terms is None:
            return
        chain, now = self.chains[assigned.target_id, assigned.id], self._agents.world.store.now()
        digests = {name: digest_of(rows[name]) for name in rows}
        chain.rows |= {digests[name]: tuple(rows[name]) for name in rows}
        point = RestorePoint(id=sync_id, began_at=now - seconds, read_at=now)
        entry, pinned = Entry(point=point, digests=digests), assigned.point_terms.pinned
        chain.entries = advanced(chain.entries, entry, chain.seen_at, pinned)
        chain.seen_at = point.began_at

    def listed(self, assigned):
        key = assigned.target_id, assigned.id
        if assigned.point_terms is None:
            self.chains.pop(key, None)
            return ()
        chain = self.chains[key]
        chain.entries = retained(
            chain.entries, assigned.point_terms, self._agents.world.store.now()
        )
        return Catalog(entries=chain.entries).points(assigned.volumes)

    def follow(self, assigned, now, *, is_target):
        """One node's report of the order's step; None while it works."""
        order, node_id = assigned.rewind, assigned.target_id if is_target else assigned.source_id
        if now < self._since.setdefault((order.step_id, is_target), now) + STEP_SECONDS:
            return None
        error = self.errors.get(node_id, "")
        if order.is_committed and not error:
            self.apply(assigned, is_target=is_target)
        elif not error and order.id not in self._journals:
            if not is_target:
                return None
            error = self._stage(assigned)
        is_damaged = order.is_committed and assigned.id in self.differing
        return StandbyProgress(ended_id=order.step_id, error=error, is_damaged=is_damaged)

    def _stage(self, assigned):
        agents, order = self._agents, assigned.rewind
        chain = self.chains[assigned.target_id, assigned.id]
        digests = {entry.point.id: entry.digests for entry in chain.entries}
        if not (agents.is_connected(assigned) and agents.is_ready(assigned.source_id)):
            return "no answer"
        if not {order.point_id, order.present_id} <= digests.keys():
            return "the restore point is gone"
        disk = agents.world.disks.of(assigned.source_id)
        present = {name: digest_of(disk[name].rows) for name in assigned.volumes}
        if present != digests[order.present_id]:
            return "the volumes have changed"
        wanted = present | digests[order.point_id]
        self._journals[order.id] = {name: chain.rows[digest] for name, digest in wanted.items()}
        return ""

    def apply(self, assigned, *, is_target):
        """Replays the journal of a committed order once."""
        order = assigned.rewind
        if not (order and order.is_committed) or (order.id, is_target) in self._applied:
            return
        self._applied.add((order.id, is_target))
        rows = {name: list(found) for name, found in self._journals[order.id].items()}
        if is_target:
            self._agents.store_sync(assigned, order.id, rows, 0.0)
            return
        for name, volume in self._agents.world.disks.of(assigned.source_id).items():
            if volume.created_at == assigned.volumes.get(name):
                volume.rows = rows[name]
