"""The outcome of drains, data operations and others on a manager up to release 0.2.0, which has no status endpoint.

These functions are the ``fallback`` of ``follow``. They give the exit code and its reason, but no progress.
"""

import math
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final

from cli.swarmctl.client import Client
from cli.swarmctl.flags.list_flags import query
from cli.swarmctl.volume_copies import volume_copies
from common.operation import OperationState, Status
from common.system.stopwatch import Stopwatch

BLOCKED_SECONDS: Final = 10.0
"""A volume is also blocked between a failure and its retry."""
BLOCKED_TIMES_MAX: Final = 3
"""A move that fails and is retried quickly is never blocked for long."""
STALLED_SECONDS: Final = 600.0
_ENDED: Final = ("complete", "failed", "rejected", "shutdown", "orphaned")
_RUNNING: Final = Status("", "", OperationState.RUNNING)
Json = Mapping[str, Any]


def patient(
    read: Callable[[], Status], seconds: float, times_max: float = math.inf
) -> Callable[[], Status]:
    """Reports a pause only after it has lasted ``seconds`` with the same reason, or begun ``times_max`` times."""
    stopwatch = Stopwatch()
    last, since, times = _RUNNING, 0.0, 0

    def next_status() -> Status:
        nonlocal last, since, times
        if (status := read()) != last:
            times += last == _RUNNING
            last, since = status, stopwatch.read()
        is_due = stopwatch.read() >= since + seconds or times >= times_max
        return status if status.has_ended or is_due else _RUNNING

    return next_status


def _ended(error: str, success: str = "") -> Status:
    state = OperationState.FAILED if error else OperationState.SUCCEEDED
    return Status("", "", state, error or success)


def _paused(reason: str) -> Status:
    return Status("", "", OperationState.PAUSED, reason)


def _live_tasks(client: Client, **filters: Any) -> list[Json]:  # noqa: ANN401 - as in ``query``
    tasks = client.get("/tasks", **query((), **filters))
    return [one for one in tasks if one["Status"]["State"] not in _ENDED and one.get("NodeID")]


def drain(client: Client, name: str, node_id: str, *, moves_volumes: bool) -> Status:
    """Needs ``patient``."""
    node = client.get(f"/nodes/{node_id}")
    copies = volume_copies(client, node=node_id) if moves_volumes else []
    copies = [one for one in copies if one["State"] in ("current", "moving") and one["Services"]]
    tasks = [
        one
        for one in _live_tasks(client, node=[node_id])
        if one["Status"]["State"] not in ("new", "pending")
    ]
    if not copies and not tasks:
        return _ended("", f"{name} has no tasks")
    if node["Status"]["State"] == "down":
        return _ended(f"node {name} went down before the drain finished")
    if node["Spec"]["Availability"] != "drain":
        return _ended(f"the drain of node {name} was cancelled")
    blocked = _only_blocked(client, copies, tasks)
    reasons = (f"volume {one['Name']} cannot move: {one['Blocked']}" for one in blocked)
    return _paused("\n".join(reasons)) if blocked else _RUNNING


def _only_blocked(client: Client, copies: Sequence[Json], tasks: Sequence[Json]) -> list[Json]:
    """The blocked copies, if nothing else is left to wait for: their services' tasks and other volumes stay too."""
    blocked = [one for one in copies if one["Blocked"]]
    staying = {service for one in blocked for service in one["Services"]}
    if not blocked or any(
        one["State"] == "moving" or staying.isdisjoint(one["Services"]) for one in copies
    ):
        return []
    staying.update(service for one in copies for service in one["Services"])
    ids = {one["ID"] for one in client.get("/services") if one["Spec"]["Name"] in staying}
    return blocked if all(task["ServiceID"] in ids for task in tasks) else []


def volume_move(client: Client, move_id: str) -> Status:
    """By its phase."""
    move = client.get(f"/swarmd/volume-moves/{move_id}")
    if move["Phase"] == "failed":
        return _ended(f"the move failed: {move['Error']}; the data is still on node {move['From']}")
    return _ended("", f"Moved to node {move['To']}") if move["Phase"] == "done" else _RUNNING


def backup(client: Client, backup_id: str) -> Status:
    """By its outcome."""
    found = client.get(f"/swarmd/backups/{backup_id}")
    if found["Phase"] != "ended":
        return _RUNNING
    error = "\n  ".join((f"backup {backup_id[:12]} is not complete:", *found["Failures"]))
    status = _ended(
        error * (found["Outcome"] != "complete"), f"Backup {backup_id[:12]} is complete"
    )
    kept = found["RetentionError"]
    return status._replace(warnings=(f"old backups were not removed: {kept}",) if kept else ())


def restore(client: Client, restore_id: str, names: Collection[str]) -> Status:
    """Needs ``patient``."""
    found = client.get(f"/swarmd/restores/{restore_id}")
    volumes = [v for v in found["Volumes"] if not names or {v["Name"], v["SavedName"]} & {*names}]
    left = [one for one in volumes if one["Phase"] not in ("done", "skipped")]
    is_running = found["State"] == "running"
    if found["State"] == "failed":
        return _ended(f"the restore failed: {found['Error']}; {changed_volumes(found)}")
    if left and (not is_running or all(one["Blocked"] for one in left)):
        reasons = "".join(f"\n  {one['Name']}: {one['WaitsFor']}" for one in left)
        return _paused(f"the restore is incomplete:{reasons}")
    if left or (is_running and not names):
        return _RUNNING
    missing = "" if names else ", ".join(found["MissingImages"])
    return _ended(missing and f"the backup lacks {missing}", f"Restored backup {found['BackupID']}")


def changed_volumes(found: Json) -> str:
    """What a restore that has ended early may have changed."""
    changed = ", ".join(one["Name"] for one in found["Volumes"] if one["MayHaveChanged"])
    return f"{changed} may have the backup's data" if changed else "no volume was changed"


def ca_rotation(client: Client) -> Status:
    """Every node reports the swarm's TLS info."""
    swarm, nodes = client.get("/swarm"), client.get("/nodes")
    is_behind = any(node["Description"].get("TLSInfo") != swarm["TLSInfo"] for node in nodes)
    return _RUNNING if is_behind or swarm["RootRotationInProgress"] else _ended("")


def rebalance(client: Client, service_id: str, moves: Sequence[Json]) -> Status:
    """Needs ``patient``."""
    tasks = client.get("/tasks", **query((), service=[service_id]))
    sources = {task["ID"]: task.get("NodeID") for task in tasks}
    wanted = [task for task in tasks if task["DesiredState"] in ("ready", "running")]
    busy = {t["Slot"] for t in wanted if t.get("SwarmdMoveTo") or t["Status"]["State"] != "running"}
    if busy := busy & {move["Slot"] for move in moves}:
        return _paused(f"no progress for {STALLED_SECONDS:g} seconds in slots {sorted(busy)}")
    nodes = {task["Slot"]: task["NodeID"] for task in wanted if task.get("NodeID")}
    stayed = [m["Slot"] for m in moves if nodes.get(m["Slot"]) in (None, sources.get(m["TaskID"]))]
    return _ended(f"the tasks of slots {stayed} did not move" if stayed else "")


def stack_removal(client: Client, label: str, only: Collection[str]) -> Status:
    """Needs ``patient``."""
    tasks = _live_tasks(client, label=[label])
    left = sum(not only or task["ServiceID"] in only for task in tasks)
    return _paused(f"{left} tasks of the stack are still stopping") if left else _ended("")
