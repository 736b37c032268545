"""Reading the state of a real process."""

import os
import shutil
import signal
import subprocess

from common.system.process_stat import process_stat


def test_a_name_that_imitates_the_fields_is_skipped(tmp_path):
    program = tmp_path / os.fsdecode(b"a) R 1 \xff\n")
    program.symlink_to(shutil.which("cat"))
    with subprocess.Popen(["cat"], executable=program, stdin=subprocess.PIPE) as process:
        process.send_signal(signal.SIGSTOP)
        os.waitpid(process.pid, os.WUNTRACED)
        stat = process_stat(process.pid)
        process.kill()
    assert (stat.state, stat.parent) == ("T", os.getpid())
    assert process_stat(process.pid) is None


def test_cpu_ticks_are_user_and_system_time():
    def ticks():
        return round(sum(os.times()[:2]) * os.sysconf("SC_CLK_TCK"))

    assert ticks() <= process_stat(os.getpid()).cpu_ticks <= ticks()
