import asyncio
from types import SimpleNamespace

import pytest

from worker.build.layers import Layers


async def test_a_build_that_is_cancelled_while_it_creates_a_directory_leaves_none(tmp_path):
    assembler = SimpleNamespace(paths=lambda name: SimpleNamespace(directory=tmp_path / name))
    layers = Layers(None, None, assembler, None, lambda: "step")

    async def step():
        async with layers.directory():
            await asyncio.Event().wait()

    async with asyncio.TaskGroup() as group:
        task = group.create_task(step())
        await asyncio.sleep(0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
    assert list(tmp_path.iterdir()) == []
