"""What a node finds of paths, devices and ports, and when it reports."""

import asyncio
import socket
import threading
from types import SimpleNamespace

import pytest

from common.model.host_checks import CheckKind, CheckResult, HostCheck
from common.protocol.host_messages import CheckHost
from common.system.clock import SystemClock
from worker.agent import host_checker, host_probes
from worker.agent.host_probes import probe


def test_only_files_are_data(tmp_path):
    check = HostCheck(CheckKind.DATA, f"{tmp_path}/data")
    assert probe(check) is CheckResult.MISSING
    (tmp_path / "data/base").mkdir(parents=True)
    assert probe(check) is CheckResult.EMPTY
    (tmp_path / "data/base/1").touch()
    assert probe(check) is CheckResult.FILES


@pytest.mark.parametrize(
    ("kind", "subject", "result"),
    [
        (CheckKind.DATA, "/dev/null", CheckResult.PRESENT),
        (CheckKind.DEVICE, "/dev/null", CheckResult.PRESENT),
        (CheckKind.DEVICE, "example.com/none=0", CheckResult.MISSING),
        (CheckKind.GPUS, "9999", CheckResult.MISSING),
        (CheckKind.PATH, "/a\0b", CheckResult.MISSING),
    ],
)
def test_devices_and_odd_paths(kind, subject, result):
    assert probe(HostCheck(kind, subject)) is result


@pytest.mark.parametrize("address", ["", "127.0.0.1:"])
def test_a_port_of_another_program_is_in_use(address):
    with socket.create_server(("127.0.0.1", 0)) as server:
        check = HostCheck(CheckKind.PORT, f"{address}{server.getsockname()[1]}/tcp")
        assert probe(check) is CheckResult.IN_USE
    assert probe(check) is CheckResult.PRESENT


async def test_a_hung_mount_takes_one_thread_and_only_changes_are_reported(monkeypatch):
    released, calls, reports = threading.Event(), [], asyncio.Queue()
    loop, rounds = asyncio.get_running_loop(), asyncio.Queue()

    def hanging(check):
        calls.append(check.subject)
        if check.subject == "/hung":
            released.wait(30)
        else:
            loop.call_soon_threadsafe(rounds.put_nowait, None)
        return CheckResult.PRESENT

    monkeypatch.setattr(host_probes, "probe", hanging)
    monkeypatch.setattr(host_checker, "INTERVAL_SECONDS", 0.01)
    monkeypatch.setattr(host_checker, "ANSWER_SECONDS_MAX", 1.0)
    checker = host_checker.HostChecker(SystemClock())
    checker.handle(
        CheckHost(checks=tuple(HostCheck(CheckKind.PATH, path) for path in ("/hung", "/ok")))
    )
    async with asyncio.timeout(20), asyncio.TaskGroup() as group:
        tasks = [
            *map(
                group.create_task,
                (checker.run(), checker.report(SimpleNamespace(send=reports.put))),
            )
        ]
        assert [*(await reports.get()).results.values()] == [
            CheckResult.UNREADABLE,
            CheckResult.PRESENT,
        ]
        for _ in range(4):
            await rounds.get()
        assert (calls.count("/hung"), reports.qsize()) == (1, 0)
        released.set()
        assert {*(await reports.get()).results.values()} == {CheckResult.PRESENT}
        for task in tasks:
            task.cancel()
