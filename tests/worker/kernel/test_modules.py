"""Modules that are loaded only where they lack."""

from pathlib import Path

import pytest

from worker.kernel.modules import install_advice, load_bridge_filter, load_module


def program(directory: Path, text: str) -> None:
    path = directory / "modprobe"
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


async def test_what_is_there_is_not_loaded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    program(tmp_path, "exit 1")
    assert await load_module("any", tmp_path)


async def test_what_lacks_is_loaded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    program(tmp_path, f'touch "{tmp_path}/$2"')
    assert await load_module("shown", tmp_path / "shown")


async def test_a_host_that_has_neither_module_nor_modprobe_goes_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    assert not await load_module("any", tmp_path / "absent")


async def test_the_hosts_own_bridges_are_as_without_the_bridge_filter(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    settings = tmp_path / "bridge"
    called = settings / "bridge-nf-call-iptables"
    program(tmp_path, f'mkdir "{settings}"; echo 1 >"{called}"; echo 1 >"{settings}/other"')
    await load_bridge_filter(settings)
    assert (called.read_text(), (settings / "other").read_text()) == ("0\n", "1\n")
    called.write_text("1\n")  # somebody wants it so
    await load_bridge_filter(settings)
    assert called.read_text() == "1\n"


@pytest.mark.parametrize(
    ("family", "installed", "expected"),
    [
        (
            "rocky rhel centos fedora",
            ["6.1"],
            "kernel-modules-extra-6.1`, then run `modprobe vxlan`",
        ),
        ("ubuntu debian", ["6.1", "6.2"], "linux-modules-extra-6.1"),
        ("debian", [], "linux-image-6.1"),
        ("opensuse-leap suse", ["6.1"], "zypper install kernel-default"),
        ("alpine", ["6.1"], "install all modules of Linux 6.1"),
        ("arch", ["6.2"], "so reboot"),
    ],
)
def test_the_advice_fits_the_distribution(family: str, installed: list[str], expected: str) -> None:
    assert expected in install_advice("vxlan", family.split(), "6.1", installed)
