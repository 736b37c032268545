"""Finding the image of a FROM instruction."""

from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from common.errors import NotFoundError
from common.images.oci import Platform
from tests.support.local_node import local_node
from tests.support.privileges import needs_root
from worker.build.base_images import BaseImages
from worker.build.interfaces import BuildOptions, NoSecrets


@needs_root
async def test_a_failed_pull_names_the_platform_of_the_local_image(tmp_path: Path) -> None:
    puller = AsyncMock(**{"pull.side_effect": NotFoundError("no such image")})
    async with local_node(tmp_path) as node:
        await node.load("base:1")
        with pytest.raises(NotFoundError, match="the image on this node is for linux/"):
            await BaseImages(node.images, puller).find(
                "base:1",
                BuildOptions(),
                NoSecrets(),
                platform=Platform(architecture="s390x"),
                tell=lambda _: None,
            )
