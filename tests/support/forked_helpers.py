"""Forks the unpacker and the volume transfer helpers from a server, to save their imports at each start.

They are real processes that run the same ``main``, with the same confinement. The integration tests execute them.
"""

import asyncio
import os
import resource
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from integration.support import fork_server

ROOT = Path(__file__).resolve().parents[2]
READ_BYTES = 64 * 1024
UNPACKER = "worker.images.unpacker.main"
MODULES = {
    f"{ROOT}/{module.replace('.', '/')}.py": module
    for module in (
        UNPACKER,
        "worker.volumes.transfer.main",
        "worker.volumes.standbys.helper.main",
        "worker.volumes.archives.main",
        "worker.volumes.clones.main",
    )
}

started: set[str] = set()
"""The modules that were started since tests/conftest.py last looked."""

_execute = asyncio.create_subprocess_exec
_FILE_SIZE_LIMIT = resource.getrlimit(resource.RLIMIT_FSIZE)


@dataclass(frozen=True)
class Helper:
    """The part of ``asyncio.subprocess.Process`` that the daemon uses."""

    process: fork_server.Forked
    stdout: asyncio.StreamReader
    stderr: asyncio.StreamReader

    @property
    def returncode(self) -> int | None:
        return self.process.poll()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()  # the test may end before the daemon waits

    async def wait(self) -> int:
        assert self.stderr.at_eof(), "this would block the event loop"
        return self.process.wait()

    async def communicate(self) -> tuple[bytes, bytes]:
        outputs = await self.stdout.read(), await self.stderr.read()
        await self.wait()
        return outputs


async def create_subprocess_exec(program: str, *words: str, **options: Any) -> Any:
    """Replaces asyncio's. Executes other programs, and helpers that must inherit a test's file size limit."""
    script = next((word for word in words if word in MODULES), None)
    if script is not None:
        started.add(MODULES[script])
    if script is None or resource.getrlimit(resource.RLIMIT_FSIZE) != _FILE_SIZE_LIMIT:
        return await _execute(program, *words, **options)
    limit = options.get("limit", READ_BYTES)
    (stdout, out_end), (stderr, err_end) = _pipe(limit), _pipe(limit)
    arguments = words[words.index(script) + 1 :]
    environment = {**options["env"], "PYTHONPATH": str(ROOT)}
    is_piped = options["stdout"] in (asyncio.subprocess.PIPE, asyncio.subprocess.DEVNULL)
    streams = (options["stdin"], out_end if is_piped else options["stdout"], err_end)
    try:
        process = fork_server.fork(program, MODULES[script], arguments, environment, streams)
    finally:
        os.close(out_end)
        os.close(err_end)
    return Helper(process, stdout, stderr)


def _pipe(limit: int) -> tuple[asyncio.StreamReader, int]:
    """A reader, and the descriptor that writes to it."""
    loop, reader = asyncio.get_running_loop(), asyncio.StreamReader(limit)
    ours, theirs = os.pipe()

    def read() -> None:
        if data := os.read(ours, READ_BYTES):
            reader.feed_data(data)
        else:
            loop.remove_reader(ours)
            os.close(ours)
            reader.feed_eof()

    loop.add_reader(ours, read)
    return reader, theirs
