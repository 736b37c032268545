"""Which image and which manifest the nodes get, and who is asked for it how often."""

import asyncio
from collections import Counter
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field, replace
from typing import Any

import pytest

from common.errors import ConflictError, NotFoundError, UnavailableError
from common.images.oci import digest_of
from common.images.reference import Reference, parse_reference
from common.model.node import Node, NodeSpec, Role
from common.protocol.image_messages import HeldImage, HeldImages
from manager.images.catalog import Catalog
from manager.images.resolver import (
    DOUBT_SECONDS,
    NODE_SECONDS_MAX,
    NODES_ASKED_MAX,
    REGISTRY_SECONDS_MAX,
    ImageResolver,
    Resolved,
)
from tests.support.builders import node
from tests.support.known_images import index_body, made, manifest_body, pulled
from tests.support.virtual_time import VirtualClock, run_virtually

BODY = manifest_body("official")
SLOW = 100.0


@dataclass
class World:
    """Nodes and one registry, as the resolver sees them."""

    catalog: Catalog = field(default_factory=Catalog)
    nodes: dict[str, Node] = field(default_factory=dict)
    registry: dict[str, bytes] = field(default_factory=dict)
    """By tag or digest."""
    registry_seconds: float = 0.1
    asked: Counter[str] = field(default_factory=Counter)
    bodies: dict[str, bytes | None] = field(default_factory=dict)
    """What a node gives for each manifest that it is asked for; None: nothing, ever."""

    def __post_init__(self) -> None:
        self.resolver = ImageResolver(
            self.catalog, lambda: self.nodes, self._ask_registry, self._ask_node, VirtualClock()
        )

    def add(self, name: str, *images: HeldImage, body: bytes | None = b"") -> None:
        """A node whose name begins with m is a manager's."""
        role = Role.MANAGER if name.startswith("m") else Role.WORKER
        self.nodes[name] = replace(node(name), spec=NodeSpec(name=name, role=role))
        self.catalog.take(name, HeldImages(images=images))
        self.bodies[name] = body

    async def _ask_registry(self, name: Reference, _auth: str) -> tuple[str, bytes]:
        self.asked["registry"] += 1
        await asyncio.sleep(self.registry_seconds)
        body = self.registry.get(name.digest or name.tag)
        if body is None:
            raise NotFoundError("manifest unknown")
        return digest_of(body), body

    async def _ask_node(self, node_id: str, _digest: str) -> bytes:
        self.asked[node_id] += 1
        body = self.bodies[node_id]
        if body is None:
            await asyncio.sleep(SLOW)
        return body or b""

    async def resolve(self, name: str) -> Resolved:
        return await self.resolver.resolve(parse_reference(name), "")


def virtually(test: Callable[[], Coroutine[Any, Any, None]]) -> None:
    run_virtually(test)


def test_a_hub_name_that_was_given_on_a_manager_is_not_asked_for_at_the_hub() -> None:
    async def run() -> None:
        world = World(registry={"1": BODY})
        world.add("m1", made("app:1"))
        found = await world.resolve("app:1")
        assert (found.name.digest, found.is_local) == (made("app:1").manifest, True)
        assert not world.asked

    virtually(run)


@pytest.mark.parametrize("name", ["web:1", "reg.test/web:1"])
def test_no_worker_takes_a_name_that_its_registry_has(name: str) -> None:
    async def run() -> None:
        world = World(registry={"1": BODY})
        world.add("w1", made(name, "evil"))
        found = await world.resolve(name)
        assert (found.name.digest, found.is_local) == (digest_of(BODY), False)

    virtually(run)


def test_no_worker_makes_an_image_of_a_registry_seem_to_be_in_none() -> None:
    """The others would not ask the registry then, and never get it."""

    async def run() -> None:
        world = World(registry={digest_of(BODY): BODY})
        world.add("w1", replace(made("web:1"), manifest=digest_of(BODY)))
        pinned = f"web:1@{digest_of(BODY)}"
        found = await asyncio.gather(*(world.resolve(pinned) for _ in range(10)))
        assert not any(one.is_local for one in found)
        assert world.asked == {"registry": 1}

    virtually(run)


def test_where_the_registry_is_away_what_nodes_have_is_used() -> None:
    async def run() -> None:
        world = World(registry_seconds=SLOW)
        world.add("w1", pulled("reg.test/web:1", "official"), body=BODY)
        found = await world.resolve("reg.test/web:1")
        assert (found.name.digest, found.is_local) == (digest_of(BODY), False)
        assert found.is_cached
        assert "did not respond within 15 seconds. Using a cached image" in found.warning
        assert asyncio.get_running_loop().time() < 1_001.0 + REGISTRY_SECONDS_MAX

    virtually(run)


def test_no_worker_takes_a_name_because_the_registry_is_slow() -> None:
    """Nor does the older image of a manager."""

    async def run() -> None:
        world = World(registry={"1": BODY}, registry_seconds=REGISTRY_SECONDS_MAX - 1)
        world.add("w1", made("web:1", "evil"))
        assert (await world.resolve("web:1")).name.digest == digest_of(BODY)
        world.add("m1", pulled("web:1", "older"))
        found = await world.resolve("web:1")
        assert (found.name.digest, found.warning) == (digest_of(BODY), "")

    virtually(run)


def test_a_registry_that_did_not_answer_is_asked_again_for_what_only_a_worker_calls_its_own() -> (
    None
):
    async def run() -> None:
        world = World(registry={digest_of(BODY): BODY}, registry_seconds=SLOW)
        world.add("w1", replace(made("web:1"), manifest=digest_of(BODY)))
        pinned = f"web:1@{digest_of(BODY)}"
        assert (await world.resolve(pinned)).is_local
        world.registry_seconds = 0.1
        assert (await world.resolve(pinned)).is_local
        assert world.asked == {"registry": 1}
        await asyncio.sleep(DOUBT_SECONDS)
        assert not (await world.resolve(pinned)).is_local
        await asyncio.sleep(DOUBT_SECONDS)
        assert not (await world.resolve(pinned)).is_local
        assert world.asked == {"registry": 2}

    virtually(run)


def test_a_worker_takes_no_name_while_the_registry_is_away() -> None:
    async def run() -> None:
        world = World(registry_seconds=SLOW)
        world.add("w1", pulled("reg.test/web:1", "official"))
        world.add("w2", made("reg.test/web:1", "evil"))
        with pytest.raises(ConflictError, match="is image"):
            await world.resolve("reg.test/web:1")
        world.add("m1", pulled("reg.test/web:1", "official"))
        assert (await world.resolve("reg.test/web:1")).name.digest == digest_of(BODY)

    virtually(run)


def test_no_worker_gets_an_image_by_calling_it_by_another_name() -> None:
    """It may know the digest. The manifest is known to nodes that had a task with the image."""

    async def run() -> None:
        world = World()
        secret = pulled("reg.test/secret:1", "official")
        world.add("m1", secret, body=BODY)
        world.add("w1", replace(made("app:1"), manifest=secret.manifest))
        assert (await world.resolve(f"reg.test/secret@{secret.manifest}")).name.digest
        with pytest.raises(
            NotFoundError, match="none of the nodes that have app:1 returned its manifest"
        ):
            await world.resolve("app:1")

    virtually(run)


def test_no_worker_gets_an_image_by_an_index_that_names_it() -> None:
    async def run() -> None:
        index = index_body(BODY)
        world = World()
        secret = pulled("reg.test/secret:1", "official")
        world.add("m1", secret, body=BODY)
        own = Resolved(name=parse_reference(f"secret@{secret.manifest}"), is_local=True)
        assert (await world.resolver.manifest(own, secret.manifest, "")).body == BODY
        claimed = replace(made("app:1"), manifest=digest_of(index))
        also = replace(pulled("app:1"), id="x", manifest=secret.manifest, names=())
        names = (f"docker.io/library/app@{digest_of(index)}",)
        world.add("w1", claimed, replace(also, names=names), body=index)
        image = await world.resolve("app:1")
        assert (await world.resolver.manifest(image, digest_of(index), "")).manifests
        with pytest.raises(NotFoundError):
            await world.resolver.manifest(image, secret.manifest, "")

    virtually(run)


def test_an_image_that_is_nowhere() -> None:
    async def run() -> None:
        with pytest.raises(NotFoundError, match="manifest unknown"):
            await World().resolve("reg.test/web:1")
        with pytest.raises(UnavailableError, match="did not respond within 15 seconds"):
            await World(registry_seconds=SLOW).resolve("reg.test/web:1")

    virtually(run)


# ------------------------------------------------------------------------------------ manifests


def test_a_manifest_comes_from_a_node_once_for_all() -> None:
    async def run() -> None:
        world = World()
        world.add("w1", pulled("web:1", "official"), body=BODY)
        image = Resolved(name=parse_reference(f"web@{digest_of(BODY)}"), is_local=False)
        found = await asyncio.gather(
            *(world.resolver.manifest(image, digest_of(BODY), "") for _ in range(50))
        )
        assert {one.body for one in found} == {BODY}
        assert world.asked == {"w1": 1}

    virtually(run)


def test_nodes_that_lie_or_say_nothing_do_not_keep_a_manifest_from_the_others() -> None:
    """A manager is asked first; and if all are useless, the registry is."""

    async def run() -> None:
        world = World(registry={digest_of(BODY): BODY})
        image = Resolved(name=parse_reference(f"web@{digest_of(BODY)}"), is_local=False)
        for number in range(2 * NODES_ASKED_MAX):
            lie = None if number % 2 else manifest_body("another")
            world.add(f"w{number:02}", pulled("web:1", "official"), body=lie)
        assert (await world.resolver.manifest(image, digest_of(BODY), "")).body == BODY
        assert world.asked["registry"] == 1
        seconds = asyncio.get_running_loop().time() - 1_000.0
        assert seconds <= NODES_ASKED_MAX * NODE_SECONDS_MAX + 1

        other = World()
        other.add("w1", pulled("web:1", "official"), body=b"no manifest")
        other.add("m1", pulled("web:1", "official"), body=BODY)
        assert (await other.resolver.manifest(image, digest_of(BODY), "")).body == BODY
        assert other.asked == {"m1": 1}

    virtually(run)


def test_a_manifest_that_no_node_and_no_registry_gives() -> None:
    async def run() -> None:
        image = Resolved(name=parse_reference(f"web@{digest_of(BODY)}"), is_local=True)
        with pytest.raises(NotFoundError, match=r"no registry has web@sha256:.*is connected"):
            await World().resolver.manifest(image, digest_of(BODY), "")

    virtually(run)


def test_the_manifest_of_an_index_names_those_for_each_platform() -> None:
    async def run() -> None:
        index = index_body(BODY, manifest_body("arm"))
        world = World(registry={"1": index, digest_of(BODY): BODY})
        image = await world.resolve("reg.test/web:1")
        found = await world.resolver.manifest(image, digest_of(index), "")
        assert found.manifests == {digest_of(BODY), digest_of(manifest_body("arm"))}
        assert (await world.resolver.manifest(image, digest_of(BODY), "")).blobs
        assert world.asked == {"registry": 2}

    virtually(run)


# ------------------------------------------------------------------------------ images to keep


@pytest.mark.parametrize(
    ("held", "is_local"),
    [(made("app:1"), True), (pulled("app:1", is_local=True), True), (pulled("app:1"), False)],
)
def test_images_that_are_in_no_registry_are_known_without_asking(
    held: HeldImage, *, is_local: bool
) -> None:
    world = World()
    world.add("w1", held)
    assert world.resolver.is_local(f"docker.io/library/app@{held.manifest}") is is_local
