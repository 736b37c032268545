"""The parent gets the interpreter back only from a child that has suspended it."""

import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from worker.kernel import vfork

pytestmark = pytest.mark.skipif(not vfork.IS_SUPPORTED, reason="needs glibc on x86-64 or arm64")
PROGRAM = """
import os
from worker.kernel import vfork
sibling = vfork.Vfork(0)
sibling.clone(-1)
seen = [sibling.is_child]
try:
    {}
except (OSError, ValueError) as error:
    seen.append(type(error).__name__)
    sibling.exit(9)
print(*seen, sibling.is_child, flush=True)
"""
ENDS = {
    "sibling.execve('/bin/sh', ['sh', '-c', 'exit $CODE'], {'CODE': '7'})": (7, "True False\n"),
    "sibling.execve('/missing', ['x'], {})": (9, "True FileNotFoundError False\n"),
    r"sibling.execve('/bin/sh', ['a\0b'], {})": (9, "True ValueError False\n"),
    "os.kill(os.getpid(), 9)": (-9, ""),
}


def wait_for(look):
    deadline = time.monotonic() + 30
    while not (found := look()):
        assert time.monotonic() < deadline
        time.sleep(0.005)
    return found


@pytest.mark.parametrize("end", ENDS)
def test_the_end_of_a_child(tmp_path, end):
    path = tmp_path / "pid"
    path.write_bytes(bytes(vfork.PID_BYTES))
    command = [sys.executable, "-c", PROGRAM.format(end)]
    with (
        path.open("r+b") as file,
        subprocess.Popen(command, stdin=file, stdout=subprocess.PIPE, text=True) as parent,
    ):
        try:
            _, status = os.waitpid(wait_for(lambda: int.from_bytes(path.read_bytes(), "little")), 0)
            wchan = Path(f"/proc/{parent.pid}/wchan")
            wait_for(lambda: parent.poll() is not None or "futex" in wchan.read_text())
        finally:
            parent.kill()
        assert (os.waitstatus_to_exitcode(status), parent.communicate()[0]) == ENDS[end]
        assert parent.returncode == min(ENDS[end][0], 0)


SELF_TEST = """
import os
from worker.kernel import vfork
vfork.SELF_TEST_SECONDS_MAX = {}
{}
print(vfork.passes_self_test(os.memfd_create("pid")))
try:
    print(os.waitpid(-1, os.WNOHANG))
except ChildProcessError:
    pass
"""


@pytest.mark.parametrize(
    "fault",
    [
        "",
        "vfork.Vfork.clone = lambda *_: os.kill(os.getpid(), 9)",
        "vfork.Vfork.exit = lambda *_: os.kill(os.getpid(), 9)",
        "vfork.Vfork.exit = lambda *_: vfork._LIBC.pause()",
    ],
    ids=["none", "parent dies", "child dies", "child hangs"],
)
def test_the_self_test_finds_a_fault_and_leaves_no_process(fault):
    command = [sys.executable, "-c", SELF_TEST.format(1 if fault else 30, fault)]
    assert subprocess.check_output(command, text=True, timeout=60).split() == [str(not fault)]
