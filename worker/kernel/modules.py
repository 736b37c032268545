"""Loads kernel modules that are not loaded automatically, and names the packages of missing ones."""

import asyncio
import contextlib
import os
import platform
from collections.abc import Sequence
from pathlib import Path

LOAD_SECONDS_MAX = 10.0
"""Loading takes milliseconds; after this time swarmd continues without the module."""


BRIDGE_FILTER = Path("/proc/sys/net/bridge")
"""Settings of the module that shows bridged packets to nftables; in each network namespace its own."""
_MODULES = Path("/lib/modules")
_INSTALL = {
    "ubuntu": "apt-get install --reinstall linux-modules-{0} linux-modules-extra-{0}",
    "debian": "apt-get install --reinstall linux-image-{0}",
    "fedora": "dnf install kernel-modules-{0} kernel-modules-extra-{0}",
    "suse": "zypper install kernel-default",
}
"""By ``ID`` or ``ID_LIKE`` of os-release, for a kernel release. RHEL, Rocky Linux and AlmaLinux are like Fedora."""


def how_to_install(name: str) -> str:
    """What gives this host a module; "" stands for those that the kernel loads by itself."""
    try:
        system = platform.freedesktop_os_release()
    except OSError:
        system = {}
    family = f"{system.get('ID', '')} {system.get('ID_LIKE', '')}".split()
    installed = [path.parent.name for path in _MODULES.glob("*/kernel")]
    return install_advice(name, family, os.uname().release, installed)


def install_advice(name: str, family: Sequence[str], running: str, installed: Sequence[str]) -> str:
    """The same for a distribution, its running kernel, and the kernels whose modules are installed."""
    if installed and running not in installed:
        return f"the modules of the running kernel ({running}) are not installed, so reboot"
    command = next((_INSTALL[known] for known in family if known in _INSTALL), "")
    install = (
        f"run `{command.format(running)}`" if command else f"install all modules of Linux {running}"
    )
    # Under systemd, swarmd itself is not allowed to load modules.
    return f"{install}, then run `modprobe {name}`" if name else install


async def load_bridge_filter(settings: Path = BRIDGE_FILTER) -> None:
    """Loads br_netfilter. It stays off for the host's own bridges, and is on in other network namespaces."""
    if not _is_there(settings) and await load_module("br_netfilter", settings):
        _switch_off(settings)


async def load_module(name: str, shown_by: Path) -> bool:
    """Loads a module unless it is there; returns whether it is there now.

    Args:
        name: for modprobe; a host without that program has its modules built in, or has none.
        shown_by: a file that exists where the module is.
    """
    if _is_there(shown_by):
        return True
    with contextlib.suppress(FileNotFoundError, TimeoutError):
        process = await asyncio.create_subprocess_exec(
            "modprobe",
            "--quiet",
            name,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.DEVNULL,
        )
        try:
            async with asyncio.timeout(LOAD_SECONDS_MAX):
                await process.wait()
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()
    return _is_there(shown_by)


def _switch_off(settings: Path) -> None:
    for setting in settings.glob("bridge-nf-call-*"):
        setting.write_text("0\n")


def _is_there(shown_by: Path) -> bool:
    return shown_by.exists()
