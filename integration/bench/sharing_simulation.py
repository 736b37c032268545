"""First rollouts of an image to many nodes, in virtual time.

The leader's part (``manager.images``), the nodes' (``sharing_node``) and the encoding of their messages are real. Each
node and the registry has a link of some speed in each direction; the leader handles one message after the other.
"""

import asyncio
import json
import random
import time
from collections.abc import Callable, Coroutine, Generator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final, cast

from typing_extensions import override

from common.encoding.codec import decode, encode
from common.errors import NotFoundError
from common.images.oci import OCI_CONFIG, OCI_MANIFEST, digest_of
from common.images.reference import Reference, parse_reference
from common.model.node import Node
from common.model.task import Task, TaskState, TaskStatus
from common.protocol.image_messages import FindBlob, FindImage, ImageAnswer, ImageRequest
from common.protocol.messages import FromAgent, FromManager, Message
from common.system.process_limits import tune_garbage_collection
from integration.bench.sharing_node import LATENCY_SECONDS, Link, SimulatedNode, Surroundings
from manager.images.sharing import AgentSession, ImageSharing
from manager.store.state import State
from manager.store.store import memory_store
from tests.support.builders import node, state_of, template
from tests.support.virtual_time import VirtualClock, run_virtually

MB: Final = 10**6
NODE_RATE: Final = 125 * MB
"""Bytes a second: 1 Gbit/s."""
LEADER_SECONDS: Final = 0.0001
"""How long the leader is busy with a message, its session and TLS included."""
START_SECONDS: Final = 0.2
"""Within which all nodes are told of their tasks."""
SETTLE_SECONDS: Final = 60.0
"""Before that: the leader has just been elected, and waits for what the nodes have."""
REGISTRY_SECONDS: Final = 0.05
"""For a manifest."""
IMAGE: Final = parse_reference("registry.example/app:1")
_LAYER: Final = "application/vnd.oci.image.layer.v1.tar"


@dataclass(frozen=True, slots=True, kw_only=True)
class Rollout:
    """What is simulated."""

    nodes: int
    registry_rate: int
    """Bytes a second that the registry sends; 0: there is none, and the image was loaded on the first node."""
    layers: Sequence[int]
    """Their sizes."""

    @property
    def one_pull_seconds(self) -> float:
        """What one node takes alone, at least."""
        return sum(self.layers) / min(NODE_RATE, self.registry_rate or NODE_RATE)

    @property
    def each_alone_seconds(self) -> float:
        """What the registry, or the first node, takes to send the image to each node, at least."""
        return self.nodes * sum(self.layers) / (self.registry_rate or NODE_RATE)


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """How it went."""

    seconds: Sequence[float]
    """When each node had the image, in order."""
    registry_bytes: int
    leader_seconds: float
    """Of a real processor, for reading, answering and writing the messages about images."""
    messages: int
    """That the leader has read."""


def simulate(rollout: Rollout) -> Outcome:
    """Rolls an image out to nodes that have nothing of it."""
    tune_garbage_collection()  # as swarmd does when it starts
    return run_virtually(partial(_simulate, rollout))


async def _simulate(rollout: Rollout) -> Outcome:
    rng, clock, registry = random.Random(1), VirtualClock(), Link(rollout.registry_rate or 1)
    nodes: dict[str, SimulatedNode] = {}
    around = Surroundings(clock=clock, rng=rng, registry=registry, rate=NODE_RATE, nodes=nodes)
    state = _state(rollout.nodes)
    nodes.update({node_id: SimulatedNode(node_id, around) for node_id in state.nodes})
    manifest, loaded = _manifest(rollout.layers), [] if rollout.registry_rate else [*nodes][:1]
    for node_id in loaded:
        nodes[node_id].load(IMAGE, manifest)
    leader = _Leader(state, manifest if rollout.registry_rate else b"", rng)
    seconds = []

    async def roll_out(one: SimulatedNode) -> None:
        await clock.sleep(rng.uniform(0.0, START_SECONDS))
        await one.pull(IMAGE, _task_of(one.node_id))
        seconds.append(clock.monotonic() - begun)

    async with asyncio.TaskGroup() as sessions:
        served = [sessions.create_task(leader.run())]
        for one in nodes.values():
            session = _Session(one, leader)
            leader.open(session)
            served.append(sessions.create_task(one.serve(session)))
        await clock.sleep(SETTLE_SECONDS)
        begun = clock.monotonic()
        async with asyncio.TaskGroup() as group:
            for one in nodes.values():
                if one.node_id not in loaded:
                    group.create_task(roll_out(one))
        for task in served:
            task.cancel()
    return Outcome(
        seconds=seconds,
        registry_bytes=registry.passed,
        leader_seconds=leader.seconds,
        messages=leader.messages,
    )


def _state(count: int) -> State:
    """Nodes, each with a task that needs the image."""
    nodes = [_node(f"node{number}", number) for number in range(count)]
    tasks = [
        Task(
            id=_task_of(one.id), service_id="app", spec=template(str(IMAGE)), spec_version=1,
            node_id=one.id, status=TaskStatus(state=TaskState.PREPARING),
            desired_state=TaskState.RUNNING,
        )
        for one in nodes
    ]  # fmt: skip
    return state_of([*nodes, *tasks])


def _node(name: str, number: int) -> Node:
    made = node(name, image_port=7946)
    return replace(made, status=replace(made.status, addr=f"10.1.{number // 250}.{number % 250}"))


def _task_of(node_id: str) -> str:
    return f"task-of-{node_id}"


def _manifest(layers: Sequence[int]) -> bytes:
    def described(kind: str, name: str, size: int) -> dict[str, Any]:
        return {"mediaType": kind, "digest": digest_of(name.encode()), "size": size}

    blobs = [described(_LAYER, f"layer {place}", size) for place, size in enumerate(layers)]
    config = described(OCI_CONFIG, "config", 5000)
    manifest = {"schemaVersion": 2, "mediaType": OCI_MANIFEST, "config": config, "layers": blobs}
    return json.dumps(manifest).encode()


# ----------------------------------------------------------------------------------------- leader


class _Leader(ImageSharing):
    """Measures its own processor time, and takes its time in the simulation, too."""

    def __init__(self, state: State, manifest: bytes, rng: random.Random) -> None:
        async def ask_registry(_name: Reference, _auth: str) -> tuple[str, bytes]:
            await asyncio.sleep(REGISTRY_SECONDS)
            if not manifest:
                raise NotFoundError("there is no registry")
            return digest_of(manifest), manifest

        store = memory_store(VirtualClock(), rng)
        store.state.become(state)
        super().__init__(store, ask_registry, VirtualClock(), rng)
        self.seconds, self.messages = 0.0, 0
        self._free_at = 0.0

    def receive(self, session: "_Session", frame: bytes) -> None:
        """A message comes; it is handled after those before it."""
        loop = asyncio.get_running_loop()
        self._free_at = max(self._free_at, loop.time() + LATENCY_SECONDS) + LEADER_SECONDS
        loop.call_at(self._free_at, self._take, session, frame)

    def _take(self, session: "_Session", frame: bytes) -> None:
        begun = time.thread_time()
        self.handle(session, cast(ImageRequest, decode(FromAgent, frame)))
        self.add_seconds(time.thread_time() - begun)
        self.messages += 1

    def add_seconds(self, seconds: float) -> None:
        """It has worked for so long."""
        self.seconds += seconds

    @override
    async def _answer(self, session: AgentSession, request: FindImage | FindBlob) -> None:
        await _Measured(super()._answer(session, request), self.add_seconds)


class _Measured:
    """Awaits some work, and tells the processor time of each of its steps."""

    def __init__(self, work: Coroutine[Any, Any, None], tell: Callable[[float], None]) -> None:
        self._work, self._tell = work, tell

    def __await__(self) -> Generator[Any, Any, None]:
        while True:
            begun = time.thread_time()
            try:
                waits_for = self._work.send(None)
            except StopIteration:
                return
            finally:
                self._tell(time.thread_time() - begun)
            yield waits_for


class _Session:
    """Implements ``common.protocol.channel.Channel`` for the agent, and ``AgentSession`` for the leader."""

    def __init__(self, node: SimulatedNode, leader: _Leader) -> None:
        self.node_id, self._node, self._leader = node.node_id, node, leader

    async def send(self, message: Message) -> None:
        """From the agent."""
        self._leader.receive(self, encode(message))

    async def receive(self) -> Message:
        """Answers go to the node at once."""
        raise NotImplementedError

    def close(self) -> None:
        """It stays open."""

    def post_image_answer(self, message: ImageAnswer) -> None:
        """From the leader."""
        frame = encode(message)
        asyncio.get_running_loop().call_later(LATENCY_SECONDS, self._arrive, frame)

    def _arrive(self, frame: bytes) -> None:
        self._node.handle(cast(ImageAnswer, decode(FromManager, frame)))
