"""Backups of a simulated swarm, and simulated agents that restore them through the manager's real messages."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace

from common.features import SUPPORTED
from common.ids import id_source
from common.model.backup import Backup, BackupOutcome, BackupPhase, VolumeBackup
from common.model.container_spec import ContainerSpec
from common.model.node import Node, NodeState, Role
from common.model.placement import Placement
from common.model.restore import (
    AssignedRestore,
    Restore,
    RestoreProgress,
    RestoreSource,
    RestoreStage,
    VolumeRestore,
)
from common.model.service import Mode, Replicated, ServiceSpec
from common.model.task import Task, TaskSpec, TaskState
from common.restic.manifest import Manifest
from common.services.service_volumes import volumes_on_node
from manager.cluster.control_loop import run_together
from manager.data.restores import requests
from manager.data.restores.assignments import restore_assignments
from manager.data.restores.queries import swarm_restore
from manager.data.restores.swarm_state import SwarmSource, restored_objects
from manager.dispatcher.progress_reports import restore_updates
from manager.store.changes import Create, Delete, Update
from manager.store.decision import Decision, NewId
from manager.store.snapshot import Copies, pack_snapshot, unpack_snapshot
from manager.store.state import State
from manager.store.watch import Changed
from tests.stories.volume_commands import mount_of
from tests.support.builders import node
from tests.support.fake_disks import FakeVolume
from tests.support.world import Behaviour, World, world

NO_DECISIONS = requests.Decisions()


@dataclass
class Saved:
    """A backup: the state, the manifest, and the rows of each snapshot."""

    state: State
    manifest: Manifest
    rows: dict[str, list[str]]

    @property
    def record(self) -> Backup:
        return Backup(
            id=self.manifest.id,
            repository="/repository",
            started_at=self.manifest.started_at,
            phase=BackupPhase.ENDED,
            outcome=BackupOutcome.COMPLETE,
            volumes=self.manifest.volumes,
        )


@dataclass
class RestoringAgents:
    """A loop over nodes. A volume is fetched in ``fetch_seconds``."""

    world: World
    rows: dict[str, list[str]] = field(default_factory=dict)
    fetch_seconds: float = 5.0
    errors: dict[str, str] = field(default_factory=dict)
    """By the name of a volume or the id of a node: fetching fails."""
    install_errors: dict[str, str] = field(default_factory=dict)
    installs: list[tuple[str, str]] = field(default_factory=list)
    standbys: Mapping[str, dict] = field(default_factory=lambda: defaultdict(dict))
    """The rows of the simulated standbys, by node, standby and volume."""
    _since: dict[str, float] = field(default_factory=dict)
    name = "simulated restores"
    kinds = (Node, Task, Restore, VolumeRestore)
    settle_seconds = 0.0

    def restart(self) -> None:
        """The agents lose their staging directories."""
        self._since.clear()

    def keys(self, state: State) -> Iterable[str]:
        return list(state.nodes)

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        return list(state.nodes)

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:
        own = state.nodes.get(key)
        if own is None or own.status.state is not NodeState.READY:
            return Decision()
        reports = {one.id: self._step(key, one, now) for one in restore_assignments(state, key)}
        changes = tuple(update.change(state) for update in restore_updates(state, key, reports))
        return Decision(changes=changes, look_again_at=now + 1 if reports else None)

    def _step(self, node_id: str, assigned: AssignedRestore, now: float) -> RestoreProgress:
        name, disk = assigned.name, self.world.disks.of(node_id)
        source = assigned.source
        assert source.local or source.key == f"key of {source.series}"
        if (assigned.volume_restore_id, node_id) in self.installs:
            return RestoreProgress(stage=RestoreStage.INSTALLED)
        assert assigned.replaces or assigned.keeps_as or not (name in disk and disk[name].rows)
        gone = "" if self._source_rows(node_id, source) is not None else "no such snapshot"
        if error := self.errors.get(name) or self.errors.get(node_id) or gone:
            return RestoreProgress(error=error)
        seconds = now - self._since.setdefault(assigned.id, now)
        if seconds < self.fetch_seconds:
            return RestoreProgress(bytes_done=int(seconds))
        own = self.world.state.nodes[node_id]
        running = (t for t in self.world.state.tasks_of_node(node_id) if is_running(t))
        if not assigned.may_install or any(name in names_of(task, own) for task in running):
            return RestoreProgress(stage=RestoreStage.STAGED)
        if error := self.install_errors.get(name):
            return RestoreProgress(error=error)
        rows = list(self._source_rows(node_id, source))
        volume = FakeVolume(created_at=now, rows=rows, restore_id=assigned.volume_restore_id)
        if source.clone:
            volume = replace(volume, stack=source.clone.stack, clone_id=source.clone.id)
        self.world.disks.install(node_id, name, volume, assigned.keeps_as)
        self.installs.append((assigned.volume_restore_id, node_id))
        return RestoreProgress(stage=RestoreStage.INSTALLED)

    def _source_rows(self, node_id: str, source: RestoreSource) -> list[str] | None:
        if source.local is None:
            return self.rows.get(source.snapshot_id)
        if source.local.standby_id:
            return self.standbys[node_id].get(source.local.standby_id, {}).get(source.volume)
        volume = self.world.disks.of(node_id).get(source.volume)
        return volume and volume.rows


def is_running(task: Task) -> bool:
    return task.status.state is TaskState.RUNNING


def names_of(task: Task, own: Node | None = None) -> list[str]:
    return [volume.name for volume in volumes_on_node(task, own)]


class Swarm:
    """A simulated swarm that can be backed up and restored."""

    def __init__(self, made: World) -> None:
        self.world, self.state, self.clock = made, made.state, made.clock
        self.agents = RestoringAgents(made)
        self.new_id = id_source(made.rng)

    async def join(self, name: str, role: Role = Role.WORKER, **labels: str) -> str:
        new = node(name, features=SUPPORTED, has_restic=True, labels=labels)
        new = replace(new, id=f"{name}-{self.new_id()[:4]}", spec=replace(new.spec, role=role))
        await self.world.store.propose([Create(object=new)])
        return new.id

    async def create(
        self,
        name: str,
        *volumes: str,
        mode: Mode | int = 1,
        on: str = "",
        image: str = "ok:1",
        labels: Mapping[str, str] | None = None,
        **fields: object,
    ) -> None:
        """``on`` is a constraint; volumes are written as in stories."""
        container = ContainerSpec(image=image, mounts=tuple(map(mount_of, volumes)))
        placement = Placement(constraints=(on,) if on else ())
        spec = ServiceSpec(
            name=name,
            labels=labels or {},
            mode=Replicated(replicas=mode) if isinstance(mode, int) else mode,
            task_template=TaskSpec(container_spec=container, placement=placement, **fields),
        )
        await self.world.create(name, spec)
        await self.clock.advance(10)

    async def write(self, row: str) -> None:
        """Each running task appends a row, with its slot or its node, to its volumes."""
        for task in filter(is_running, list(self.state.tasks.values())):
            mounted = volumes_on_node(task, self.state.nodes[task.node_id])
            written = {volume.name for volume in mounted if volume.writes}
            for name, volume in self.world.disks.mount(task, self.clock.now()):
                if name in written:
                    volume.rows.append(f"{row} {name} {task.slot or self.host(task.node_id)}")
            await self.world.poke_disks(task.node_id)
        await self.clock.advance(1)

    def host(self, node_id: str) -> str:
        return self.state.nodes[node_id].description.hostname

    def running(self, service: str) -> dict[str, list[str]]:
        """The rows that each running task sees, by ``SLOT@HOST``."""
        return {
            f"{task.slot}@{self.host(task.node_id)}": [
                row for _, one in self.world.disks.mount(task, 0.0) for row in one.rows
            ]
            for task in filter(is_running, self.state.tasks_of_service(service))
        }

    def reasons(self, service: str) -> set[str]:
        """Why its tasks are pending."""
        tasks = self.state.tasks_of_service(service)
        return {one.status.err for one in tasks if one.status.state is TaskState.PENDING}

    def back_up(self, *, failed: Iterable[str] = (), omitted: Iterable[str] = ()) -> Saved:
        state, backup_id = self.state, self.new_id()
        volumes = [
            VolumeBackup(
                name=copy.name,
                series=copy.id,
                node_id=copy.node_id,
                node_name=copy.node_name,
                users=copy.users,
                snapshot_id="" if copy.name in failed else f"{backup_id} {copy.id}",
                error="the disk failed" if copy.name in failed else "",
                size_bytes=100,
            )
            for copy in state.copies.values()
            if not copy.stale and copy.name not in omitted
        ]
        rows = {
            one.snapshot_id: list(self.world.disks.of(one.node_id)[one.name].rows)
            for one in volumes
        }
        self.agents.rows |= rows
        manifest = Manifest(
            id=backup_id,
            swarm_id="cluster",
            started_at=self.clock.now(),
            ended_at=self.clock.now(),
            state_snapshot_id="state",
            volumes=tuple(volumes),
            keys={one.series: f"key of {one.series}" for one in volumes},
        )
        return Saved(unpack_snapshot(self.world.store.snapshot()).state, manifest, rows)

    async def restore(self, saved: Saved, *volumes: str, **fields: object) -> requests.Started:
        self.agents.rows |= saved.rows
        wanted = requests.Wanted(volumes=volumes, **fields)
        started = requests.start(
            self.state, saved.record, wanted, {"A": "b"}, "key of {}".format, self.new_id
        )
        await self.world.store.propose(started.changes)
        return started

    async def decide(self, **fields: object) -> None:
        restore = swarm_restore(self.state)
        before = list(self.state.restore.volumes_of(restore.id))
        after, volumes = requests.decided(restore, before, requests.Decisions(**fields))
        await self.world.store.propose([Update(object=one) for one in (after, *volumes)])


@asynccontextmanager
async def swarm(*, seed: int = 0, behaviour: Behaviour | None = None) -> AsyncIterator[Swarm]:
    """A swarm without nodes."""
    async with world(seed=seed, behaviour=behaviour) as made, asyncio.TaskGroup() as group:
        await made.upgrade()
        found = Swarm(made)
        agents = group.create_task(
            run_together([found.agents], made.store, made.clock, found.new_id)
        )
        try:
            yield found
        finally:
            agents.cancel()


@asynccontextmanager
async def restored(
    saved: Saved,
    decisions: requests.Decisions = NO_DECISIONS,
    *,
    seed: int = 1,
    behaviour: Behaviour | None = None,
) -> AsyncIterator[Swarm]:
    """A new swarm without nodes, a day after the backup."""
    async with swarm(seed=seed, behaviour=behaviour) as new:
        await new.world.abdicate()
        await new.clock.advance(saved.manifest.started_at - new.clock.now() + 86400)
        source = SwarmSource(
            manifest=saved.manifest, record=saved.record, cluster=saved.state.cluster()
        )
        objects = restored_objects(saved.state, source, decisions, new.clock.now(), new.new_id)
        copies = Copies(index=1, epoch=0, objects=objects, requests=(), answers=())
        tables = unpack_snapshot(pack_snapshot(copies)).state.objects()
        for table, rows in new.state.objects().items():
            await new.world.store.propose([Delete(table=table, id=item.id) for item in rows])
        for table in sorted(tables, key=lambda name: name != "network"):
            await new.world.store.propose([Create(object=item) for item in tables[table]])
        new.agents.rows |= saved.rows
        await new.world.lead()
        yield new
