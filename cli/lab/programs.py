"""Runs the machine's programs, such as ``ip`` and ``nft``, also in a network namespace."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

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


kept_open: set[int] = set()
"""Lock descriptors that child programs inherit: if this process is killed, the locks last until they have exited."""


class ProgramFailedError(SystemFailureError):
    """A program failed; the message contains its output."""


def run(
    *command: str | Path, check: bool = True, text: str | None = None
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
            pass_fds=kept_open,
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
