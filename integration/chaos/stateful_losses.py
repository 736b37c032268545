"""The operations of ``chaos --only stateful`` that go back in time: lost hosts, recoveries and snapshot rollbacks."""

import contextlib
import re
import shutil
import subprocess
import time
from datetime import datetime

from integration.chaos import stateful_operations as ops
from integration.support.stateful import (
    IMAGE_FILE,
    MANAGERS,
    VOLUME,
    WAIT_SECONDS_MAX,
    Deployment,
    wait_for,
)
from integration.support.volume_histories import PASSWORD, History
from tests.support.restic_repository import create_repository

SCHEDULE = "* * * * *"
SNAPSHOT_OPTIONS = ("--snapshot-interval", "2s", "--snapshot-retention", "100")
FREE_NODES_MIN = 4
"""Before a loss, which can leave two more with the copy of an ended history."""
FREEZE_SECONDS_MAX = 15.0
"""How much older than its restic snapshot the data of a backup can be."""


def schedule_backups(swarm: Deployment) -> None:
    repository = swarm.histories.repository
    create_repository(repository / "state", PASSWORD)
    swarm.ctl("secret", "create", "backup-key", "-", text=PASSWORD)
    swarm.ctl(
        "backup", "configure", "--repository", str(repository), "--password-secret", "backup-key",
        "--schedule", SCHEDULE, "--keep-last", "1",
    )  # fmt: skip


def back_up(swarm: Deployment) -> None:
    before = swarm.histories.current.backup
    swarm.note(swarm.ctl("backup", "now").stdout)
    swarm.histories.check()
    assert swarm.histories.current.backup != before, "the backup succeeded, but lacks the volume"


def give_up_a_history(swarm: Deployment) -> None:
    if ended := swarm.histories.ended:
        _give_up(swarm, swarm.rng.choice(ended))


def _give_up(swarm: Deployment, history: History) -> None:
    swarm.ctl("volume", "forget", VOLUME, history.swarmd_id)
    if history.node:
        ops.remove_volume(swarm, history.node, swarm.histories.kept_as(history))
    history.is_given_up = True
    _remove_move_sources(swarm)


def _remove_move_sources(swarm: Deployment) -> None:
    """A move refuses to overwrite them after ``volume use``, or once their history has no later copy."""
    current = swarm.server().node
    for node in swarm.histories.free_nodes():
        if node != current and (swarm.cluster[node].data_root / "volumes" / VOLUME).exists():
            ops.remove_volume(swarm, node, VOLUME)


# -------------------------------------------------------------------------------- lost hosts


def lose_host(swarm: Deployment, *, returns: bool) -> None:
    last_change = swarm.rng.choice((ops.migrate, ops.migrate, ops.move, ops.roll_back_stack))
    is_interrupted = swarm.rng.random() < 0.3
    _prepare_loss(swarm)
    last_change(swarm)
    node, lost = _switch_off(swarm)
    _recover(swarm, node, lost, is_interrupted=is_interrupted)
    if returns:
        swarm.cluster.start(node)
    else:
        _remove_node(swarm, node)
        _replace_host(swarm, node)


def remove_node_and_recover(swarm: Deployment) -> None:
    """The database starts empty, and the backup of that must not displace the one of the real data."""
    returns = swarm.rng.random() < 0.5
    _prepare_loss(swarm)
    if all((one.data_root / "volumes" / VOLUME).exists() for one in swarm.cluster.hosts.values()):
        _remove_move_sources(swarm)  # an empty start needs a node without a stale copy
    node, lost = _switch_off(swarm)
    _remove_node(swarm, node)
    empty_on = swarm.query("select current_setting('app.node')")
    back_up(swarm)
    ops.prune_everything(swarm)
    swarm.histories.end(empty_on, _current_id(swarm))
    _recover(swarm, node, lost, runs_empty=True)
    if returns:
        swarm.cluster.start(node)
        swarm.cluster[node].ctl(
            "swarm", "leave", "--force", check=False
        )  # it may have left by itself
        _join(swarm, node)
    else:
        _replace_host(swarm, node)


def _prepare_loss(swarm: Deployment) -> None:
    """Ensures that a recovery has a source and a target."""
    while len(swarm.histories.free_nodes()) < FREE_NODES_MIN:
        _give_up(swarm, next(one for one in swarm.histories.ended if one.node))
    ops.plan_move(swarm)
    if swarm.histories.current.backup is None:
        back_up(swarm)


def _switch_off(swarm: Deployment) -> tuple[str, History]:
    node, history, swarmd_id = swarm.check().node, swarm.histories.current, _current_id(swarm)
    swarm.note(f"  power cut of {node}")
    swarm.cluster.power_cut(node)
    swarm.histories.end(node, swarmd_id)
    swarm.wait_until_down(node)
    return node, history


def _current_id(swarm: Deployment) -> str:
    found = wait_for(
        "the histories", lambda: swarm.manager.engine.get(f"/swarmd/volumes/{VOLUME}/histories")
    )
    [current] = [one["ID"] for one in found["Histories"] if one["State"] == "current"]
    return current


def _recover(
    swarm: Deployment,
    node: str,
    lost: History,
    *,
    is_interrupted: bool = False,
    runs_empty: bool = False,
) -> None:
    """Only rows that were acknowledged after the printed time, and not by the recovered database, may be missing."""
    arguments, output, started_at = ("node", "recover", "--yes", node), "", time.time()
    if is_interrupted:
        with ops.in_background(swarm, *arguments) as command:
            with contextlib.suppress(subprocess.TimeoutExpired):
                command.wait(swarm.rng.uniform(0.5, 3.0))
            ops.kill_leader(swarm)
            output, _ = command.communicate(timeout=WAIT_SECONDS_MAX)
    if not is_interrupted or command.returncode:
        output += swarm.ctl(*arguments).stdout
    swarm.note(output)
    source, printed = re.findall(rf"^{VOLUME} .* (backup|copy) .*\((\S+Z)\)", output, re.MULTILINE)[
        -1
    ]
    data_at = datetime.fromisoformat(printed).timestamp()
    print(f"    recovered from a {source} that was {started_at - data_at:.0f} s old")
    assert lost.backup is not None
    assert data_at >= lost.backup.taken_at - FREEZE_SECONDS_MAX, f"{lost.backup} is newer"
    assert swarm.has_schema(), f"the recovery succeeded, but schema {swarm.stack.schema} is missing"
    if runs_empty:
        started_at = swarm.query("select date_part('epoch', pg_postmaster_start_time())")
    swarm.client.accept_loss(data_at, started_at)
    swarm.server()


def _remove_node(swarm: Deployment, node: str) -> None:
    if node in swarm.managers:
        _demote(swarm, node)
    swarm.note(swarm.ctl("node", "rm", node).stderr)


def _demote(swarm: Deployment, node: str) -> None:
    swarm.managers.remove(node)
    swarm.ctl("node", "demote", node)
    wait_for(
        f"{node} to be a worker",
        lambda: not swarm.manager.engine.get(f"/nodes/{node}").get("ManagerStatus"),
    )


def _replace_host(swarm: Deployment, node: str) -> None:
    """A new host with an empty disk joins under the same name."""
    host = swarm.cluster[node]
    swarm.note(f"  new disk for {node}")
    assert host.disk is not None
    host.disk.detach()
    host.disk.image.unlink()
    swarm.histories.lose_disk(node)
    swarm.cluster.start(node)
    host.ctl("image", "load", "-i", str(swarm.cluster.directory / IMAGE_FILE))
    _join(swarm, node)


def _join(swarm: Deployment, node: str) -> None:
    tokens = wait_for("the tokens", lambda: swarm.manager.engine.get("/swarm"))["JoinTokens"]
    swarm.cluster.join(node, tokens["Manager" if node in MANAGERS else "Worker"], swarm.manager)
    if node in MANAGERS:
        _wait_for_manager(swarm, node)


def _wait_for_manager(swarm: Deployment, node: str) -> None:
    wait_for(f"{node} to be a manager", lambda: node in swarm.cluster.ready(swarm.cluster[node]))
    swarm.managers.append(node)


# ------------------------------------------------------------------------ snapshot rollbacks


def roll_back_snapshot(swarm: Deployment) -> None:
    """The managers forget an update, a move or a recovery. The data must not go back with them."""
    change = swarm.rng.choice(("update", "move", "recovery", "recovery"))
    loses_log = swarm.rng.random() < 0.3
    print(f"    rolling back past the {change}{', without the Raft log' if loses_log else ''}")
    if "node.role" in swarm.stack.constraint:  # the roles are about to change
        ops.remove_constraint(swarm)
    _prepare_loss(swarm)
    first = swarm.server().node
    survivor = swarm.cluster[swarm.rng.choice([node for node in MANAGERS if node != first])]
    others = [node for node in MANAGERS if node != survivor.hostname]
    for node in others:
        _demote(swarm, node)
    snapshot, stack = _next_snapshot(swarm), swarm.stack
    if change == "recovery":
        _recover(swarm, *_switch_off(swarm))
    else:
        {"update": ops.update_stop_first, "move": ops.move}[change](swarm)
    last = swarm.server().node
    if loses_log:
        survivor.stop()
        shutil.rmtree(survivor.data_root / "swarm/raft")
        survivor.start()
    swarm.ctl("swarm", "snapshot", "rollback", "--force", snapshot)
    swarm.stack = stack
    if change == "recovery":
        swarm.cluster.start(first)
    if loses_log and last != first:
        wait_for(
            "the problem", lambda: f"outdated on {first}" in swarm.ctl("status", check=False).stdout
        )
        wait_for(
            "the new copy",
            lambda: not swarm.ctl("volume", "use", VOLUME, last, check=False).returncode,
        )
    swarm.check()
    ops.prune_volumes(swarm)
    if loses_log and last != first:
        _remove_move_sources(swarm)
    for node in others:
        swarm.ctl("node", "promote", node)
        _wait_for_manager(swarm, node)


def _next_snapshot(swarm: Deployment) -> str:
    """One that was started after this call; an ID is a time."""
    now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    engine = swarm.manager.engine
    return wait_for(
        "a snapshot",
        lambda: [one["ID"] for one in engine.get("/swarmd/snapshots") if one["ID"] > now],
    )[0]
