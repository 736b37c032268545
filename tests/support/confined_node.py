"""A node's endpoints behind their permissions, with callers that a test names, and a registry on loopback."""

import gzip
import json
import random
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from aiohttp import ClientTimeout, web

from common.access.caller import Caller, NodeScope
from common.access.permissions import CALLER
from common.engine_api.endpoints import Endpoint, restricted
from common.images.oci import OCI_CONFIG, manifest_of
from common.model.access import AccessRole, Rights
from common.system.clock import SystemClock
from tests.support.api_client import Client, api_client
from tests.support.archives import digest, file, tar
from tests.support.faulty_registry import FaultyRegistry, running
from tests.support.local_node import Node, local_node
from worker.images.confined import ImageSources
from worker.images.manifest import architecture
from worker.images.named_images import NamedImages
from worker.images.pull import Puller
from worker.images.pull_policy import ImageSupply
from worker.images.registry.address_filter import AddressFilter
from worker.images.registry.client import Registries
from worker.images.registry.settings import RegistrySettings
from worker.images.store import ImageStore

PUBLIC, PRIVATE = "127.0.0.1", "127.0.0.2"
"""The filter of these tests allows only the first."""
VIEW = Caller(rights=Rights(role=AccessRole.VIEW), name="viewer", credential_id="viewer")


def address_filter() -> AddressFilter:
    return AddressFilter(tuple, lambda address: str(address) != PUBLIC)


def deployer(
    stack: str = "shop", name: str = "", scope: NodeScope | None = None, **grants: str
) -> Caller:
    """Each grant is a list of words."""
    given = {kind.replace("_", "-"): tuple(text.split()) for kind, text in grants.items()}
    return Caller(
        rights=Rights(role=AccessRole.DEPLOY, stacks=(stack,), grants=given),
        name=name or f"{stack}-ci",
        credential_id=name or f"{stack}-ci",
        scope=scope or NodeScope(),
    )


def as_caller(
    endpoints: Iterable[Endpoint], caller: Callable[[web.Request], Caller]
) -> list[Endpoint]:
    """The restricted endpoints, with the caller set as the gate does."""

    def identified(endpoint: Endpoint) -> Endpoint:
        async def handler(request: web.Request) -> web.StreamResponse:
            request[CALLER] = caller(request)
            return await endpoint.handler(request)

        return replace(endpoint, handler=handler)

    return [identified(endpoint) for endpoint in restricted(endpoints)]


def publish(registry: FaultyRegistry, tag: str, content: bytes = b"public") -> str:
    """Puts an image into all repositories of a registry; returns its id."""
    layer = tar(file("content", content))
    rootfs = {"type": "layers", "diff_ids": [digest(layer)]}
    config = json.dumps({"os": "linux", "architecture": architecture(), "rootfs": rootfs}).encode()
    blob = registry.layer(gzip.compress(layer))
    body = json.loads(manifest_of(config, [blob]))
    body["config"]["mediaType"] = OCI_CONFIG
    registry.add(tag, json.dumps(body).encode(), body["mediaType"])
    return registry.add_blob(config)


@asynccontextmanager
async def image_sources(
    images: ImageStore, root: Path
) -> AsyncIterator[tuple[ImageSources, FaultyRegistry]]:
    """The image sources of a node, and a registry at the public address that also stands in for Docker Hub."""
    clock = SystemClock()
    async with running(FaultyRegistry(PUBLIC)) as registry:
        hub = root / "certs.d" / "docker.io"
        hub.mkdir(parents=True)
        (hub / "hosts.toml").write_text(f'server = "{registry.url}"\n')
        settings = RegistrySettings(config_path=(hub.parent,))
        client = partial(Registries, settings, clock, random.Random(0))
        async with client() as registries:
            puller = Puller(images, registries)
            supply = ImageSupply(images.catalog, registries, puller)
            sources = ImageSources(
                store=images,
                registries=registries,
                puller=puller,
                supply=supply,
                named=NamedImages(images, registries, puller, supply),
                filtered_registries=lambda: client(address_filter=address_filter()),
            )
            yield sources, registry


@dataclass
class ConfinedNode:
    node: Node
    """Its client is unrestricted."""
    client: Client
    registry: FaultyRegistry
    callers: list[Caller]

    def headers(self, caller: Caller) -> dict[str, str]:
        self.callers.append(caller)
        return {"X-Test-Caller": str(len(self.callers) - 1)}

    async def send(
        self,
        caller: Caller,
        request: str,
        body: object = None,
        headers: Mapping[str, str] | None = None,
        **query: str,
    ) -> tuple[int, str]:
        """``request`` is a method and a path; a body other than bytes is sent as JSON."""
        method, path = request.split()
        content = {"data": body} if isinstance(body, bytes) else {"json": body}
        sent = {**self.headers(caller), **(headers or {})}
        async with self.client.request(
            method, path, params=query or None, headers=sent, timeout=ClientTimeout(4), **content
        ) as answer:
            return answer.status, (await answer.read()).decode(errors="replace")


@asynccontextmanager
async def confined_node(root: Path) -> AsyncIterator[ConfinedNode]:
    callers: list[Caller] = []
    async with (
        local_node(root, lambda: sources, address_filter) as node,
        image_sources(node.images, root) as (sources, registry),
    ):
        endpoints = as_caller(node.endpoints, lambda it: callers[int(it.headers["X-Test-Caller"])])
        async with api_client(endpoints) as client:
            yield ConfinedNode(node, client, registry, callers)
