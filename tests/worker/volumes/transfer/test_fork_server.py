"""Helpers that a real fork server starts."""

import asyncio
import os
import signal
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from common.aio.readable import until_readable
from common.system.descriptors import closing_fd
from common.system.pidfd import pidfd_open
from tests.support.forked_helpers import ROOT
from worker.volumes.transfer import fork_client
from worker.volumes.transfer.helper import start_helper
from worker.volumes.transfer.space import DiskFullError

PROGRAM = """
import os, signal, sqlite3, sys
sys.path.append({root!r})
from worker.volumes.transfer.fork_server import serve_forks
from worker.volumes.transfer.process import run_helper, say

def work(_connection):
    index = sqlite3.connect("")
    index.executescript("PRAGMA cache_size = 1; CREATE TABLE t AS SELECT zeroblob(500000)")
    say(pid=os.getpid(), parent=os.getppid())
    exec(sys.argv[1])

def main():
    return run_helper(work, is_source=False)

sys.exit(serve_forks(main, {idle_seconds}) if sys.argv[1:] == ["serve"] else main())
"""


def write_program(directory, idle_seconds=30):
    path = directory / "main.py"
    path.write_text(PROGRAM.format(root=str(ROOT), idle_seconds=idle_seconds))
    return path


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    return write_program(tmp_path_factory.mktemp("forks"))


@asynccontextmanager
async def started(program, code="signal.pause()", *, scratch=None, is_forked=True):
    scratch = scratch or program.parent
    async with (
        asyncio.timeout(30),
        start_helper(program, code, scratch=scratch, is_forked=is_forked) as helper,
    ):
        line = await helper.next_line()
        yield helper, line["pid"], line["parent"]


def server_of(program):
    [server] = [found for words, found in fork_client._servers.items() if str(program) in words]
    return server


def is_running(pid):
    try:
        return "zombie" not in Path(f"/proc/{pid}/status").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return False


def confinement(pid):
    status = Path(f"/proc/{pid}/status").read_text().splitlines()
    privileges = [line for line in status if line.startswith(("Cap", "NoNewPrivs"))]
    files = [str(link.readlink()) for link in Path(f"/proc/{pid}/fd").iterdir()]
    channels = sum(name.startswith(("socket:", "pipe:")) for name in files)
    unlinked = {Path(name).parent for name in files if name.endswith("(deleted)")}
    return privileges, Path(f"/proc/{pid}/limits").read_text(), channels, unlinked


async def test_one_server_forks_helpers_that_end_with_their_contexts(program):
    async with started(program) as (_, first, server):
        async with started(program) as (_, second, parent):
            assert parent == server != os.getpid()
        assert (is_running(first), is_running(second)) == (True, False)
    assert (is_running(first), is_running(server)) == (False, True)


async def test_a_forked_helper_has_the_limits_and_scratch_of_an_executed_one(program, tmp_path):
    async with (
        started(program),
        started(program, scratch=tmp_path) as (_, forked, _),
        started(program, scratch=tmp_path, is_forked=False) as (_, executed, _),
    ):
        assert confinement(forked) == confinement(executed)
        assert confinement(forked)[-1] == {tmp_path}


@pytest.mark.parametrize(
    ("code", "text", "is_full"),
    [
        ("raise OSError(28, 'full')", "", True),
        ("raise OSError('broken')", "cannot copy the volume: broken", False),
        ("1 / 0", "ZeroDivisionError", False),
        ("os.kill(os.getpid(), 9)", "the helper ended", False),
    ],
)
async def test_errors_reach_the_daemon(program, code, text, is_full):
    async with started(program, code) as (helper, _, _):
        error = await helper.error()
    assert text in error.message
    assert isinstance(error, DiskFullError) == is_full


async def test_a_killed_server_ends_its_helpers_and_is_replaced(program):
    async with started(program) as (helper, pid, server):
        os.kill(server, signal.SIGKILL)
        assert "the helper ended" in (await helper.error()).message
        assert not is_running(pid)
    server_of(program)[0].join(30)
    async with started(program) as (_, _, parent):
        assert parent not in (server, os.getpid())


async def test_the_helper_is_executed_if_the_server_exits_with_the_request_unread(program):
    async with started(program) as (_, _, server):
        os.kill(server, signal.SIGSTOP)
    asyncio.get_running_loop().call_soon(os.kill, server, signal.SIGKILL)
    async with started(program) as (_, _, parent):
        assert parent == os.getpid()
    server_of(program)[0].join(30)


async def test_helpers_end_when_the_daemon_disconnects(tmp_path):
    async with started(program := write_program(tmp_path)) as (_, pid, _):
        with closing_fd(pidfd_open(pid)) as pidfd:
            server_of(program)[1].close()
            await until_readable(pidfd)
        assert not is_running(pid)


async def test_the_server_outlasts_an_upgrade_and_exits_only_when_idle(tmp_path):
    program = write_program(tmp_path, idle_seconds=0.05)
    code = "import time; time.sleep(0.1); say(); signal.pause()"
    async with started(program, code) as (helper, _, server):
        await helper.next_line()
        program.write_text("import half_installed")
        async with started(program) as (_, _, parent):
            assert parent == server
    server_of(program)[0].join(30)
    assert not Path(f"/proc/{server}").exists()
    async with start_helper(program, scratch=tmp_path, is_forked=True) as helper:
        assert "half_installed" in (await helper.error()).message


@pytest.mark.parametrize("moment", ["before", "after_in_parent"])
async def test_a_server_that_stops_at_a_fork_is_replaced(tmp_path, monkeypatch, moment):
    program = write_program(tmp_path)
    stop = (
        f"import os; os.register_at_fork({moment}=lambda: os.kill(os.getpid(), {signal.SIGSTOP:d}))"
    )
    program.write_text(stop + program.read_text())
    with monkeypatch.context() as patched:
        patched.setattr(fork_client, "FORK_SECONDS_MAX", 1.0)
        async with started(program) as (_, _, parent):
            assert parent == os.getpid()
    _, _, stopped = server_of(program)
    async with started(write_program(tmp_path)) as (_, _, parent):
        assert parent not in (stopped.pid, os.getpid())
    assert stopped.wait(30) == -signal.SIGKILL


async def test_a_server_that_is_busy_starting_is_kept(tmp_path, monkeypatch):
    """It spins until the daemon has found it runnable."""
    program, seen = write_program(tmp_path), tmp_path / "seen"
    spinning = tmp_path / "spinning"
    spin = f"import os\nos.mkdir({str(spinning)!r})\nwhile not os.path.exists({str(seen)!r}): pass"
    program.write_text(spin + program.read_text())
    process_stat = fork_client.process_stat

    def observed(pid):
        stat = process_stat(pid)
        if spinning.exists() and stat.state == "R":
            seen.touch()
        return stat._replace(state="R")  # its imports may also wait for the disk

    monkeypatch.setattr(fork_client, "FORK_SECONDS_MAX", 0.1)
    monkeypatch.setattr(fork_client, "BUSY_PERIODS_MAX", 300)
    monkeypatch.setattr(fork_client, "process_stat", observed)
    async with started(program) as (_, _, parent):
        assert parent == server_of(program)[2].pid
