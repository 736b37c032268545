"""Runs the machine's programs, such as ``ip`` and ``nft``, also in a network namespace."""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from cli.lab import processes
from common.errors import SystemFailureError

COMMAND_SECONDS_MAX = 120
PACKAGES = {
    "ip": "iproute2",
    "nft": "nftables",
    "nsenter": "util-linux",
    "unshare": "util-linux",
    "setsid": "util-linux",
    "hostname": "hostname",
    "umount": "mount",
    "busybox": "busybox-static",
}
"""The programs that the lab runs, and their Debian packages."""
_LISTEN_VARIABLES = ("NOTIFY_SOCKET", "LISTEN_FDS", "LISTEN_PID", "LISTEN_FDNAMES")
REPOSITORY = Path(__file__).resolve().parents[2]
"""The directory that contains swarmd's packages."""
EMULATORS = REPOSITORY / "cli/lab/emulators"


kept_open: set[int] = set()
"""Lock descriptors that child programs inherit: if this process is killed, the locks last until they have exited."""


class ProgramFailedError(SystemFailureError):
    """A program failed; the message contains its output."""


def run(
    *command: str | Path, check: bool = True, text: str | None = None, keeps_locks: bool = True
) -> subprocess.CompletedProcess[str]:
    """Runs a program in its own process group, so that Ctrl-C does not reach it, and returns its output.

    Raises:
        ProgramFailedError: it failed, and ``check`` is true.
        SystemFailureError: it is not installed, or timed out.
    """
    words = [str(word) for word in command]
    try:
        done = subprocess.run(
            words,
            capture_output=True,
            text=True,
            check=False,
            input=text,
            stdin=subprocess.DEVNULL if text is None else None,
            timeout=COMMAND_SECONDS_MAX,
            process_group=0,
            pass_fds=kept_open if keeps_locks else (),
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise SystemFailureError(f"cannot run {words[0]}: {error}") from error
    if check and done.returncode:
        output = f"{done.stdout}{done.stderr}".strip()
        raise ProgramFailedError(f"{' '.join(words)}: exit code {done.returncode}: {output}")
    return done


def inside(namespace: str) -> list[str]:
    """The command prefix that runs a program in a network namespace.

    (``ip netns exec`` would hide /sys/fs/cgroup.)
    """
    return ["nsenter", f"--net=/run/netns/{namespace}", "--"]


def ip(namespace: str, lines: Iterable[str], *, check: bool = True) -> None:
    """Runs ``ip -batch`` in a namespace; without ``check`` it continues after errors."""
    force = [] if check else ["-force"]
    run("ip", *force, "-n", namespace, "-batch", "-", text="\n".join(lines) + "\n", check=check)


@dataclass(frozen=True)
class Emulator:
    """A detached program of ``emulators/`` in a network namespace. ``key``, its first argument, identifies it."""

    file: str
    namespace: str
    key: str

    def start(self, *arguments: str) -> None:
        """Starts or restarts it, unless it runs with these arguments, and waits until it closes its output.

        Raises:
            ProgramFailedError: it has printed an error.
        """
        if any(self._arguments(pid) == arguments for pid in processes.all_pids()):
            return
        self.stop()
        python = (sys.executable, "-IS", EMULATORS / self.file, self.key)
        detached = ("setsid", "--fork", "env", "--chdir=/", *inside(self.namespace))
        if errors := run(*detached, *python, *arguments, keeps_locks=False).stderr.splitlines():
            raise ProgramFailedError(f"cannot start the lab's {self.file}: {errors[-1]}")

    def stop(self) -> None:
        """Kills it if it runs, and waits for that."""
        for pid in filter(self._matches, processes.all_pids()):
            with processes.opened(pid, self._matches) as handle:
                if handle is not None:
                    handle.send(signal.SIGKILL)
                    handle.ends_within(COMMAND_SECONDS_MAX)

    def _matches(self, pid: int) -> bool:
        return self._arguments(pid) is not None

    def _arguments(self, pid: int) -> tuple[str, ...] | None:
        match processes.arguments_of(pid):
            case [_, "-IS", path, self.key, *rest] if path.endswith(f"/emulators/{self.file}"):
                return tuple(rest)
            case _:
                return None


def namespaces(prefix: str) -> Sequence[str]:
    """Names of the network namespaces with this prefix."""
    root = Path("/run/netns")
    return sorted(path.name for path in root.glob(f"{prefix}*")) if root.is_dir() else ()


def missing_programs(packages: Mapping[str, str]) -> Mapping[str, str]:
    """Those of these programs that are missing, and the packages that provide them."""
    return {name: package for name, package in packages.items() if shutil.which(name) is None}


def environment(compiled: Path) -> dict[str, str]:
    """The environment for swarmd; if Python may not write bytecode beside the source, it is cached in ``compiled``.

    Compiling all of swarmd takes more than a second of a processor, at each start of each host.
    """
    result = dict(os.environ)
    for name in _LISTEN_VARIABLES:  # meant for the process that systemd started
        result.pop(name, None)
    result["PYTHONPATH"] = str(REPOSITORY)
    if result.pop("PYTHONDONTWRITEBYTECODE", ""):
        result.setdefault("PYTHONPYCACHEPREFIX", str(compiled))
    return result


def compile_swarmd(compiled: Path) -> None:
    """Compiles swarmd's modules once, so that the hosts do not all do it when they start."""
    settings = environment(compiled)
    prefix = settings.get("PYTHONPYCACHEPREFIX") or None
    here = REPOSITORY / "cli" / "swarmd" / "daemon.py"
    tag = sys.implementation.cache_tag
    beside = here.parent / "__pycache__" / f"{here.stem}.{tag}.pyc"
    elsewhere = Path(f"{prefix}{here.with_suffix('')}.{tag}.pyc")
    if (elsewhere if prefix else beside).exists():
        return
    try:
        subprocess.run(
            [sys.executable, "-P", "-c", "import cli.swarmd.daemon"],
            stdin=subprocess.DEVNULL, capture_output=True, env=settings, check=False,
            timeout=COMMAND_SECONDS_MAX, process_group=0, pass_fds=kept_open,
        )  # fmt: skip
    except subprocess.TimeoutExpired:
        raise SystemFailureError(
            f"compiling swarmd took more than {COMMAND_SECONDS_MAX} seconds",
            hint="try again when this machine has less load",
        ) from None
