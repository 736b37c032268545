"""Reads the file system of a build's result, for ``--output type=local`` and ``type=tar``."""

import os
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from worker.build.trees import with_tree
from worker.containerfs.helper import a_helper
from worker.containerfs.messages import TreeOrder, Work
from worker.images.spool import in_thread


class MergedLayers:
    """Implements ``worker.build.interfaces.BuiltFiles``."""

    def __init__(self, layers: Sequence[str], place: Path) -> None:
        """``layers`` are directories, topmost first; ``place`` is an empty directory for private mounts."""
        self._layers, self._place = layers, place

    @asynccontextmanager
    async def archive(self) -> AsyncIterator[AsyncIterator[bytes]]:
        """A tar archive, written by the helper process of ``docker export``."""
        top, *lower = self._layers
        order = TreeOrder(work=Work.EXPORT, upper=top, lower=tuple(lower), place=str(self._place))
        async with a_helper(order) as helper:
            await helper.line()
            yield helper.pieces()

    @asynccontextmanager
    async def root(self) -> AsyncIterator[int]:
        """A descriptor of the root directory. The mount behind it is in no namespace, and ends with it."""
        opened: list[int] = []

        def keep(root: int) -> None:
            opened.append(os.dup(root))

        try:
            await in_thread(lambda: with_tree(self._layers, keep, place=self._place))
            yield opened[0]
        finally:
            for descriptor in opened:
                await in_thread(os.close, descriptor)
