"""The logs of removed tasks on disk, and as the agent sends them."""

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from common.model.log_holder import RETENTION_SECONDS
from common.model.task import CloneMode, Task
from common.protocol.messages import LogLine, LogRequest, RemovedTasks
from tests.support.stepped_clock import YEAR, SteppedClock
from worker.agent.log_history import LogHistory
from worker.runtime.bundle import LogOptions
from worker.task_logs.archive import LogArchive
from worker.task_logs.keeper import TaskLogs

WEB = RemovedTasks(key="/web", node_ids=("n1",), tasks_max=10)
SECOND = 10**9


class Disk:
    def __init__(self, root: Path) -> None:
        self.root, self.clock = root, SteppedClock()
        self.kept = root / "task-logs"
        self.restart()

    def restart(self) -> None:
        self.archive = LogArchive(self.kept, self.clock, self.clock)

    async def remove(self, task_id: str, *files: list[int], **fields) -> None:
        """A task that wrote its id at these seconds; its newest file is first."""
        paths = [self.root / (f"c.log.{n}" if n else "c.log") for n in range(len(files))]
        for path, moments in zip(paths, files, strict=True):
            path.write_text("".join(f"{at * SECOND} o {task_id}{at}\n" for at in moments))
        task = Task(id=task_id, service_id="s1", service_name="web", slot=1, node_id="n1")
        log = LogOptions(path=str(paths[0]), driver="local", attributes={"tag": task_id})
        await self.archive.add(replace(task, **fields), log, min(files[-1], default=0))
        for path in paths:
            path.unlink()

    async def read(self, wanted=WEB, present=(), **more) -> list[str]:
        """Announcements as ``+ID``, lines, and errors."""
        got: list[str] = []
        errors: list[str] = []

        async def lines_of(task_id):
            for at in dict(present)[task_id]:
                yield LogLine(task_id=task_id, stream="stdout", at=at, data=b"live%d" % at)

        async def put(line):
            text = line.data.decode().strip() + "".join(line.attributes.values())
            got.append(f"+{line.task_id}" if line.removed else text)

        request = LogRequest(request_id="r", task_ids=tuple(dict(present)), removed=wanted, **more)
        await LogHistory(request, errors).send(lines_of, lambda: self.archive, "n1", put)
        return got + errors


@pytest.fixture
def disk(tmp_path):
    return Disk(tmp_path)


async def test_present_and_removed_tasks_are_merged_in_time_order(disk):
    await disk.remove("b", [20, 40])
    await disk.remove("a", [30], [10])
    disk.restart()
    lines = ["+a", "+b", "a10", "b20", "live25", "a30", "b40"]
    assert await disk.read(present={"p": [25]}) == lines
    assert await disk.read(since_ns=25 * SECOND) == ["+a", "+b", "a30", "b40"]
    assert await disk.read(until_ns=15 * SECOND) == ["+a", "a10"]
    assert await disk.read(tail=1, details=True) == ["+a", "+b", "a30a", "b40b"]
    cut = "only the last 1 removed tasks on node n1 were read"
    assert await disk.read(replace(WEB, tasks_max=1)) == ["+b", "b20", "b40", cut]


async def test_a_task_is_read_once_while_it_is_being_removed(disk):
    await disk.remove("a", [10])
    await disk.remove("a", [10])
    assert await disk.read(present={"a": [10]}) == ["live10"]
    assert await disk.read(present={"a": []}) == ["+a", "a10"]


async def test_only_the_selected_tasks_are_read(disk):
    await disk.remove("a", [10], run=1)
    await disk.remove("b", [20], slot=2, service_id="recreated", run=1)
    await disk.remove("c", [30], service_labels={"com.docker.stack.namespace": "other"})
    await disk.remove("d", [40], node_id="in-another-swarm")
    await disk.remove("silent", [])
    assert await disk.read() == ["+a", "+b", "a10", "b20"]
    assert await disk.read(replace(WEB, slot="2")) == ["+b", "b20"]
    assert await disk.read(replace(WEB, task_id="a")) == ["+a", "a10"]
    assert await disk.read(replace(WEB, run=1, service_id="s1")) == ["+a", "a10"]
    assert await disk.read(replace(WEB, node_ids=())) == []


async def test_what_a_power_cut_has_damaged_is_deleted(disk):
    for task_id in "abcde":
        await disk.remove(task_id, [10])
    (disk.kept / "a/record").unlink()
    (disk.kept / "b/record").write_bytes(bytes(40))
    (disk.kept / "c/record").write_bytes(b"")
    (disk.kept / "d/log").unlink()
    (disk.kept / "stray").touch()
    disk.restart()
    assert await disk.read() == ["+e", "e10"]
    assert [one.name for one in disk.kept.iterdir()] == ["e"]


async def test_a_disk_that_refuses_costs_only_the_log(disk, caplog, monkeypatch):
    def refuse(*_):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(Path, "write_bytes", refuse)
    await disk.remove("a", [10])
    assert "cannot keep the log of a removed task" in caplog.text
    assert not [*disk.kept.iterdir()]


async def test_nothing_is_left_or_loaded_after_seven_days(disk):
    await disk.remove("a", [10])
    assert disk.kept.stat().st_mode & 0o077 == 0
    await disk.clock.advance(RETENTION_SECONDS)
    running = asyncio.create_task(disk.archive.run())
    await asyncio.sleep(0)
    assert await disk.archive.usage() == []
    running.cancel()
    assert TaskLogs(disk.kept, lambda _: LogOptions(path=""), disk.clock).archive is None


async def test_a_log_keeps_its_owner_and_is_found_without_its_service(disk):
    await disk.remove("a1", [1])
    await disk.remove("b1", [2], clone_mode=CloneMode.ISOLATED, log_owner="clone")
    await disk.remove("c1", [3], clone_mode=CloneMode.ISOLATED)
    disk.restart()
    records = await disk.archive.find(WEB, "n1", 0)
    assert [record.log_owner for record in records] == ["", "clone", None]
    assert await disk.read(replace(WEB, key="", task_id="b")) == ["+b1", "b12"]
    assert await disk.read(replace(WEB, key="")) == []


@pytest.mark.parametrize("error", [YEAR, -YEAR])
async def test_a_log_stays_for_seven_days_despite_reboots_and_a_wrong_clock(disk, error):
    await disk.remove("a", [10])
    disk.clock.error, counts = error, []
    for _ in range(8):
        disk.restart()
        running = asyncio.create_task(disk.archive.run())
        await asyncio.sleep(0)
        counts.append(len(await disk.archive.usage()))
        running.cancel()
        disk.clock.reboot()
        disk.clock.skip(RETENTION_SECONDS / 7)
    assert counts == [1] * 7 + [0]
    assert not [*disk.root.iterdir()]
