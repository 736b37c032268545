"""Starts the server on loopback, prints login links, and opens the browser."""

import asyncio
import os
import shlex
import signal
import sys
import tempfile
import threading
import webbrowser
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from aiohttp import web

from cli.swarmctl.client import Client
from cli.swarmctl.dashboard.server import Dashboard
from cli.swarmctl.dashboard.sessions import CODE_SECONDS
from cli.swarmctl.errors import failure
from cli.swarmctl.output.display import echo
from common.system.clock import SystemClock

LOOPBACK = "127.0.0.1"
SHUTDOWN_SECONDS = 0.1


def run(client: Client, port: int, program: Sequence[str], *, read_only: bool, opens: bool) -> None:
    """Serves the dashboard until Ctrl-C or SIGTERM."""

    async def serve() -> None:
        dashboard = Dashboard(client, SystemClock(), shlex.join(program), read_only=read_only)
        runner = web.AppRunner(
            dashboard.application(), access_log=None, shutdown_timeout=SHUTDOWN_SECONDS
        )
        await runner.setup()
        with ExitStack() as cleanup:
            try:
                address = await _listen(runner, port)

                def link() -> str:
                    return f"http://{address}/#login={dashboard.sessions.new_code()}"

                _announce(link, read_only=read_only)
                if opens and _has_browser():
                    page = cleanup.enter_context(redirect_page(link()))
                    threading.Thread(target=webbrowser.open, args=(page,), daemon=True).start()
                await _until_terminated()
            finally:
                await runner.cleanup()

    asyncio.run(serve())


async def _listen(runner: web.AppRunner, port: int) -> str:
    try:
        await web.TCPSite(runner, LOOPBACK, port).start()
    except OSError as error:
        reason = os.strerror(error.errno) if error.errno else error
        raise failure(
            f"cannot listen on {LOOPBACK}:{port}: {reason}; choose another --port"
        ) from None
    return f"{LOOPBACK}:{runner.addresses[0][1]}"


async def _until_terminated() -> None:
    terminated = asyncio.Event()
    with suppress(NotImplementedError):  # on Windows
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, terminated.set)
    await terminated.wait()


def _announce(link: Callable[[], str], *, read_only: bool) -> None:
    """Prints a link, and another one for each line of input."""
    loop = asyncio.get_running_loop()

    def show() -> None:
        echo(link())
        sys.stdout.flush()

    def read_input() -> None:
        with suppress(OSError, RuntimeError):  # there is no input, or the command is exiting
            while data := os.read(0, 1024):
                if b"\n" in data:
                    loop.call_soon_threadsafe(show)

    kind = "read-only dashboard" if read_only else "dashboard"
    echo(
        f"The {kind} is running. This link logs in once, within {CODE_SECONDS / 60:.0f} minutes:",
        err=True,
    )
    show()
    echo("Press Enter for another link, or Ctrl-C to stop.", err=True)
    if hasattr(signal, "SIGTTIN"):  # in the background, reading the terminal would stop the process
        signal.signal(signal.SIGTTIN, signal.SIG_IGN)
    threading.Thread(target=read_input, daemon=True).start()


def _has_browser() -> bool:
    """A desktop's browser, or the one that the user has named. Root gets none by default."""
    if os.environ.get("BROWSER"):
        return True
    if hasattr(os, "geteuid") and os.geteuid() == 0:
        return False
    has_display = bool(os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY"))
    return has_display or sys.platform in ("darwin", "win32")


@contextmanager
def redirect_page(link: str) -> Iterator[str]:
    """The URL of a private file that leads to the link: every user can read a browser's command line."""
    with tempfile.TemporaryDirectory(prefix="swarmctl-") as directory:
        page = Path(directory, "dashboard.html")
        page.write_text(f'<!doctype html><meta http-equiv="refresh" content="0;url={link}">\n')
        yield page.as_uri()
