"""Nodes with real volumes and transfers in one process; the test plays the manager."""

import asyncio
import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Never

from common.aio.isolated_task import run_whole
from common.errors import UnavailableError
from common.events import EventLog
from common.model.container_spec import Mount, MountType
from common.model.restore import AssignedRestore, RestoreProgress
from common.model.standby import StandbyProgress
from common.model.volume import MoveProgress, VolumeFacts
from common.protocol.byte_stream import BOUNDS, ByteStream
from common.protocol.messages import Message
from common.protocol.volume_messages import (
    AssignedArchive,
    AssignedMove,
    AssignedStandby,
    AssignedVolume,
    MoveReports,
    VolumeAssignments,
    VolumeInventory,
)
from common.system.clock import Clock, SystemClock
from tests.support.stream_pairs import stream_pair
from worker.agent.volume_sync import VolumeSync
from worker.volumes.local import LocalVolumes

WAIT_SECONDS_MAX = 15.0


class FastClock(SystemClock):
    """Real time, ``rate`` times as fast."""

    def __init__(self, rate: float) -> None:
        self._rate = rate

    def monotonic(self) -> float:  # type: ignore[explicit-override]
        return super().monotonic() * self._rate

    async def sleep(self, seconds: float) -> None:  # type: ignore[explicit-override]
        await super().sleep(seconds / self._rate)


async def eventually(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(WAIT_SECONDS_MAX):
        while not condition():
            await asyncio.sleep(0.005)


class FakeFreezer:
    """Counts the freezes, and calls the test at their start and end."""

    SECONDS = 0.25

    def __init__(self) -> None:
        self.count = 0
        self.before = self.after = lambda: None
        self.gate = asyncio.Event()
        self.gate.set()

    async def wait(self, _names, _limits) -> bool:
        return False

    @asynccontextmanager
    async def freeze(self, _names, _limits, on_thawed) -> AsyncIterator[None]:
        self.before()
        self.count += 1
        try:
            await self.gate.wait()
            yield
        finally:
            on_thawed(self.SECONDS)
        self.after()


class VolumeNode:
    """A daemon's volumes and its agent's part in them; also its links, its images and the channel of its session."""

    def __init__(self, node_id: str, directory: Path, world: "VolumeWorld") -> None:
        self.id, self.directory, self._world = node_id, directory, world
        self.sent: list[Message] = []
        self.pulled: list[str] = []
        self.pull_errors: dict[str, Exception] = {}
        self.pull_gate = asyncio.Event()
        self.pull_gate.set()
        self.streams: list[ByteStream] = []
        self.freezer, self.writers = FakeFreezer(), None
        self._standbys: tuple[AssignedStandby, ...] = ()
        self.is_up = False
        self._tasks: set[asyncio.Task[None]] = set()
        self._session: asyncio.Task[None] | None = None

    async def start(self) -> None:
        clock = self._world.clock
        self.volumes = LocalVolumes(
            str(self.directory / "volumes"), clock, EventLog(clock), lambda: os.urandom(32).hex()
        )
        await self.volumes.open(self.directory / "agent" / "volumes")
        self.volumes.remove_container = self.volumes.release
        self.sync = VolumeSync(
            self.volumes, self, clock, _no_backups, lambda: self.freezer
        ).for_agent(self.id, self)
        self.sync.standbys.writers = lambda: self.writers
        self._tasks = {self._world.group.create_task(self.sync.run())}
        self.is_up = True
        self.new_session()

    async def stop(self) -> None:
        self.is_up = False
        for task in self._tasks:
            task.cancel()
        await asyncio.wait(self._tasks)

    async def restart(self) -> None:
        await self.stop()
        await self.start()

    def new_session(self) -> None:
        if self._session is not None:
            self._session.cancel()
        self.sync.end_session()
        self.sent = []
        self._session = self._world.group.create_task(self.sync.report(self))  # type: ignore[arg-type]
        self._tasks.add(self._session)

    def assign(
        self,
        *items: AssignedVolume | AssignedMove | AssignedStandby | AssignedRestore | AssignedArchive,
    ) -> None:
        archives = tuple(item for item in items if isinstance(item, AssignedArchive))
        restores = tuple(item for item in items if isinstance(item, AssignedRestore))
        volumes = tuple(item for item in items if isinstance(item, AssignedVolume))
        moves = tuple(item for item in items if isinstance(item, AssignedMove))
        self._standbys = standbys = tuple(
            item for item in items if isinstance(item, AssignedStandby)
        )
        self.sync.handle(
            VolumeAssignments(
                volumes=volumes,
                moves=moves,
                standbys=standbys,
                restores=restores,
                archives=archives,
            )
        )

    async def create_container(self, container_id: str, name: str, *, is_task: bool) -> None:
        mount = Mount(type=MountType.VOLUME, source=name, target="/data")
        await self.volumes.acquire(mount, container_id, layers=(), is_task=is_task)

    async def run_container(self, container_id: str, name: str, *, is_task: bool) -> None:
        await self.create_container(container_id, name, is_task=is_task)
        await self.volumes.begin(name, container_id, destination="/data", read_only=False)

    def write(self, name: str, text: str) -> None:
        Path(self.volumes.path(name), "file").write_text(text)

    def read(self, name: str) -> str:
        return Path(self.volumes.path(name), "file").read_text()

    def on_disk(self) -> list[str]:
        return sorted(path.name for path in (self.directory / "volumes").iterdir())

    def inventory(self) -> dict[str, VolumeFacts]:
        sent = [one for one in self.sent if isinstance(one, VolumeInventory)]
        return {facts.name: facts for facts in sent[-1].volumes} if sent else {}

    def progress(self, move_id: str) -> MoveProgress:
        sent = [one for one in self.sent if isinstance(one, MoveReports)]
        return sent[-1].moves.get(move_id, MoveProgress()) if sent else MoveProgress()

    def restore(self, attempt_id: str) -> RestoreProgress:
        sent = [one for one in self.sent if isinstance(one, MoveReports)]
        return (sent[-1].restores if sent else {}).get(attempt_id, RestoreProgress())

    def standby(self, standby_id: str) -> StandbyProgress | None:
        sent = [one for one in self.sent if isinstance(one, MoveReports)]
        return sent[-1].standbys.get(standby_id) if sent else None

    def has(self, image: str) -> bool:
        return image in self.pulled

    async def send(self, message: Message) -> None:
        self.sent.append(message)

    async def ensure(self, image: str, *, task_id: str = "", **_: object) -> str:
        await self.pull_gate.wait()
        if task_id in self.pull_errors:
            raise self.pull_errors[task_id]
        self.pulled.append(image)
        return ""

    async def direct(self, node_id: str, address: str) -> ByteStream:
        if address != node_id:
            raise ConnectionRefusedError
        return await self._connect(node_id, lambda sync, end: sync.serve_node(end, self.id))

    async def relayed(self, move_id: str) -> ByteStream:
        work = (*self.volumes.assigned.moves.values(), *self._standbys)
        source_id = next(one.source_id for one in work if one.id == move_id)
        return await self._connect(source_id, lambda sync, end: sync.serve_relayed(end, move_id))

    async def _connect(self, node_id, serve) -> ByteStream:
        other = self._world.nodes[node_id]
        if not other.is_up:
            raise UnavailableError(f"node {node_id} is not available")
        ours, theirs = await run_whole(self._world.stream_pair())
        other._tasks.add(self._world.group.create_task(serve(other.sync, theirs)))
        self.streams.append(ours)
        return ours


class VolumeWorld:
    def __init__(self, directory: Path, group: asyncio.TaskGroup, clock: Clock) -> None:
        self.group, self.clock = group, clock
        self.nodes = {name: VolumeNode(name, directory / name, self) for name in "abc"}
        self.streams: list[ByteStream] = []

    async def stream_pair(self) -> list[ByteStream]:
        ends = [ByteStream(end) for end in await stream_pair(BOUNDS)]
        self.streams += ends
        return ends


@asynccontextmanager
async def volume_nodes(directory: Path, rate: float = 1.0) -> AsyncIterator[tuple[VolumeNode, ...]]:
    """The nodes a, b and c."""
    async with asyncio.TaskGroup() as group:
        world = VolumeWorld(directory, group, FastClock(rate))
        for node in world.nodes.values():
            await node.start()
        try:
            yield tuple(world.nodes.values())
        finally:
            for node in world.nodes.values():
                await node.stop()
            for stream in world.streams:
                stream.close()
            await asyncio.sleep(0.01)


def _no_backups(part: object) -> Never:
    raise AssertionError(f"unexpected backup part {part}")
