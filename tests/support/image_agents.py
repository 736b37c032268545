"""A leader's ``ImageSharing`` with nodes that are only sessions, and with one registry."""

import asyncio
import random
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from typing import TypeVar

from common.errors import NotFoundError, UnavailableError
from common.images.oci import digest_of
from common.images.reference import Reference
from common.model.node import Node, Role
from common.protocol.image_messages import (
    HeldImage,
    HeldImages,
    ImageAnswer,
    ImageRequest,
    ManifestSent,
    SendManifest,
    layer_key,
    pack_keys,
)
from common.system.clock import Clock
from manager.images.sharing import ImageSharing
from manager.store.apply import effects
from manager.store.changes import Change, Entry
from manager.store.state import State
from tests.support.builders import node
from tests.support.virtual_time import VirtualClock

A = TypeVar("A")


def node_of(name: str, **fields: object) -> Node:
    """A node that can be reached; one whose name begins with m is a manager's."""
    role = Role.MANAGER if name.startswith("m") else Role.WORKER
    made = node(name, image_port=7946, **fields)
    return replace(
        made,
        spec=replace(made.spec, name=name, role=role),
        status=replace(made.status, addr="192.0.2.1"),
    )


@dataclass(eq=False)
class FakeAgent:
    """The session of a node's agent, which gives the manifests that it has."""

    node_id: str
    sharing: ImageSharing
    manifests: dict[str, bytes] = field(default_factory=dict)
    answers: asyncio.Queue[ImageAnswer] = field(default_factory=asyncio.Queue)

    def post_image_answer(self, message: ImageAnswer) -> None:
        if isinstance(message, SendManifest):
            body = self.manifests.get(message.digest, b"")
            self.say(ManifestSent(digest=message.digest, body=body))
        else:
            self.answers.put_nowait(message)

    def say(self, message: ImageRequest) -> None:
        asyncio.get_running_loop().call_soon(self.sharing.handle, self, message)

    async def ask(self, request: ImageRequest, kind: type[A]) -> A:
        self.sharing.handle(self, request)
        answer = await self.answers.get()
        assert isinstance(answer, kind), answer
        return answer

    def tell(self, *images: HeldImage, blobs: Iterable[str] = ()) -> None:
        layers = pack_keys([layer_key(digest) for digest in blobs])
        self.sharing.handle(self, HeldImages(images=images, layers=layers))


@dataclass
class ImageLeader:
    """What the leader answers from."""

    state: State
    registry: dict[str, bytes] = field(default_factory=dict)
    """Manifests by tag or digest."""
    is_registry_away: bool = False
    clock: Clock = field(default_factory=VirtualClock)
    asked: Counter[str] = field(default_factory=Counter)
    """What the registry was asked for."""
    sharing: ImageSharing = field(init=False)
    _running: asyncio.Task[None] | None = None

    @asynccontextmanager
    async def leading(self) -> AsyncIterator[None]:
        """Leads until the context ends."""
        await self.lead()
        try:
            yield
        finally:
            await self._abdicate()

    async def lead(self) -> None:
        """Leads anew: nothing is known of the nodes."""
        await self._abdicate()
        self.sharing = ImageSharing(self, self._ask_registry, self.clock, random.Random(1))
        self._running = asyncio.create_task(self.sharing.run())
        await asyncio.sleep(0)

    async def propose(self, changes: Sequence[Change]) -> int:
        await asyncio.sleep(0)
        index = self.state.index + 1
        entry = Entry(at=self.clock.now(), changes=(*changes,))
        self.state.put(index, effects(self.state, entry, index))
        return index

    async def up_to_date(self) -> None:
        """It always is."""

    async def _abdicate(self) -> None:
        if self._running is not None:
            self._running.cancel()
            await asyncio.wait([self._running])

    def connect(self, name: str, *bodies: bytes) -> FakeAgent:
        agent = FakeAgent(name, self.sharing, {digest_of(body): body for body in bodies})
        self.sharing.open(agent)
        return agent

    async def _ask_registry(self, name: Reference, _auth: str) -> tuple[str, bytes]:
        key = name.digest or name.tag
        self.asked[key] += 1
        if self.is_registry_away:
            raise UnavailableError("connection refused")
        if key not in self.registry:
            raise NotFoundError("manifest unknown")
        return digest_of(self.registry[key]), self.registry[key]
