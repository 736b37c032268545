"""swarmctl loads and runs without the modules and attributes that macOS or Windows lack."""

import re
import subprocess
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[3]
DAEMON_ONLY = {
    "dns-lexicon": "lexicon",
    "dnspython": "dns",
    "google-re2": "re2", "grpclib": "grpclib", "isal": "isal", "prometheus-client": "prometheus_client",
    "protobuf": "google", "PyJWT": "jwt", "pyroute2": "pyroute2", "pysyncobj": "pysyncobj", "uvloop": "uvloop",
    "xxhash": "xxhash", "zstandard": "zstandard", "acme": "acme", "requests": "requests",
}  # fmt: skip
"""Distributions, and their modules."""
PROGRAM = """
import os
os.supports_dir_fd.clear()  # as on Windows; else shutil.rmtree would use O_NONBLOCK
import _socket, asyncio, importlib, select, selectors, signal, socket, ssl, subprocess, sys, tempfile

# The standard library has its own variants for each system, so its part is loaded first.
for name in [*"fcntl termios tty pty pwd grp resource syslog".split(), *sys.argv[1:]]:
    sys.modules[name] = None
MISSING = {
    os: "pipe2 memfd_create pidfd_open eventfd getxattr setxattr listxattr sched_getaffinity posix_fallocate "
    "fdatasync splice O_PATH O_TMPFILE O_DIRECT O_NOATIME O_CLOEXEC O_DIRECTORY O_NOFOLLOW O_NONBLOCK "
    "getuid geteuid getgid getegid chown fchown lchown fchmod mkfifo mknod fork killpg setsid uname statvfs "
    "sysconf WNOHANG",
    socket: "AF_UNIX AF_NETLINK AF_PACKET SOCK_CLOEXEC SOCK_NONBLOCK SO_PEERCRED SO_REUSEPORT SO_MARK "
    "SO_BINDTODEVICE TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_CORK MSG_NOSIGNAL MSG_DONTWAIT SCM_RIGHTS",
    _socket: "AF_UNIX",
    select: "epoll poll PIPE_BUF POLLIN POLLOUT POLLHUP EPOLLIN",
    selectors: "EpollSelector PollSelector",
    signal: "SIGHUP SIGQUIT SIGUSR1 SIGUSR2 SIGALRM SIGWINCH SIGKILL SIGSTOP SIGCONT SIGPIPE SIGCHLD SIGRTMIN "
    "SIGRTMAX pthread_sigmask pidfd_send_signal setitimer alarm",
}
for module, names in MISSING.items():
    for name in names.split():
        vars(module).pop(name, None)

import pathlib
import cli.swarmctl

root = pathlib.Path(cli.swarmctl.__file__).parent
for file in sorted(root.rglob("*.py")):
    if file != root / "commands" / "lab.py":
        importlib.import_module(".".join(("cli", *file.relative_to(root.parent).with_suffix("").parts)))
        for line in map(str.split, file.read_text().splitlines()):  # also what functions import
            if line[:1] == ["from"] and line[2:3] == ["import"]:
                importlib.import_module(line[1])

from cli.swarmctl.access.connect import credential_client
from cli.swarmctl.access.credential_file import CredentialFile
from cli.swarmctl.access.file_output import file_output
from cli.swarmctl.main import main
from common.pki.authority import new_root

pair = new_root(1e9)
with file_output("ci.tar", as_base64=False) as write:
    write(CredentialFile("ci", ("127.0.0.1:1",), pair.certificate, pair.certificate, pair.key))
credential_client("ci.tar", "--access", stale=False)
sys.platform = "win32"
for words in ("-H unix://none.sock ps", "-H unix://none.sock run image", "lab ls"):
    try:
        main(words.split())
    except SystemExit as end:
        print(end.code)
"""


def test_the_client_needs_nothing_of_linux_or_posix(tmp_path: Path) -> None:
    (temporary := tmp_path / "tmp").mkdir()
    environment = {"TMPDIR": str(temporary), "DOCKER_CONFIG": str(tmp_path)}
    ended = subprocess.run(
        [sys.executable, "-c", PROGRAM, *DAEMON_ONLY.values()],
        cwd=tmp_path,
        env=environment | {"PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
        timeout=120,
    )
    assert ended.returncode == 0, ended.stderr
    assert "0" not in ended.stdout.split()
    for message in ("has no unix sockets", "cannot attach on Windows", "lab needs Linux"):
        assert message in ended.stderr
    assert list(temporary.iterdir()) == [], "the key's temporary file is removed"


def test_the_manual_names_what_swarmctl_needs_on_alpine() -> None:
    declared = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    expected = [
        f"'{one}'" if "<" in one else name
        for one in declared
        if (name := re.split("[<>=]", one)[0]) not in DAEMON_ONLY
    ]
    assert (
        f"pip install {' '.join(expected)}\n" in (ROOT / "docs/reference/swarmctl.md").read_text()
    )
