"""A simulated host with the real agent, volumes and pairs. Its containers append rows to a file in their volume."""

import asyncio
import math
import random
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace

from cli.swarmd import daemon
from cli.swarmd.node.manager_connection import ObservedChannel
from cli.swarmd.node.peer_links import DIRECT_SECONDS_MAX
from common.aio.doorbell import Doorbell
from common.encoding.codec import encode
from common.errors import ConflictError, UnavailableError
from common.events import EventLog
from common.ids import id_source
from common.model.node import NodeDescription
from common.protocol import byte_stream, tls_channel
from tests.simulation.leases import DRIFT_MAX
from tests.support.fake_containers import KILLED, FakeContainers
from tests.support.fake_images import FakeImages
from tests.support.fake_ports import FakePorts
from worker.agent.agent import Agent, AgentDependencies
from worker.agent.host_checker import HostChecker
from worker.agent.volume_sync import VolumeSync
from worker.containers.record import ContainerState
from worker.parts.agent import AgentParts
from worker.volumes.local import LocalVolumes
from worker.volumes.standbys.helper.results import Committed

IMAGE, ROWS = "hello:1", "rows"
STOP_SECONDS, TRANSFER_SECONDS = 1.0, 0.4


def _read_rows(directory):
    path = Path(directory, ROWS)
    return path.read_text() if path.exists() else ""


@asynccontextmanager
async def send_sync(stream, paths, _indexes, _tracked):
    """Replaces the source's helper process. It reads at one instant, and so needs no freeze."""
    contents = {}

    async def catch_up(_clock):
        contents.update({name: _read_rows(path) for name, path in paths.items()})
        await asyncio.sleep(TRANSFER_SECONDS)
        return True

    async def commit():
        await stream.write(contents)
        await stream.read()
        return Committed(0, is_settled=True)

    yield SimpleNamespace(catch_up=catch_up, commit=commit)


def digest_of(trees):
    """Change times are not in virtual time."""
    return repr([*map(_read_rows, trees)]).encode()


def refuse_trace(_directory):
    raise ConflictError("no real disk is traced")


async def receive_sync(stream, directory, _indexes, draft, _on_caught_up, _slices):
    """Replaces the target's helper process."""
    for name, content in (await stream.read()).items():
        directory.tree(name).mkdir(parents=True, exist_ok=True)
        (directory.tree(name) / ROWS).write_text(content)
        stream.on_copied(set(map(int, content.split())))
        draft.trees[name] = replace(draft.trees[name], digest=b"%d" % len(content))
    directory.record.write_bytes(encode(draft))
    await stream.write(b"committed")


@asynccontextmanager
async def read_old_copy(_program, _role, path, scratch):
    """Replaces the helper process that computes its digest."""

    async def next_line():
        return {"digest": (b"%d" % len(_read_rows(path))).hex()}

    yield SimpleNamespace(next_line=next_line)


class HostClock:
    """Both a ``Clock`` and a ``BootClock``."""

    def __init__(self, rng):
        self._time, self._rate = (
            asyncio.get_running_loop().time,
            1 + rng.uniform(-DRIFT_MAX, DRIFT_MAX),
        )
        self._booted_at, self.error = -rng.uniform(0, 1e5), 0.0

    def reboot(self):
        self._booted_at = self._time() - 10

    def now(self):
        return 1.8e9 + self._time() + self.error

    def monotonic(self):
        return (self._time() - self._booted_at) * self._rate

    seconds = monotonic

    def boot_id(self):
        return f"boot at {self._booted_at}"

    async def sleep(self, seconds):
        await asyncio.sleep(seconds / self._rate + 1e-6)  # rounding must not wake it early


class Images(FakeImages):
    def has(self, _image):
        return True


class Databases(FakeContainers):
    """They outlive swarmd, as does the supervisor."""

    def __init__(self, host, oracle):
        super().__init__()
        self._host, self._oracle, self._volumes = host, oracle, None

    def _volume(self, container_id):
        return self.get(container_id).config.spec.mounts[0].source

    async def adopt(self, volumes):
        self._volumes, volumes.remove_container = volumes, self.remove
        for container in self.all():
            volumes.hold(self._volume(container.id), container.id, is_task=True)
        await volumes.sweep([container.id for container in self.all() if container.has_process])

    async def unmount_after_exits(self):
        async for container in self.changed():
            if container.state is ContainerState.EXITED:
                await self._volumes.end(container.id)

    async def create(self, config):
        [mount] = config.spec.mounts
        await self._volumes.acquire(mount, f"c-{config.task_id}", layers=(), is_task=True)
        return await super().create(config)

    async def start(self, container_id, files=(), secret_env=()):
        name = self._volume(container_id)
        await self._volumes.begin(name, container_id, destination="/data", read_only=False)
        rows = set(map(int, _read_rows(self._volumes.path(name)).split()))
        self._oracle.started(name, self._host.name, container_id, rows)
        return await super().start(container_id, files, secret_env)

    async def stop(self, container_id, *, grace_seconds):
        await asyncio.sleep(min(grace_seconds, STOP_SECONDS))
        return await super().stop(container_id, grace_seconds=grace_seconds)

    async def remove(self, container_id):
        if self.get(container_id):
            await super().remove(container_id)
        await self._volumes.end(container_id)
        await self._volumes.release(container_id)

    def work(self):
        """Each writes until the last moment that the supervisor allows."""
        for container in self.all():
            _, kill_at = self.limits.get(container.id, (0.0, math.inf))
            if container.has_process and self._host.clock.seconds() >= kill_at:
                self._oracle.note(f"the supervisor of {self._host.name} kills {container.id}")
                self.exit(container.config.task_id, KILLED)
            elif container.state is ContainerState.RUNNING:
                name = self._volume(container.id)
                row = self._oracle.acknowledge(name, self._host.name, container.id)
                with open(f"{self._volumes.path(name)}/{ROWS}", "ab", 0) as file:  # noqa: PTH123 - faster
                    file.write(b"%d\n" % row)

    def lose_power(self):
        for container in self.all():
            if container.has_process:
                self.exit(container.config.task_id, KILLED)


class Process:
    """Tasks and connections that end together, without any cleanup. An error in a task ends the run."""

    def __init__(self, name):
        self._process, self.ends = asyncio.get_running_loop().process(name), []

    def spawn(self, work):
        task = self._process.spawn(work)
        task.add_done_callback(asyncio.Task.result)
        return task

    def kill(self):
        self._process.kill()
        for end in self.ends:
            end.close()


class Daemon(Process):
    """One run of swarmd. It is also the agent's ``SourceLinks``."""

    def __init__(self, host, swarm):
        super().__init__(host.name)
        self._host, self._swarm, self._clock = host, swarm, host.clock
        self._rng = random.Random(swarm.rng.random())
        self._described = NodeDescription(hostname=host.name, features=swarm.features, image_port=1)
        self._changed = Doorbell(host.clock)
        self.sync_figures = {}
        self.sync = self._agent = None

    async def run(self):
        host, clock, images = self._host, self._clock, Images()
        root = str(host.directory / "volumes")
        volumes = LocalVolumes(root, clock, EventLog(clock), id_source(self._rng))
        await volumes.open(host.directory / "agent" / "volumes")
        await host.containers.adopt(volumes)
        sync = self.sync = VolumeSync(volumes, images, clock, None, lambda: None)
        deps = AgentDependencies(
            containers=host.containers,
            images=images,
            ports=FakePorts([]),
            identify=lambda: self._described,
            describe=lambda: self._described,
            description_changed=self._changed,
            state_path=host.directory / "agent" / "assignments",
            clock=clock,
            rng=self._rng,
            boot_clock=clock,
            handlers=(sync, checker := HostChecker(clock)),
        )
        self._agent = Agent(host.name, self._open_session, deps)
        sync.standbys.writers, sync.standbys.boot_clock = self._agent.paired_tasks, clock
        self.spawn(host.containers.unmount_after_exits())
        self.spawn(sync.for_agent(host.name, self).run())
        self.spawn(checker.run())
        await self._agent.run()

    async def _open_session(self):
        name, swarm = self._host.name, self._swarm
        path = await swarm.dial_leader(name)
        near, far = swarm.connect(path, tls_channel.SILENCE_SECONDS)
        swarm.leader.ends.append(far)
        swarm.leader.spawn(swarm.leader.dispatcher.serve(far, self._host.address, name))
        channel = ObservedChannel(near, *[lambda _: None] * 4)
        channel.on_sync_figures = self.sync_figures.update
        return channel

    async def direct(self, node_id, _address):
        path = (self._host.name, node_id)
        await self._swarm.network.reach(path, DIRECT_SECONDS_MAX)
        return self._stream(path, lambda sync, end: sync.serve_node(end, self._host.name))

    async def relayed(self, standby_id):
        swarm = self._swarm
        path = await swarm.dial_leader(self._host.name)
        standby = swarm.state.standbys.get(standby_id)
        if not (
            standby and standby.source_id and (back := swarm.path_to_leader(standby.source_id))
        ):
            raise UnavailableError("the source does not answer")
        return self._stream(
            (*path, *back[::-1]), lambda sync, end: sync.serve_relayed(end, standby_id)
        )

    def _stream(self, path, serve):
        source = self._swarm.hosts[path[-1]].daemon
        if source is None or source.sync is None:
            raise ConnectionRefusedError
        near, far = self._swarm.connect(path, byte_stream.SILENCE_SECONDS)
        near.on_copied = partial(self._swarm.oracle.copied, self._host.name)
        source.spawn(serve(source.sync, far))
        return near

    def _describe(self, **fields):
        self._described = replace(self._described, **fields)
        self._changed.ring()

    def show_exit(self, *, is_shutdown):
        self._describe(is_shutting_down=is_shutdown)

    def ask_for_longer_leases(self):
        self._describe(is_exiting=True)

    async def prepare_exit(self, *, is_shutdown):
        """Runs the real daemon's steps after SIGTERM, as under systemd."""
        name, sources = self._host.name, self.sync.standbys.sources
        parts = object.__new__(AgentParts)
        parts._agent, parts._description, parts._clock = self._agent, self, self._clock
        manager = SimpleNamespace(store=self._swarm) if name in self._swarm.managers else None
        real = object.__new__(daemon.Daemon)
        real._clock, real._node = self._clock, SimpleNamespace(node_id=name, manager=manager)
        real._worker = SimpleNamespace(
            agent=parts,
            description=self,
            standbys_of_own_volumes=lambda: list(sources.active().values()),
        )
        real._service_manager = SimpleNamespace(
            is_host_shutting_down=partial(asyncio.sleep, 0.02, is_shutdown),
            extend_timeout=lambda _: None,
        )
        await real._extend_leases()
        await real._prepare_shutdown()


class Host:
    def __init__(self, name, address, swarm, directory):
        self.name, self.address, self._swarm, self.directory = name, address, swarm, directory
        self.clock, self.containers = HostClock(swarm.rng), Databases(self, swarm.oracle)
        self.daemon = None
        """None also while it is locked."""

    def start(self):
        if self.name in self._swarm.network.off:
            self._swarm.network.off.remove(self.name)
            self.clock.reboot()
            (self.directory / "agent" / "boot-id").unlink(missing_ok=True)  # it has the real one
        self.daemon = Daemon(self, self._swarm)
        self.daemon.spawn(self.daemon.run())
        self._swarm.check_quorum()

    def kill(self):
        self.daemon.kill()
        self.daemon = None
        self._swarm.check_quorum()

    def cut_power(self):
        self._swarm.network.off.add(self.name)
        self.containers.lose_power()
