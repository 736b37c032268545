"""swarmd works on a Python that was built with an old C library and old kernel headers, as by conda-forge."""

import os
import signal
import subprocess

import pytest

from cli.lab import processes
from common.system.pidfd import pidfd_open, pidfd_send_signal
from worker.build.copy_files import _copy_content
from worker.images.readable import _is_cached
from worker.kernel.syscalls import memfd_create
from worker.network.encryption.userspace import _spawn_detached
from worker.shim.reexec import read_memory, write_memory


@pytest.fixture(autouse=True)
def without_optional_calls(monkeypatch):
    for name in ("memfd_create", "MFD_CLOEXEC", "pidfd_open", "copy_file_range", "RWF_NOWAIT"):
        monkeypatch.delattr(os, name, raising=False)
    monkeypatch.delattr(signal, "pidfd_send_signal", raising=False)


def test_only_the_state_of_a_shim_stays_open_across_exec():
    private, state = memfd_create("private"), write_memory({"a": 1}, [])
    assert (os.get_inheritable(private), os.get_inheritable(state)) == (False, True)
    assert read_memory(state) == {"a": 1}
    os.close(private)


def test_a_process_is_signalled_through_a_pidfd():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        descriptor = pidfd_open(child.pid)
        processes.kill(child.pid, lambda _pid: True)
        assert child.wait(30) == -signal.SIGKILL
    with pytest.raises(ProcessLookupError):
        pidfd_send_signal(descriptor, 0)
    os.close(descriptor)


def test_a_large_file_is_copied(tmp_path):
    data = os.urandom(3 << 20)
    (tmp_path / "source").write_bytes(data)
    with (tmp_path / "source").open("rb") as source, (tmp_path / "copy").open("wb") as copy:
        _copy_content(source.fileno(), copy.fileno(), len(data))
    assert (tmp_path / "copy").read_bytes() == data


def test_a_blob_is_read_in_a_thread(tmp_path):
    (tmp_path / "blob").write_bytes(b"data")
    with (tmp_path / "blob").open("rb") as blob:
        assert not _is_cached(blob.fileno(), 0, 4)


def test_a_program_is_detached_without_setsid(monkeypatch):
    spawn = os.posix_spawn

    def without_setsid(*arguments, **options):
        if options.get("setsid"):
            raise NotImplementedError("posix_spawn: setsid unavailable on this platform")
        return spawn(*arguments, **options)

    monkeypatch.setattr(os, "posix_spawn", without_setsid)
    pid = _spawn_detached(["/bin/true"], {}, (0, 1, 2))
    assert os.getpgid(pid) == pid
    assert os.waitpid(pid, 0) == (pid, 0)
