"""Exec processes that borrow the spawner's memory are confined like the first process, and cannot block others."""

import asyncio
import json
import os
import signal
from pathlib import Path

import pytest

from common.errors import InvalidInputError, SystemFailureError
from integration.containers.test_spaces import REMAPPED
from integration.support.confinement_seen import NAMESPACES, fields_within, filter_of
from integration.support.runtime_world import BUSYBOX, lives_after_a_while
from worker.runtime.bundle import BundleMount, CgroupLimits, FurtherProcess, Namespaces
from worker.runtime.capabilities import DEFAULT_CAPABILITIES
from worker.runtime.seccomp_programs import seccomp_program

pytestmark = [
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root"),
    pytest.mark.skipif(not BUSYBOX.exists(), reason="needs busybox-static"),
]
STATUS = (
    "Umask",
    "Uid",
    "Gid",
    "Groups",
    "Cap",
    "NoNewPrivs",
    "Seccomp",
    "Spec",
    "SigBlk",
    "SigIgn",
    "Cpus",
)
FILES = (
    "cgroup",
    "limits",
    "oom_score_adj",
    "environ",
    "personality",
    "mountinfo",
    "attr/apparmor/current",
)
SLEEP = ("sleep", "1000")


async def probe(world, name, *argv, seconds=30):
    result = await world.client.exec(name, argv, timeout_seconds=seconds, output_max_bytes=4096)
    return result.code, result.output


async def start(world, name, **options):
    """The first exec process is forked, and those that follow it closely go to the spawner."""
    options.setdefault("seccomp", seccomp_program("", DEFAULT_CAPABILITIES))
    pid = await world.client.start(world.bundle(name, *SLEEP, **options))
    for _ in range(2):
        assert await probe(world, name, "echo", "well") == (0, b"well\n")
    return pid


def children(world, name):
    parent, found = world.supervisor(), set()
    for path in Path("/proc").glob("[0-9]*"):
        try:
            status = fields_within((path / "status").read_text())
        except (FileNotFoundError, ProcessLookupError):
            continue
        if (status["Name"], int(status["PPid"])) == (name, parent):
            found.add(int(path.name))
    return found


async def until(look):
    async with asyncio.timeout(30):
        while not (found := look()):
            await asyncio.sleep(0.01)
    return found


async def confinement(pid):
    home = Path(f"/proc/{pid}")
    await until(lambda: "(sleep) S" in (home / "stat").read_text())
    status = fields_within((home / "status").read_text())
    return {
        **{name: value for name, value in status.items() if name.startswith(STATUS)},
        **{name: (home / name).read_text() for name in FILES if (home / name).exists()},
        **{name: (home / "ns" / name).readlink() for name in NAMESPACES},
        **{name: (home / name).stat()[:3] for name in ("root", "cwd", "fd/0")},
        "descriptors": sorted(path.name for path in (home / "fd").iterdir()),
        "leads a session": os.getsid(pid) == pid,
        "filter": filter_of(pid),
    }


CONFINEMENTS = {
    "user": {"user": "app", "cwd": "/tmp", "env": ("KEY=sécret",), "no_new_privileges": True},
    "limits": {"oom_score_adj": 500, "ulimits": {"nofile": (50, 60)}},
    "powerless": {"capabilities": frozenset()},
    "remapped": {"namespaces": REMAPPED},
    "host-pids": {"namespaces": Namespaces(pid="host")},
    "default": {},
}


async def test_probes_and_execs_are_confined_like_the_first_process(world):
    """In one supervisor, so that a setting that stays in the spawner shows in the next container."""
    for name, options in CONFINEMENTS.items():
        first = await start(world, name, **options)
        spawned = await world.client.spawn(name, FurtherProcess(argv=SLEEP, detached=True))
        known = {first, spawned.pid}
        check = asyncio.create_task(probe(world, name, *SLEEP))
        [probing] = await until(lambda known=known: children(world, "sleep") - known)
        expected = await confinement(first)
        assert await confinement(probing) == expected, name
        assert await confinement(spawned.pid) == expected, name
        await world.client.kill(name)
        assert (await check, await spawned.wait()) == ((137, b""), 137)
        await world.client.wait(name)


async def test_concurrent_probes_get_their_own_results(world):
    await start(world, "a")
    checks = (probe(world, "a", "sh", "-c", f"echo {code}; exit {code}") for code in range(50))
    assert await asyncio.gather(*checks) == [(code, b"%d\n" % code) for code in range(50)]
    assert await probe(world, "a", "true", "x" * 100_000) == (0, b"")


async def test_errors_are_reported(world):
    await start(world, "a")
    await probe(world, "a", "sh", "-c", "echo text > /tmp/x; chmod +x /tmp/x")
    assert await probe(world, "a", "/tmp/x") == (126, b"exec /tmp/x: exec format error")
    assert (await probe(world, "a", "missing"))[0] == 127
    with pytest.raises(InvalidInputError, match="unable to find user nobody"):
        await world.client.spawn("a", FurtherProcess(argv=SLEEP, user="nobody"))
    assert await probe(world, "a", "true") == (0, b"")


def killing(call):
    rules = [{"names": [call], "action": "SCMP_ACT_KILL_PROCESS"}]
    profile = json.dumps({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": rules})
    return seccomp_program(profile, DEFAULT_CAPABILITIES)


async def test_tracers_and_strict_filters_get_a_fork(world):
    await start(world, "tracer", capabilities=DEFAULT_CAPABILITIES | {"CAP_SYS_PTRACE"})
    for call in ("rt_sigprocmask", "getppid"):
        await start(world, call, seccomp=killing(call))
    assert not children(world, "swarmd-spawner")
    await start(world, "other", seccomp=killing("reboot"))
    assert children(world, "swarmd-spawner")


@pytest.mark.parametrize("number", [signal.SIGSTOP, signal.SIGKILL, signal.SIGSEGV])
async def test_a_container_that_signals_entering_processes_fails_only_its_own(world, number):
    await start(world, "a")
    script = f"echo ready; while :; do kill -{number:d} -1 2>&-; done"
    await world.client.start(world.bundle("b", "sh", "-c", script))
    await until(lambda: world.lines("b"))
    for _ in range(4):
        hostile = probe(world, "b", *SLEEP, seconds=0.1 if number == signal.SIGSTOP else 30)
        theirs, ours = await asyncio.gather(
            hostile, probe(world, "a", "echo", "well"), return_exceptions=True
        )
        assert ours == (0, b"well\n")
        code = -1 if number == signal.SIGSTOP else 128 + number
        assert theirs == (code, b"") or f"exited with code {code}" in str(theirs)


async def test_a_throttled_child_outlives_the_spawner(world, tmp_path):
    """Its set-up needs several periods of its CPU quota."""
    passwd = tmp_path / "passwd"
    passwd.touch()
    await start(world, "a", mounts=(BundleMount(target="/etc/passwd", source=str(passwd)),))
    [spawner] = children(world, "swarmd-spawner")
    passwd.write_text("x:10:0:::\n" * 100_000)
    await world.client.limit("a", CgroupLimits(cpu_quota_us=1000, cpu_period_us=500_000))
    check = asyncio.create_task(probe(world, "a", "echo", "late"))
    await start(world, "b")
    assert not await lives_after_a_while(spawner)
    assert not check.done()
    await world.client.limit("a", CgroupLimits())
    assert await check == (0, b"late\n")


async def test_a_full_container_fails_only_its_own_probes(world):
    await start(world, "a")
    await start(world, "b")
    await world.client.limit("b", CgroupLimits(pids=1))
    try:
        _, output = await probe(world, "b", "sh", "-c", "sleep 0 & wait")
    except SystemFailureError as error:  # Only cgroup v2 refuses the process itself.
        output = error.message.encode()
    assert b"Resource temporarily unavailable" in output
    assert await probe(world, "a", "true") == (0, b"")


async def test_a_killed_spawner_is_replaced(world):
    await start(world, "a")
    [spawner] = children(world, "swarmd-spawner")
    os.kill(spawner, signal.SIGKILL)
    assert not await lives_after_a_while(spawner)
    for _ in range(2):
        assert await probe(world, "a", "true") == (0, b"")
    assert children(world, "swarmd-spawner") - {spawner}


async def test_a_stopped_spawner_holds_up_only_its_own_order(world):
    await start(world, "a")
    [spawner] = children(world, "swarmd-spawner")
    os.kill(spawner, signal.SIGSTOP)
    held, queued = (asyncio.create_task(probe(world, "a", "true")) for _ in range(2))
    assert await queued == (0, b"")
    assert not held.done()
    os.kill(spawner, signal.SIGCONT)
    assert await held == (0, b"")
