"""The system's Chromium, driven by Playwright, and ``swarmctl dashboard`` as a process."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from playwright.sync_api import Browser, sync_playwright

from integration.support.host import REPOSITORY
from worker.kernel.syscalls import setns

SWARMCTL = (sys.executable, "-m", "cli.swarmctl.main")
OWN_NETWORK = Path("/proc/thread-self/ns/net")
CLONE_NEWNET = 0x40000000
BROWSERS = ("chromium", "chromium-browser")
SHELL_FIRST = ("chromium-headless-shell", *BROWSERS)
"""The shell has the same engine, and spends no CPU time on the browser's own interface."""
FLAGS = (
    "--disable-gpu",
    "--disable-quic",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-proxy-server",
    "--host-resolver-rules=MAP rebound.test 127.0.0.1, MAP shop.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
)
"""The browser reaches nothing but loopback. ``rebound.test`` stands for a name after DNS rebinding,
``shop.test`` for a route."""


@contextmanager
def chromium(network: Path = OWN_NETWORK, programs: Sequence[str] = BROWSERS) -> Iterator[Browser]:
    """A headless browser with an empty profile; its sandbox does not work for root."""
    program = next(filter(None, map(shutil.which, programs)), None)
    if program is None:
        pytest.skip("Chromium is not installed")
    with ExitStack() as stack:
        with _in_network(network):
            playwright = stack.enter_context(sync_playwright())
        browser = playwright.chromium.launch(
            executable_path=program, args=FLAGS, chromium_sandbox=os.geteuid() != 0
        )
        try:
            yield browser
        finally:
            browser.close()


@contextmanager
def _in_network(namespace: Path) -> Iterator[None]:
    """Processes that this thread starts meanwhile stay in that namespace."""
    with OWN_NETWORK.open() as own, namespace.open() as other:
        setns(other.fileno(), CLONE_NEWNET)
        try:
            yield
        finally:
            setns(own.fileno(), CLONE_NEWNET)


class Dashboard:
    """A running ``swarmctl dashboard``."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process
        self.link = self._read_link()
        self.address = self.link.partition("#")[0]

    def new_link(self) -> str:
        """Presses Enter."""
        assert self.process.stdin
        self.process.stdin.write("\n")
        self.process.stdin.flush()
        return self._read_link()

    def _read_link(self) -> str:
        assert self.process.stdout
        link = self.process.stdout.readline().strip()
        assert link, self.process.communicate()[1]
        return link


@contextmanager
def dashboard(
    connection: Sequence[str],
    *options: str,
    program: Sequence[str | Path] = SWARMCTL,
    directory: Path = REPOSITORY,
    environment: Mapping[str, str] | None = None,
) -> Iterator[Dashboard]:
    """Runs the command with these global flags. It must end on SIGTERM, and must not have logged an exception."""
    inherited = {key: value for key, value in os.environ.items() if key != "BROWSER"}
    with subprocess.Popen(
        [*program, *connection, "dashboard", *options],
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
        cwd=directory, env={**inherited, **(environment or {})},
    ) as process:  # fmt: skip
        try:
            yield Dashboard(process)
            process.terminate()
            errors = process.communicate(timeout=30)[1]
            assert process.returncode == 0, errors
            assert "Traceback" not in errors, errors
        finally:
            process.kill()
