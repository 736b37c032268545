"""Nodes that get an image from each other and from one registry: modelled links, virtual time, a real leader.

A node downloads all layers at the same time, piece by piece, each piece from the least busy source that has it. It
behaves as ``worker.images.sharing`` does where the leader can tell.
"""

import asyncio
import random
from collections import Counter, deque
from collections.abc import Coroutine, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import count
from typing import Any, TypeVar

from common.aio.gather import first_error
from common.errors import UnavailableError
from common.images.oci import digest_of
from common.model.task import TaskState
from common.protocol.image_messages import (
    BlobFound,
    FindBlob,
    FindImage,
    HeldImage,
    HeldImages,
    ImageAnswer,
    ImageFound,
    KeepImages,
    ManifestSent,
    MayServe,
    SendManifest,
    ServeDecision,
    layer_key,
    pack_keys,
)
from tests.support.builders import service, state_of, task
from tests.support.image_agents import ImageLeader, node_of
from tests.support.known_images import blob_digest, made, manifest_body, pulled

MIB = 1 << 20
LAYERS = ("l1", "l2", "l3", "l4")
GIVE_UP_SECONDS = 2.0
"""Until a node notices that another is lost."""
ANSWER_SECONDS = 45.0
ALLOWED_SECONDS = 5.0
"""How long a node remembers that another may have a blob."""
SILENCE_SECONDS = 60.0
"""How long a node waits for a piece that does not come."""
PIECES_PER_SOURCE = 2
LIE_ATTEMPTS = 4
A = TypeVar("A", ImageFound, BlobFound, ServeDecision)


class Link:
    """Bytes go through one after the other."""

    def __init__(self, bytes_per_second: float) -> None:
        self.bytes_per_second = bytes_per_second
        self.free_at = 0.0


async def transfer(size: int, up: Link, down: Link) -> None:
    """Bytes wait between the links, so that neither is idle because the other is busy."""
    now = asyncio.get_running_loop().time()
    up.free_at = max(now, up.free_at) + size / up.bytes_per_second
    down.free_at = max(up.free_at, down.free_at + size / down.bytes_per_second)
    await asyncio.sleep(down.free_at - now)


@dataclass
class Blob:
    """What a node has of a blob."""

    size: int = 0
    grown: asyncio.Event = field(default_factory=asyncio.Event)

    def grow(self, size: int) -> None:
        self.size = size
        self.grown.set()
        self.grown = asyncio.Event()


@dataclass
class Reading:
    """A blob that is read from several nodes."""

    digest: str
    usable: list["Node"]
    requests: Counter["Node"] = field(default_factory=Counter)
    givers: set["Node"] = field(default_factory=set)


@dataclass(eq=False)
class Node:
    """A node with one task that needs the image."""

    node_id: str
    fleet: "Fleet"
    up: Link
    down: Link
    blobs: dict[str, Blob] = field(default_factory=dict)
    images: tuple[HeldImage, ...] = ()
    is_lost: bool = False
    lies: bool = False
    """It gives other bytes than it should."""
    is_connected: bool = False
    done_at: float = 0.0
    error: str = ""
    _answers: dict[str, asyncio.Future[ImageAnswer]] = field(default_factory=dict)
    _allowed: dict[tuple[str, str], float] = field(default_factory=dict)

    # ---------------------------------------------------------------------------------- the leader

    def connect(self) -> None:
        """Tells everything anew."""
        if self.is_lost:
            return
        self.is_connected = True
        self.fleet.leader.sharing.open(self)
        self.tell(*(digest for digest in self.blobs if self.has(digest)), images=self.images)

    def tell(self, *digests: str, images: tuple[HeldImage, ...] = ()) -> None:
        if self.is_connected:
            told = HeldImages(images=images, layers=pack_keys([*map(layer_key, digests)]))
            self.fleet.leader.sharing.handle(self, told)

    def post_image_answer(self, message: ImageAnswer) -> None:
        if isinstance(message, SendManifest):
            body = b"" if self.lies else self.fleet.body
            sent = ManifestSent(digest=message.digest, body=body)
            asyncio.get_running_loop().call_soon(self.fleet.leader.sharing.handle, self, sent)
        elif not isinstance(message, KeepImages):
            answer = self._answers.get(message.request_id)
            if answer is not None and not answer.done():
                answer.set_result(message)

    async def _ask(self, request: FindImage | FindBlob | MayServe, kind: type[A]) -> A:
        """Asks again where the leader has changed meanwhile."""
        answer = self._answers[request.request_id] = asyncio.get_running_loop().create_future()
        try:
            async with asyncio.timeout(ANSWER_SECONDS):
                asked = None
                while not answer.done():
                    if self.is_connected and asked is not self.fleet.leader.sharing:
                        asked = self.fleet.leader.sharing
                        asked.handle(self, request)
                    await asyncio.wait([answer], timeout=0.5)
        except TimeoutError:
            raise UnavailableError("no manager answers") from None
        finally:
            del self._answers[request.request_id]
        found = answer.result()
        assert isinstance(found, kind)
        return found

    async def _find_image(self) -> ImageFound:
        request = FindImage(request_id=self.fleet.new_id(), task_id=f"web.{self.node_id}")
        return await self._ask(request, ImageFound)

    async def _find_blob(self, digest: str, avoid: Iterable[str]) -> BlobFound:
        request = FindBlob(
            request_id=self.fleet.new_id(),
            task_id=f"web.{self.node_id}",
            digest=digest,
            avoid=(*sorted(avoid),),
        )
        return await self._ask(request, BlobFound)

    # ----------------------------------------------------------------------------------- the image

    def has(self, digest: str) -> bool:
        return digest in self.blobs and self.blobs[digest].size == self.fleet.layer_bytes

    async def pull(self) -> None:
        """Ends with the image, or with an error."""
        try:
            await self._pull()
        except* UnavailableError as errors:
            self.error = str(first_error(errors))
        else:
            self.done_at = asyncio.get_running_loop().time()

    async def _pull(self) -> None:
        found = await self._find_image()
        if found.error or not found.digest:
            raise UnavailableError(found.error or "the registry cannot be reached")
        async with asyncio.TaskGroup() as group:
            for layer in LAYERS:
                group.create_task(self._fetch(blob_digest(layer), is_local=found.is_local))
        copy = pulled("web:1") if not found.is_local else pulled("web:1", is_local=True)
        self.images = (copy,)
        self.tell(images=self.images)

    async def _fetch(self, digest: str, *, is_local: bool) -> None:
        wrong, liars = 0, set[str]()
        while not self.has(digest):
            self.blobs[digest] = Blob()
            givers = await self._read(digest, liars, is_local=is_local, one_by_one=wrong > 0)
            if any(node.lies for node in givers):
                wrong += 1
                if len(givers) == 1:
                    liars |= {node.node_id for node in givers}
                if wrong >= LIE_ATTEMPTS and is_local:
                    raise UnavailableError("all nodes give a wrong blob")
                self.blobs[digest].grow(0)
        self.tell(digest)

    async def _read(
        self, digest: str, liars: set[str], *, is_local: bool, one_by_one: bool
    ) -> set["Node"]:
        """All of a blob; gives the nodes that it came from."""
        blob, avoid, givers = self.blobs[digest], {*liars}, set[Node]()
        has_asked_again = False
        while blob.size < self.fleet.layer_bytes:
            found = await self._find_blob(digest, avoid)
            if found.error and not has_asked_again:
                has_asked_again, avoid = True, {*liars}
                await self._find_image()
                continue
            if found.error and is_local:
                raise UnavailableError(found.error)
            if not found.sources:
                await self._from_registry(digest, blob)
                continue
            sources = [self.fleet.nodes[one.node_id] for one in found.sources]
            sources = sources[:1] if one_by_one else sources
            before = blob.size
            givers |= await self._from_nodes(digest, blob, sources)
            avoid |= {node.node_id for node in sources}
            has_asked_again = has_asked_again and blob.size == before
        return givers

    async def _from_registry(self, digest: str, blob: Blob) -> None:
        if self.fleet.is_registry_away:
            await asyncio.sleep(GIVE_UP_SECONDS)
            raise UnavailableError("the registry cannot be reached")
        self.fleet.sent[digest] += 1
        self.fleet.fetching[self.node_id] += 1
        while blob.size < self.fleet.layer_bytes:
            await transfer(self.fleet.piece_bytes, self.fleet.registry, self.down)
            blob.grow(blob.size + self.fleet.piece_bytes)
        self.fleet.fetching[self.node_id] -= 1

    async def _from_nodes(self, digest: str, blob: Blob, sources: Sequence["Node"]) -> set["Node"]:
        """Requests some pieces ahead, and takes them in order, until all are here or no source gives more."""
        reading = Reading(digest, [*sources])
        position, pending = blob.size, deque[asyncio.Task[bool]]()
        async with asyncio.TaskGroup() as group:
            while pending or position < self.fleet.layer_bytes:
                at_once = PIECES_PER_SOURCE * len(reading.usable)
                while position < self.fleet.layer_bytes and len(pending) < max(1, at_once):
                    pending.append(group.create_task(self._piece(reading, position)))
                    position += self.fleet.piece_bytes
                if not await pending.popleft():
                    break
                blob.grow(blob.size + self.fleet.piece_bytes)
            for piece in pending:
                piece.cancel()
        return reading.givers

    async def _piece(self, reading: "Reading", position: int) -> bool:
        """Gets one piece from the source with the fewest requests; False: no source gives it."""
        while reading.usable:
            node = min(reading.usable, key=lambda one: reading.requests[one])
            reading.requests[node] += 1
            try:
                if await node.reach(reading.digest, position) and await node.may_give(
                    self.node_id, reading.digest
                ):
                    await transfer(self.fleet.piece_bytes, node.up, self.down)
                    reading.givers.add(node)
                    return True
            finally:
                reading.requests[node] -= 1
            if node in reading.usable:
                reading.usable.remove(node)
        return False

    async def reach(self, digest: str, position: int) -> bool:
        """Waits until this node has a piece; False: it never will."""
        while digest in self.blobs and not self.is_lost:
            blob = self.blobs[digest]
            if blob.size > position:
                return True
            try:
                async with asyncio.timeout(SILENCE_SECONDS):
                    await blob.grown.wait()
            except TimeoutError:
                self.fleet.stalls += 1
                return False
        if self.is_lost:
            await asyncio.sleep(GIVE_UP_SECONDS)
        return False

    async def may_give(self, node_id: str, digest: str) -> bool:
        now = asyncio.get_running_loop().time()
        if self._allowed.get((node_id, digest), 0.0) > now:
            return True
        request = MayServe(request_id=self.fleet.new_id(), node_id=node_id, digest=digest)
        may = (await self._ask(request, ServeDecision)).may
        if may:
            self._allowed[node_id, digest] = now + ALLOWED_SECONDS
        return may


class Fleet:
    """A rollout to all nodes."""

    def __init__(
        self,
        nodes: int,
        *,
        seed: int = 1,
        layer_bytes: int = 8 * MIB,
        piece_bytes: int = MIB,
        node_speed: float = 100 * MIB,
        registry_speed: float = 20 * MIB,
    ) -> None:
        self.rng = random.Random(seed)
        self.layer_bytes, self.piece_bytes = layer_bytes, piece_bytes
        self.registry = Link(registry_speed)
        self.is_registry_away = False
        self.stalls = 0
        """How often a node waited in vain for others."""
        self.sent = Counter[str]()
        """How often the registry began to send each layer."""
        self.fetching = Counter[str]()
        """What each node gets there right now."""
        self.body = manifest_body(*LAYERS)
        names = [f"{'wm'[number < 3]}{number}" for number in range(nodes)]
        web = service(nodes, image="reg.test/web:1")
        tasks = [
            task(state=TaskState.PREPARING, of=web, node_id=name, name=f"web.{name}")
            for name in names
        ]
        state = state_of([*map(node_of, names), web, *tasks])
        self.leader = ImageLeader(state, {"1": self.body, digest_of(self.body): self.body})
        self.nodes = {name: Node(name, self, Link(node_speed), Link(node_speed)) for name in names}
        self._pulls: dict[str, asyncio.Task[None]] = {}
        numbers = count()
        self.new_id = lambda: f"r{next(numbers)}"

    def one_pull_seconds(self) -> float:
        """What a single node needs that gets all from the registry."""
        return len(LAYERS) * self.layer_bytes / self.registry.bytes_per_second

    def load(self, node_id: str) -> None:
        """The image is on this node, and in no registry."""
        node = self.nodes[node_id]
        self.leader.registry.clear()
        self.is_registry_away = True
        image = made("web:1")
        name = "reg.test/web:1"
        held = HeldImage(
            id=image.id, manifest=digest_of(self.body), names=(name,), size=1, is_local=True
        )
        node.images = (held,)
        node.blobs = {blob_digest(layer): Blob(self.layer_bytes) for layer in LAYERS}
        node.blobs[blob_digest("config")] = Blob(self.layer_bytes)

    def lose(self, node_id: str) -> None:
        node = self.nodes[node_id]
        node.is_lost, node.is_connected = True, False
        self.leader.sharing.close(node)
        for blob in node.blobs.values():
            blob.grow(blob.size)  # wakes those that wait for more
        if node_id in self._pulls:
            self._pulls[node_id].cancel()

    async def change_leader(self) -> None:
        """The new one knows nothing; agents come to it within two seconds."""
        for node in self.nodes.values():
            node.is_connected = False
        await asyncio.sleep(1.0)
        await self.leader.lead()
        await self._connect_all(2.0)

    async def _connect_all(self, seconds_max: float) -> None:
        waits = sorted((self.rng.uniform(0, seconds_max), name) for name in self.nodes)
        began = asyncio.get_running_loop().time()
        for wait, name in waits:
            await asyncio.sleep(began + wait - asyncio.get_running_loop().time())
            self.nodes[name].connect()

    async def roll_out(self, *events: Coroutine[Any, Any, None]) -> float:
        """Until each node that is left has the image or an error, and these have happened; gives the seconds."""
        async with self.leader.leading():
            await self._connect_all(0.0)
            began = asyncio.get_running_loop().time()
            async with asyncio.TaskGroup() as group:
                self._pulls = {
                    name: group.create_task(node.pull())
                    for name, node in self.nodes.items()
                    if not node.images
                }
                for event in events:
                    group.create_task(event)
            return max(node.done_at for node in self.nodes.values()) - began
