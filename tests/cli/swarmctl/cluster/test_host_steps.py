"""Inspecting a host on which an installer is still running."""

import fcntl
import subprocess
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest

from cli.swarmctl.cluster.host_steps import inspect_host, self_test
from cli.swarmctl.cluster.release import REMOTE, Release, _archive, own_release
from worker.dataplane.self_test import FAILED

LOCK = "/run/swarmd-install.lock"


class LocalShell:
    """Runs the scripts on this machine, with another lock file."""

    def __init__(self, lock: Path) -> None:
        self.lock, self.scripts = lock, 0

    def run(self, line: str) -> str:
        done = subprocess.run(["sh"], input=line, capture_output=True, text=True, check=True)
        return done.stdout.strip()

    def run_script(self, script: str, *, seconds: float) -> str:
        self.scripts += 1
        return self.run(script.replace(LOCK, str(self.lock)))


def release_with_fixed_facts() -> Release:
    """Keeps the script up to its first fact, so that nothing of this machine is inspected."""
    path, own = f"{REMOTE}/facts.sh", own_release()
    facts = "share_port 1", "free_kib_programs 1", "free_kib_data 1", "complete yes"
    script = own.text(path).partition("fact hostname")[0] + "".join(f"fact {f}\n" for f in facts)
    return Release(dict.fromkeys(own.files, b"") | {path: script.encode()}, "", b"")


def test_an_idle_host_runs_the_script_once(tmp_path: Path) -> None:
    shell, waits = LocalShell(tmp_path / "lock"), []
    shell.lock.touch()
    inspect_host(shell, release_with_fixed_facts(), lambda: waits.append(True))
    assert (shell.scripts, waits) == (1, [])


def test_a_running_installer_is_reported_and_awaited(tmp_path: Path) -> None:
    shell = LocalShell(tmp_path / "lock")
    with shell.lock.open("w") as installer:
        fcntl.flock(installer, fcntl.LOCK_EX)
        finish = threading.Timer(0.2, installer.close)
        facts = inspect_host(shell, release_with_fixed_facts(), finish.start)
        assert installer.closed
    finish.join()
    assert (shell.scripts, facts.share_port) == (2, 1)


def test_the_installer_takes_the_same_lock() -> None:
    assert LOCK in own_release().text(f"{REMOTE}/run_installer.sh")


@pytest.mark.parametrize(("code", "expected"), [(0, ""), (1, ""), (FAILED, "run `this`")])
def test_only_a_failed_self_test_is_a_problem(code: int, expected: str) -> None:
    def run(line: str, data: bytes, *, seconds: float) -> str:
        return subprocess.check_output(["sh", "-c", line], input=data, timeout=seconds).decode()

    script = "scripts/requirements.sh"
    files = {
        script: (Path(__file__).parents[4] / script).read_bytes(),
        "worker/dataplane/self_test.py": f"print('run `this`'); raise SystemExit({code})".encode(),
    }
    assert self_test(SimpleNamespace(run=run), Release(files, "", _archive(files))) == expected
