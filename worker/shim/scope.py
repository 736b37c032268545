"""Moves a shim out of ``swarmd.service`` into a systemd scope of its own.

So a stop of the service leaves no process behind in its control group. When the host shuts down, systemd stops swarmd
first, then these scopes, and only then what swarmd needs: the network, the firewall, the mounts.
"""

import asyncio
import os
import shutil
from asyncio.subprocess import DEVNULL, PIPE, STDOUT
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from common.errors import SystemFailureError, os_errors
from worker.kernel.cgroup.interface import find_hierarchies, read_text

STOP_SECONDS_MAX: Final = 11 * 60
"""Before systemd kills it: a little more than a container's longest grace (``worker.runtime.wire``)."""
ASK_SECONDS_MAX: Final = 10.0
"""How long systemd may take."""
_SAID_MAX: Final = 4096
_UNIFIED: Final = "0::"
_MOVE: Final = r"""echo "$1" >"$2$(sed -n 's/^0:://p' /proc/self/cgroup)/cgroup.procs" """
"""Run in the new scope: the process joins it, and keeps it there when this shell ends."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Scope:
    """A systemd scope to create."""

    unit: str
    service: str
    """The unit of swarmd: it stops before the scope does, and the scope needs at shutdown what it needs."""
    stops_after: str = ""
    """Another scope, which this one outlasts, too."""


def scope_of(
    name: str, *, shim_cgroups: str, own_cgroups: str, stops_after: str = ""
) -> Scope | None:
    """Says which scope a process needs; None when it has one, or swarmd is in none of systemd's services.

    Args:
        name: of the process.
        shim_cgroups: its ``/proc/PID/cgroup``.
        own_cgroups: that of swarmd.
        stops_after: the name of another such process, which ends before it.
    """
    group = _unified(own_cgroups)
    service = group.rpartition("/")[2]
    if not service.endswith(".service") or _unified(shim_cgroups) != group:
        return None
    stem = service.removesuffix(".service")
    other = f"{stem}-{stops_after}.scope" if stops_after else ""
    return Scope(unit=f"{stem}-{name}.scope", service=service, stops_after=other)


def _unified(cgroup: str) -> str:
    lines = [line for line in cgroup.splitlines() if line.startswith(_UNIFIED)]
    return lines[0].removeprefix(_UNIFIED) if lines else ""


def is_started_by_systemd(environment: Mapping[str, str] = os.environ) -> bool:
    """Whether this very process is a service's main process, and not a child of one (``systemd.exec(5)``)."""
    return environment.get("SYSTEMD_EXEC_PID") == str(os.getpid())


def command_of(scope: Scope, pid: int, *, after: Sequence[str], unified: str) -> list[str]:
    """What has systemd make the scope with that process in it.

    Args:
        scope: which one.
        pid: the process.
        after: what ``swarmd.service`` is ordered after.
        unified: the mount point of the control groups.
    """
    needed = [unit for unit in after if not unit.endswith(".scope")]
    before = [scope.service, *([scope.stops_after] if scope.stops_after else [])]
    return [
        *("systemd-run", "--scope", "--quiet", "--collect", f"--unit={scope.unit}"),
        f"--description=Processes that outlive {scope.service}: {scope.unit.removesuffix('.scope')}",
        f"--property=After={' '.join(needed)}",
        f"--property=Before={' '.join(before)}",
        f"--property=TimeoutStopSec={STOP_SECONDS_MAX}",
        "--property=TasksMax=infinity",
        "--property=Delegate=yes",
        *("/bin/sh", "-c", _MOVE, "sh", str(pid), unified),
    ]


async def leave_service(name: str, pid: int, *, stops_after: str = "") -> None:
    """Moves a process into its scope, unless it is there.

    Raises:
        SystemFailureError: systemd refused; the process goes on where it is.
    """
    if not is_started_by_systemd():
        return
    with os_errors("cannot determine its control group"):
        shim_cgroups, own_cgroups = read_text(f"/proc/{pid}/cgroup"), read_text("/proc/self/cgroup")
        unified = find_hierarchies(read_text("/proc/self/mountinfo")).unified
    scope = scope_of(
        name, shim_cgroups=shim_cgroups, own_cgroups=own_cgroups, stops_after=stops_after
    )
    if scope is None:
        return
    after = await ask_systemd(["systemctl", "show", "--property=After", "--value", scope.service])
    await ask_systemd(command_of(scope, pid, after=after.split(), unified=unified))


async def ask_systemd(command: Sequence[str]) -> str:
    """Runs a command of systemd's; gives what it says."""
    program = shutil.which(command[0])
    if program is None:
        raise SystemFailureError(f"{command[0]} is not installed")
    process = await asyncio.create_subprocess_exec(
        program, *command[1:], stdin=DEVNULL, stdout=PIPE, stderr=STDOUT
    )
    try:
        async with asyncio.timeout(ASK_SECONDS_MAX):
            output, _ = await process.communicate()
    except TimeoutError as error:
        process.kill()
        await process.wait()
        message = f"{command[0]} did not respond within {ASK_SECONDS_MAX} s"
        raise SystemFailureError(message) from error
    text = output[:_SAID_MAX].decode(errors="replace").strip()
    if process.returncode:
        raise SystemFailureError(f"{command[0]}: {text}")
    return text
