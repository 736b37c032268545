"""``./test.sh chaos --only backups``: kill -9 of the volume's node or of the leader at each step of backup and restore.

After each kill the database must accept inserts again, with every acknowledged row, and the next run must succeed. A
command that exits with 0 must have done what it said.
"""

import contextlib
import itertools
import random
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from common.engine_client.client import ApiError, CannotConnectError
from integration.support.backed_up import (
    DATABASE,
    OTHER_NETWORK,
    PAGES,
    VOLUME,
    Shop,
    in_background,
    read_until,
    shop,
)
from integration.support.host import Host
from integration.support.stateful import wait_for

MANAGERS, WORKER = ("m1", "m2", "m3"), "w1"
VICTIMS = ("node", "leader")
FREEZE_STEPS = ("preparing", "copying", "frozen", "committing", "retention")
STOP_STEPS = ("stopping", "syncing")
REPLACE_STEPS = ("fetching", "stopping", "installing")
SWARM_STEPS = ("fetching", "installing")
SWARM_LINES = ("Restoring backup", "Loading image", "Swarm restored")
"""The steps before the swarm has volumes to restore, as the command prints them."""
ROUNDS_PER_SWEEP = 10
COMMAND_SECONDS_MAX = 400.0
STEP_POLL_SECONDS = 0.002
FREEZERS = (
    ("", "cgroup.freeze", "1"),
    ("/unified", "cgroup.freeze", "1"),
    ("/freezer", "freezer.state", "FROZEN"),
)
RESTORE = ("backup", "restore", "--volume", VOLUME, "--replace")


def run_backups(seed: int, rounds: int) -> None:
    """Each sweep kills both victims at every step, in an order drawn from the seed."""
    rng = random.Random(seed)
    for _ in range(max(1, rounds // ROUNDS_PER_SWEEP)):
        with tempfile.TemporaryDirectory(prefix="swarmd-backups-") as directory:
            rows = _sweep_running_swarm(Path(directory), rng)
            cases = [("leader", line) for line in SWARM_LINES] + _cases(SWARM_STEPS, rng)
            for victim, step in cases:
                with shop(Path(directory), ("new1", WORKER), OTHER_NETWORK) as new:
                    new.client.acknowledged = rows
                    with _logged(f"swarm restore, {victim} killed at {step!r}") as notes:
                        _interrupt_swarm_restore(new, victim, step, notes)


def _cases(steps: Sequence[str], rng: random.Random) -> list[tuple[str, str]]:
    cases = list(itertools.product(VICTIMS, steps))
    return rng.sample(cases, len(cases))


@contextlib.contextmanager
def _logged(title: str) -> Iterator[list[str]]:
    print(f"==> {title}", flush=True)
    started_at, notes = time.monotonic(), []
    yield notes
    print(f"    {'; '.join(notes)}; {time.monotonic() - started_at:.0f} s", flush=True)


def _sweep_running_swarm(directory: Path, rng: random.Random) -> list[int]:
    """Returns the rows that were acknowledged before the last backup began."""
    with shop(directory, (*MANAGERS, WORKER)) as old:
        old.deploy(MANAGERS, WORKER)
        with old.client.writing():
            old.wait_for_inserts()
            for mode, steps in (("stop", STOP_STEPS), ("freeze", FREEZE_STEPS)):
                labels = ("--label-add", f"swarmd.backup.mode={mode}")
                old.first.ctl("service", "update", "-d", *labels, DATABASE)
                for victim, step in _cases(steps, rng):
                    with _logged(f"backup, {victim} killed at {step}") as notes:
                        _interrupt_backup(old, victim, step, notes)
            rows = list(old.client.acknowledged)
            old.first.ctl("backup", "now")
        old.first.ctl("backup", "check", "--read-data")
        old.client.acknowledged = rows
        for victim, step in _cases(REPLACE_STEPS, rng):
            with _logged(f"volume restore, {victim} killed at {step}") as notes:
                _interrupt_replace(old, victim, step, notes)
        return rows


def _roles(lab: Shop, victim: str) -> tuple[str, Host]:
    """The host to kill, and a manager that survives."""
    leader = lab.cluster.leader()
    survivor = next(name for name in MANAGERS if name != leader)
    return leader if victim == "leader" else WORKER, lab.cluster[survivor]


def _reach(command: subprocess.Popen[str], step: str, look: Callable[[], set[str]]) -> str:
    """Waits until ``look`` shows the step; a step of a few milliseconds may be missed."""
    deadline = time.monotonic() + COMMAND_SECONDS_MAX
    while command.poll() is None and time.monotonic() < deadline:
        with contextlib.suppress(ApiError, CannotConnectError):
            if step in look():
                return "hit"
        time.sleep(STEP_POLL_SECONDS)
    return "MISSED the step"


def _end(command: subprocess.Popen[str], notes: list[str]) -> bool:
    """Whether the command has succeeded."""
    output = command.communicate(timeout=COMMAND_SECONDS_MAX)[0]
    assert "Traceback" not in output, output
    last = output.strip().rpartition("\n")[2][:200] if command.returncode else ""
    notes.append(f"exit code {command.returncode} {last}".strip())
    return command.returncode == 0


def _restart(lab: Shop, name: str, manager: Host) -> None:
    lab.cluster.start(name)
    wait_for("all nodes", lambda: lab.cluster.ready(manager) >= lab.cluster.hosts.keys())


def _is_frozen(host: Host) -> bool:
    for hierarchy, name, frozen in FREEZERS:
        with contextlib.suppress(OSError):  # a container may end meanwhile
            paths = Path(f"/sys/fs/cgroup{hierarchy}{host.cgroup_parent}").glob(f"*/{name}")
            if any(path.read_text().strip() == frozen for path in paths):
                return True
    return False


def _interrupt_backup(lab: Shop, victim: str, step: str, notes: list[str]) -> None:
    name, manager = _roles(lab, victim)
    worker = lab.cluster[WORKER]

    def steps() -> set[str]:
        if step == "frozen":
            return {step} if _is_frozen(worker) else set()
        active = [one for one in manager.engine.get("/swarmd/backups") if one["Phase"] != "ended"]
        found = [manager.engine.get(f"/swarmd/backups/{one['ID']}") for one in active]
        return {part["Phase"] for one in found for part in (one, *one["Parts"])}

    with in_background(manager, "backup", "now") as command:
        notes.append(_reach(command, step, steps))
        lab.cluster.kill(name)
        if step == "frozen":  # without any help from the killed daemon
            wait_for("the freeze to end", lambda: not _is_frozen(worker))
        _restart(lab, name, manager)
        _end(command, notes)
    wait_for(
        "the backup to end",
        lambda: all(one["Phase"] == "ended" for one in manager.engine.get("/swarmd/backups")),
    )
    lab.wait_for_inserts()
    manager.ctl("backup", "now")
    assert not _is_frozen(worker)
    lab.wait_for_inserts()
    lab.server()


def _restore_phases(manager: Host) -> set[str]:
    running = (one for one in manager.engine.get("/swarmd/restores") if one["State"] == "running")
    return {volume["Phase"] for one in running for volume in one["Volumes"]}


def _interrupt_replace(lab: Shop, victim: str, step: str, notes: list[str]) -> None:
    name, manager = _roles(lab, victim)
    lab.query("create table mistake (id integer)")
    with in_background(manager, *RESTORE) as command:
        notes.append(_reach(command, step, lambda: _restore_phases(manager)))
        lab.cluster.kill(name)
        _restart(lab, name, manager)
        has_succeeded = _end(command, notes)
    if not has_succeeded:
        lab.server()
        manager.ctl(*RESTORE)
    lab.server()
    assert lab.query("select to_regclass('mistake')") == [[None]], "the data was not replaced"
    volumes = lab.cluster[WORKER].data_root / "volumes"
    wait_for("staging to be removed", lambda: [path.name for path in volumes.iterdir()] == [VOLUME])


def _interrupt_swarm_restore(lab: Shop, victim: str, step: str, notes: list[str]) -> None:
    name, manager = "new1" if victim == "leader" else WORKER, lab.first
    with in_background(manager, *lab.restore_arguments()) as command:
        read_until(command, step if step in SWARM_LINES else SWARM_LINES[-1])
        if step not in SWARM_LINES:
            lab.join(WORKER)
            notes.append(_reach(command, step, lambda: _restore_phases(manager)))
        lab.cluster.kill(name)
        lab.cluster.start(name)
        has_succeeded = step not in SWARM_LINES and _end(command, notes)
    if not has_succeeded:
        with in_background(manager, *lab.restore_arguments()) as command:
            if step in SWARM_LINES:
                read_until(command, "waiting for a node")
                lab.join(WORKER)
            assert _end(command, notes), notes
    assert lab.server().node == WORKER
    assert lab.pages() == PAGES
