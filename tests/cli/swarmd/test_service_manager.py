"""swarmd tells the service manager how it fares, and never waits for it."""

import logging
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from cli.swarmd.service_manager import READY, STOPPING, ServiceManager


@pytest.fixture
def listener(tmp_path: Path) -> Iterator[tuple[socket.socket, str]]:
    address = str(tmp_path / "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(address)
        listener.settimeout(5)
        yield listener, address


def test_each_state_is_one_datagram(listener: tuple[socket.socket, str]) -> None:
    receiver, address = listener
    manager = ServiceManager({"NOTIFY_SOCKET": address})
    manager.notify(READY)
    manager.notify(STOPPING)
    assert [receiver.recv(64), receiver.recv(64)] == [b"READY=1", b"STOPPING=1"]


def test_an_abstract_address_is_understood(tmp_path: Path) -> None:
    name = f"swarmd-test-{tmp_path.name}-{id(tmp_path)}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind("\0" + name)
        receiver.settimeout(5)
        ServiceManager({"NOTIFY_SOCKET": f"@{name}"}).notify(READY)
        assert receiver.recv(64) == b"READY=1"


def test_without_a_service_manager_nothing_is_told(caplog: pytest.LogCaptureFixture) -> None:
    ServiceManager({}).notify(READY)
    assert not caplog.records


def test_a_service_manager_that_is_gone_is_only_logged(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.WARNING):
        ServiceManager({"NOTIFY_SOCKET": str(tmp_path / "gone")}).notify(READY)
    assert [record.getMessage() for record in caplog.records] == [
        "cannot notify the service manager"
    ]


def test_one_that_does_not_read_is_not_waited_for(listener: tuple[socket.socket, str]) -> None:
    _, address = listener
    manager = ServiceManager({"NOTIFY_SOCKET": address})
    for _ in range(2000):  # more than the socket's queue holds
        manager.notify(READY)


@pytest.mark.parametrize(
    ("script", "expected"), [("echo stopping", True), ("echo degraded", False), ("exit 1", None)]
)
async def test_systemd_tells_a_shutdown_from_a_restart(tmp_path, monkeypatch, script, expected):
    (tmp_path / "systemctl").write_text(f"#!/bin/sh\n{script}\n")
    (tmp_path / "systemctl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    manager = ServiceManager({"NOTIFY_SOCKET": str(tmp_path / "notify")})
    assert await manager.is_host_shutting_down() is expected


@pytest.mark.parametrize(("runlevel", "expected"), [("shutdown", True), ("default", False)])
async def test_so_does_openrc(tmp_path, runlevel, expected):
    (tmp_path / "softlevel").write_text(runlevel)
    manager = ServiceManager({"RC_SVCNAME": "swarmd"}, tmp_path / "softlevel")
    assert await manager.is_host_shutting_down() is expected
    assert await ServiceManager({}, tmp_path / "softlevel").is_host_shutting_down() is None
