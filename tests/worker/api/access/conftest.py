"""A node with a container, an image and a volume in each of the stacks shop and bank."""

import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from common.images.oci import DOCKER_LAYER_GZIP, Descriptor
from common.images.reference import parse_reference
from common.model.container_spec import ContainerSpec
from common.model.stack import STACK_LABEL
from tests.support.archives import digest, file, tar
from tests.support.confined_node import ConfinedNode, confined_node
from tests.support.local_node import Node
from worker.containers.record import ContainerConfig


async def add_image(node: Node, stack: str) -> None:
    """As a build does: a load would start an unpacker process."""
    layer = tar(file("content", f"{stack}-content".encode()))
    files, archive = node.root / "files", node.root / "blob"
    files.mkdir()
    archive.write_bytes(layer)
    blob = Descriptor(media_type=DOCKER_LAYER_GZIP, digest=digest(layer), size=len(layer))
    node.images.content.adopt_files(blob.digest, files, 1)
    node.images.content.blobs.add(blob.digest, archive)
    config = {
        "os": "linux",
        "config": {"Env": [f"BAKED={stack}-value"], "OnBuild": [f"ENV LATER={stack}-value"]},
        "history": [{"created_by": f"RUN |1 KEY={stack}-value make"}],
        "rootfs": {"type": "layers", "diff_ids": [blob.digest]},
    }
    name = parse_reference(f"{stack}-web:1")
    await node.images.add_built(json.dumps(config).encode(), [blob], [name])


@pytest.fixture
async def api(tmp_path: Path) -> AsyncIterator[ConfinedNode]:
    async with confined_node(tmp_path) as made:
        node = made.node
        for stack in ("shop", "bank"):
            await add_image(node, stack)
            labels = {STACK_LABEL: stack}
            await node.parts.volumes.create(f"{stack}_data", labels=labels)
            spec = ContainerSpec(
                image=f"{stack}-web:1", command=("serve",), env=(f"TOKEN={stack}-value",)
            )
            container = await node.engine.create(
                ContainerConfig(
                    name=f"{stack}_web.1", spec=spec, task_id=f"{stack}-task", labels=labels
                )
            )
            await node.engine.start(container.id)
        yield made
