"""Where a dump command runs, and for how long; integration/backups/test_consistency.py runs real ones."""

import asyncio
import os
from types import SimpleNamespace

import pytest

from common.errors import ConflictError, SystemFailureError
from common.model.backup import PartDump
from common.model.container_spec import ContainerSpec, FileTarget, SecretReference
from worker.agent.backups import dump
from worker.containers.record import ContainerState


class Node:
    """The engine of a node with the tasks old and new. A command prints forever."""

    def __init__(self) -> None:
        self.execs, self.entered, self.is_closed = self, [], False
        self.secrets = ()

    def all(self):
        return [self.get("old"), self.get("new")]

    def get(self, key):
        config = SimpleNamespace(task_id=key, name=key, spec=ContainerSpec(secrets=self.secrets))
        return SimpleNamespace(id=key, pid=os.getpid(), config=config, state=ContainerState.RUNNING)

    def create(self, container_id, _config):
        self.entered.append(container_id)
        return self.find("exec")

    def find(self, exec_id):
        return SimpleNamespace(id=exec_id, pid=0)

    async def start(self, _exec_id, *, detach):
        return self

    async def read(self):
        await asyncio.sleep(0.001)
        return 1, b"row"

    def close(self):
        self.is_closed = True


async def run(node: Node, task_id: str) -> None:
    async with asyncio.timeout(10):
        async for _ in dump.dump_output(
            PartDump(task_id=task_id, volume="data", command="x"), node
        ):
            pass


async def test_an_endless_dump_fails(monkeypatch):
    monkeypatch.setattr(dump, "DUMP_SECONDS_MAX", 0.01)
    node = Node()
    with pytest.raises(SystemFailureError, match="the dump command in new did not finish within"):
        await run(node, "new")
    assert (node.entered, node.is_closed) == (["new"], True)


async def test_a_dump_never_runs_in_another_task_with_the_volume():
    node = Node()
    with pytest.raises(ConflictError, match="its task with data has ended"):
        await run(node, "gone")
    assert node.entered == []


async def test_the_error_has_no_part_of_a_secret_even_if_the_container_exits(tmp_path):
    node, file, rest = Node(), tmp_path / "db", "." * (dump.ERROR_BYTES_MAX - 5)
    file.write_text("a-long-password-1")
    node.secrets = (
        SecretReference(secret_id="s", secret_name="db", file=FileTarget(name=str(file))),
    )
    pieces = iter([(2, b"db://a-long-pa"), (2, f"ssword-1{rest}".encode()), None])

    async def read():
        return next(pieces)

    async def wait(_exec_id):
        file.unlink()
        return SimpleNamespace(exit_code=1)

    node.read, node.wait = read, wait
    with pytest.raises(SystemFailureError) as raised:
        await run(node, "new")
    assert str(raised.value) == f"the dump command in new exited with status 1: <secret>{rest}"
