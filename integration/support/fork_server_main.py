"""The program of a fork server (``fork_server.py``). It also serves earlier releases, so it imports nothing of ours."""

import atexit
import contextlib
import ctypes
import dataclasses
import functools
import gc
import importlib
import importlib.util
import io
import json
import os
import pkgutil
import runpy
import select
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

SWARMD, SWARMCTL = "cli.swarmd.main", "cli.swarmctl.main"
PRELOADED = {
    SWARMD: ("common.pki", "manager.api", "worker.api", "worker.build"),
    SWARMCTL: tuple(
        f"cli.swarmctl.{name}" for name in ("commands", "compose", "containers", "images", "output")
    ),
}
"""Packages whose modules a program imports on first use, and that most tests use."""
LIBRARIES = {SWARMD: ("cryptography.hazmat.backends.openssl", "encodings.idna")}
"""The same for single modules of libraries."""
ORDER_BYTES_MAX = 128 * 1024
CLONE_NEWUTS, CLONE_NEWNET = 0x04000000, 0x40000000
PR_SET_CHILD_SUBREAPER = 36

_libc = ctypes.CDLL(None, use_errno=True)


def _checked(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def readable(descriptors: Sequence[int], seconds: float | None) -> list[int]:
    watch = select.poll()
    for descriptor in descriptors:
        watch.register(descriptor, select.POLLIN)
    return [ready for ready, _ in watch.poll(None if seconds is None else seconds * 1000)]


def _serve() -> dict[str, Any]:
    """Forks for each order on standard input and reports exit codes; returns the order in the child."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    # Supervisors and their containers stay among the descendants, whose CPU time each run reports.
    _checked(_libc.prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0))
    exits, wakeup = os.pipe2(os.O_NONBLOCK)
    signal.set_wakeup_fd(wakeup)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    orders = socket.socket(fileno=0)
    statuses: dict[int, int] = {}  # the status socket of each forked program, by pid
    while True:
        for ready in readable([0, exits], None):
            if ready == exits:
                os.read(exits, 4096)
                _reap(statuses)
                continue
            text, descriptors, _, _ = socket.recv_fds(orders, ORDER_BYTES_MAX, 4)
            if not text:
                os._exit(0)
            *streams, status = descriptors
            if (pid := os.fork()) == 0:
                signal.set_wakeup_fd(-1)
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                orders.detach()  # else its finalizer would close the child's standard input
                for number, descriptor in enumerate(streams):
                    os.dup2(descriptor, number)
                os.closerange(3, os.sysconf("SC_OPEN_MAX"))
                return json.loads(text)
            for descriptor in streams:
                os.close(descriptor)
            _report(status, pid)
            statuses[pid] = status


def _reap(statuses: dict[int, int]) -> None:
    with contextlib.suppress(ChildProcessError):  # no child is left
        while (exited := os.waitpid(-1, os.WNOHANG))[0]:
            if (status := statuses.pop(exited[0], None)) is not None:
                _report(status, os.waitstatus_to_exitcode(exited[1]))
                os.close(status)


def _report(status: int, number: int) -> None:
    with contextlib.suppress(ConnectionError):  # the test has dropped the process
        os.write(status, str(number).encode())


def _prepare(module: str, order: Mapping[str, Any]) -> None:
    """Makes this process what ``exec`` would have made."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    os.environ.clear()
    os.environ.update(order["environment"])
    sys.argv[1:] = order["words"]
    # The server's streams remember whether its own files can seek.
    for name in ("stdout", "stderr"):
        old = getattr(sys, name)
        new = io.TextIOWrapper(
            os.fdopen(old.fileno(), "wb", closefd=False),
            old.encoding,
            old.errors,
            line_buffering=old.line_buffering or old.write_through or os.isatty(old.fileno()),
        )
        setattr(sys, name, new)
    if "namespace" in order:
        namespace = os.open(order["namespace"], os.O_RDONLY)
        _checked(_libc.setns(namespace, CLONE_NEWNET))
        os.close(namespace)
        _show_command([sys.executable, "-m", module, *order["words"]])
    if order.get("hostname"):
        _checked(_libc.unshare(CLONE_NEWUTS))
        socket.sethostname(order["hostname"])


def _show_command(words: Sequence[str]) -> None:
    """Has /proc show this command line: by it hosts find their processes."""
    fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
    start, end = int(fields[45]), int(fields[46])
    text = "\0".join(words).encode()
    assert len(text) < end - start, "the command line is too long for a forked swarmd"
    with Path("/proc/self/mem").open("r+b", buffering=0) as memory:
        memory.seek(start)
        memory.write(text.ljust(end - start, b"\0"))


def _cache_restic_probe() -> None:
    """Probes the installed restic once for all daemons: it costs as much CPU time as the rest of a start."""
    watch = sys.modules.get("worker.agent.restic_watch")  # earlier releases have none
    if watch is not None and (installed := watch.find_program()):
        probe = watch.probe
        with contextlib.suppress(subprocess.TimeoutExpired):  # then each daemon tries by itself
            facts = probe(installed)
            watch.probe = lambda program: facts if program == installed else probe(program)


def _create_cheap_repositories() -> None:
    """Deriving their keys is most of the CPU time of backups. test_restic.py and the exhaustive form use real ones."""
    if not os.environ.get("SWARMD_EXHAUSTIVE"):
        support = runpy.run_path(
            str(Path(__file__).parents[2] / "tests/support/restic_repository.py")
        )
        support["replace_init"](importlib.import_module("common.restic.client").Restic)


def _generate_codecs() -> None:
    """Each daemon would generate the code for a stored object or a message when it meets the first."""
    codec = sys.modules["common.encoding.codec"]
    codec._prepare = functools.cache(codec._prepare)
    for name, module in [*sys.modules.items()]:
        if name.startswith(("common.model.", "common.protocol.", "manager.store.changes")):
            for kind in vars(module).values():
                if isinstance(kind, type) and dataclasses.is_dataclass(kind):
                    with contextlib.suppress(NameError, TypeError):  # it is never encoded
                        codec._packer(kind), codec._prepare(kind)


def _share_frozen_methods_once() -> None:
    """It touches every class, so each daemon would copy most of the server's pages."""
    main = sys.modules[SWARMD]
    if hasattr(main, "share_frozen_methods"):  # since release 0.4.0
        main.share_frozen_methods()
        main.share_frozen_methods = lambda: None


def _run_script(path: str) -> None:
    runpy.run_path(path, run_name="__main__")


def _run(main: Callable[[], int | None]) -> None:
    """Runs the program and exits as Python does, but frees no objects: that would copy every shared page."""
    code = 0

    def exit_now() -> None:
        for stream in (sys.stdout, sys.stderr):
            if not stream.closed:
                stream.flush()
        os._exit(code)

    atexit.register(exit_now)  # runs after threads are joined, and after the program's own handlers
    try:
        sys.exit(main())
    except SystemExit as ended:
        code = 1 if isinstance(ended.code, str) else ended.code or 0
        raise
    except BaseException:
        code = 1
        raise


if __name__ == "__main__":
    program = sys.argv[1]
    entry = importlib.import_module(program).main
    for package in filter(None, map(importlib.util.find_spec, PRELOADED.get(program, ()))):
        for found in pkgutil.iter_modules(
            package.submodule_search_locations or (), f"{package.name}."
        ):
            importlib.import_module(found.name)
    for library in LIBRARIES.get(program, ()):
        importlib.import_module(library)
    if program == SWARMD and "common.restic" in sys.modules:  # since release 0.2.0
        _cache_restic_probe()
        _create_cheap_repositories()
        _generate_codecs()
        _share_frozen_methods_once()
    gc.freeze()  # a collection in a child would write to every object
    received = _serve()
    _prepare(program, received)
    script = received.get("script")
    _run((lambda: _run_script(script)) if script else entry)
