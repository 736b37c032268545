"""A node's local half of the Engine API, with processes and networks that only say so."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Never

from common.engine_api.endpoints import Endpoint
from common.engine_api.network_report import NetworkReport
from common.engine_api.network_request import find_network
from common.errors import ForbiddenError
from common.events import EventLog
from common.model.container_spec import ContainerSpec, Driver
from common.model.network import IpamConfig, Network, NetworkSpec
from common.system.clock import SystemClock
from tests.support.api_client import Client, api_client
from tests.support.archives import directory, docker_archive, file, tar
from tests.support.fake_builder import FakeBuilder
from tests.support.fake_clock import FakeClock
from tests.support.fake_machinery import FakeNetworks, FakeRuntime
from tests.support.fake_ports import FakePorts
from tests.support.fake_registries import FakeRegistries, transfers
from worker.api import NodeParts, endpoint_table
from worker.api.interfaces import ApiDependencies as Around
from worker.api.networks import OwnNetworks
from worker.build.context.kept import KeptFiles
from worker.containers.assembly import EngineBackends
from worker.containers.engine import EngineDependencies, LocalEngine
from worker.containers.record import ContainerConfig
from worker.images.confined import ImageSources
from worker.images.content_store import ContentStore
from worker.images.registry.address_filter import AddressFilter
from worker.images.store import ImageStore
from worker.network.builtin import builtin_id
from worker.task_logs.keeper import TaskLogs
from worker.volumes.local import LocalVolumes

LAYER = tar(directory("etc"), file("etc/greeting", b"hello"))


def builtin(name: str, driver: str, *subnets: IpamConfig) -> Network:
    options = {"com.docker.network.bridge.name": "swarmd0"} if subnets else {}
    spec = NetworkSpec(name=name, driver=Driver(name=driver, options=options))
    return Network(id=builtin_id(name), spec=spec, subnets=subnets)


class NodeNetwork:
    """The networks that every node has; those that are made have a subnet each, unless they ask for one."""

    def __init__(self) -> None:
        subnet = IpamConfig(subnet="10.88.0.0/16", gateway="10.88.0.1")
        self.all = [
            builtin("bridge", "bridge", subnet),
            builtin("host", "host"),
            builtin("none", "null"),
        ]

    def host_address(self) -> str:
        return "10.88.0.1"

    def networks(self) -> Sequence[Network]:
        return self.all

    def find(self, reference: str) -> Network | None:
        return find_network(self.all, reference)

    def overlaps(self, network_id: str) -> tuple[()]:
        return ()

    def has_name(self, name: str) -> bool:
        return any(one.spec.name == name for one in self.all)

    async def create(self, network_id: str, spec: NetworkSpec) -> Network:
        subnet = IpamConfig(subnet=f"10.9.{len(self.all)}.0/24", gateway=f"10.9.{len(self.all)}.1")
        made = Network(id=network_id, spec=spec, subnets=spec.ipam.configs or (subnet,))
        self.all.append(made)
        return made

    async def remove(self, network_id: str) -> None:
        found = next(one for one in self.all if one.id == network_id)
        if found in self.all[:3]:
            raise ForbiddenError(
                f"{found.spec.name} is a pre-defined network and cannot be removed"
            )
        self.all.remove(found)


async def until(condition: Callable[[], object]) -> None:
    """Lets others go on until it is so."""
    async with asyncio.timeout(10):
        while not condition():
            await asyncio.sleep(0.001)


@dataclass
class Node:
    client: Client
    engine: LocalEngine
    runtime: FakeRuntime
    clock: FakeClock
    events: EventLog
    root: Path
    networks: OwnNetworks
    images: ImageStore
    registries: FakeRegistries
    builder: FakeBuilder
    endpoints: list[Endpoint]
    filled: list[str]
    """The targets of the volumes that were to be filled from an image."""
    parts: NodeParts

    async def get(self, path: str, status: int = 200, **query: str) -> Any:
        async with self.client.get(path, params=query) as answer:
            assert answer.status == status, await answer.text()
            return await answer.json()

    async def send(
        self, method: str, path: str, data: bytes = b"", **query: str
    ) -> tuple[int, str]:
        async with self.client.request(method, path, params=query, data=data) as answer:
            return answer.status, await answer.text()

    async def load(self, *tags: str, **config: Any) -> str:
        archive = docker_archive([LAYER], tags=tags or ("hello:1",), config=config)
        status, text = await self.send("POST", "/images/load", archive)
        assert status == 200, text
        return str((await self.get(f"/images/{(tags or ('hello:1',))[0]}/json"))["Id"])

    async def run(self, name: str = "web.1.t1", **more: Any) -> str:
        spec = ContainerSpec(image="hello:1", command=("serve",), **more.pop("spec", {}))
        container = await self.engine.create(ContainerConfig(name=name, spec=spec, **more))
        await self.engine.start(container.id)
        return container.id


async def empty_report() -> NetworkReport:
    return NetworkReport()


def _not_confined() -> Never:
    raise AssertionError("requests with a credential need a confined_node")


@asynccontextmanager
async def local_node(
    tmp_path: Path,
    image_sources: Callable[[], ImageSources] = _not_confined,
    address_filter: Callable[[], AddressFilter] = _not_confined,
) -> AsyncIterator[Node]:
    clock, root = FakeClock(), tmp_path
    events = EventLog(clock)
    names = iter(f"{number:064x}" for number in range(1, 1000))
    content = ContentStore(str(root / "images"), flush=lambda _path: None)
    images = ImageStore(str(root / "images"), clock, events, content=content)
    filled: list[str] = []

    def fill(layers: Sequence[str], target: str, _directory: str) -> bool:
        filled.extend([target] if layers else [])
        return False

    volumes = LocalVolumes(str(root / "volumes"), clock, events, lambda: next(names), fill=fill)
    await images.open()
    await volumes.open()
    runtime = FakeRuntime(clock)
    backends = EngineBackends(
        runtime=runtime,
        images=images.catalog,
        networks=FakeNetworks(),
        volumes=volumes,
        ports=FakePorts(),
    )
    deps = EngineDependencies(clock=clock, events=events, new_id=lambda: next(names))
    async with LocalEngine(str(root), str(root / "run"), backends, deps) as engine:
        network = NodeNetwork()
        own = OwnNetworks(
            network, engine, Around(clock=clock, events=events, new_id=lambda: next(names))
        )
        registries = FakeRegistries()
        handlers = transfers(images, SystemClock(), registries)
        builder = FakeBuilder()
        parts = NodeParts(
            images=images,
            engine=engine,
            network=network,
            volumes=volumes,
            task_logs=TaskLogs(root / "task-logs", engine.log_options, clock),
            builder=builder,
            build_contexts=KeptFiles(clock),
            network_report=empty_report,
            image_sources=image_sources,
            address_filter=address_filter,
        )
        table = endpoint_table(parts, clock, events, handlers)
        async with api_client(table) as client:
            yield Node(
                client,
                engine,
                runtime,
                clock,
                events,
                root,
                own,
                images,
                registries,
                builder,
                table,
                filled,
                parts,
            )
