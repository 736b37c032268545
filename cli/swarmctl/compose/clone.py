"""A clone as its client sees it: requests it, follows the copy of its data and its first release, and ends it."""

import os
import threading
from collections import Counter
from collections.abc import Callable
from typing import Final
from urllib.parse import quote

from cli.swarmctl.client import ApiError, Client
from cli.swarmctl.compose.release import Release, renew_lease, stack_record
from cli.swarmctl.compose.screen import Screen
from cli.swarmctl.compose.stack import Json
from cli.swarmctl.compose.watch import follow_rollback
from cli.swarmctl.errors import failure
from cli.swarmctl.failover import FAILOVER_SECONDS, Failover
from cli.swarmctl.follow import RESPONSE_SECONDS, Operation, follow, has_stopped
from cli.swarmctl.output import formatting
from cli.swarmctl.volume_copies import volume_records
from common.operation import BYTES, OperationState, Row, Status
from common.system.stopwatch import Stopwatch, now

OUTBOUND_HINT: Final = (
    "A copy cannot reach anything outside of it. If the application needs that, add --allow-outbound: "
    "the copy has production's passwords, so it can then send mail, charge cards or write to external databases."
)
_REACHES_SOURCE: Final = (
    "the copy can change the data of stack {} through its published ports and routes"
)
_FORBIDDEN: Final = 403
_ID_BYTES: Final = 13
_REMOVAL_SECONDS: Final = 120.0
_ORIGINS: Final = {
    "standby": "the standbys of stack {Source}",
    "volumes": "the volumes of stack {Source}",
    "backup": "backup {Backup}",
    "point": "a restore point of stack {Source}",
}


def source_record(client: Client, stack: str, needed_for: str) -> Json:
    """The releases of a stack that is to be cloned.

    Raises:
        FailureError: the manager is older than 0.4.0, and would ignore what it does not know of a request.
    """
    record = stack_record(client, stack, Failover(Stopwatch()))
    if record is None or "Clone" not in record:
        raise failure(
            f"{needed_for} needs swarmd 0.4.0, and this manager is older: upgrade all managers. "
            "Nothing was changed"
        )
    return record


class Clone:
    """One clone. Its requests are repeated during a leader election."""

    def __init__(self, client: Client, source: str, clone_id: str = "") -> None:
        self._client, self._source, self._stopwatch = client, source, Stopwatch()
        self._failover = Failover(self._stopwatch, has_reached_manager=True)
        self._stop_renewing = threading.Event()
        self.id = clone_id or os.urandom(_ID_BYTES).hex()
        self.state: Json = {}
        """As it was last read; empty until the request is answered."""

    @property
    def name(self) -> str:
        """Of its stack."""
        return str(self.state["Name"])

    @property
    def reaches_source(self) -> bool:
        """Whether its tasks may connect to the source's ports and routes. A manager of 0.4.0 blocks nothing."""
        return bool(self.state.get("ReachesSource", self.state.get("AllowOutbound")))

    @property
    def _path(self) -> str:
        return f"/swarmd/clones/{self.state.get('ID', self.id)}"

    def start(self, body: Json, screen: Screen) -> None:
        """Requests it. The lease of a rehearsal is renewed until ``end``."""
        path = f"/swarmd/stacks/{quote(self._source, safe='')}/clone"
        self.state = self._failover.call(lambda: self._client.post(path, body, id=self.id))
        if self.state["Rehearsal"]:
            renew_lease(self._client, self._path, self._stop_renewing)
        screen.say(f"Cloning stack {self._source} as {self.name}")
        screen.warn(self.state.get("Warnings") or ())
        if self.reaches_source:
            advice = ": to block them, upgrade swarmd on all nodes" * bool(self.state["Rehearsal"])
            screen.warn([_REACHES_SOURCE.format(self._source) + advice])

    def follow(self, is_done: Callable[[Json], bool], screen: Screen, seconds: float) -> bool:
        """Returns False if ``seconds`` pass first. With 0, only the managers' deadlines apply."""

        def read() -> Status:
            previous = self.state.get("Phase")
            state = self.state = self._client.with_timeout(RESPONSE_SECONDS).get(self._path)
            is_copying = "copying" in (previous, state["Phase"])
            done, total = state["BytesDone"], state["BytesTotal"]
            rows = (Row("volumes", "copying", done=done, total=total, unit=BYTES),)
            result = OperationState.SUCCEEDED if is_done(state) else OperationState.RUNNING
            return Status("clone", self.id, result, rows=rows if is_copying and total else ())

        operation = Operation("", self.id, fallback=read, is_stored=True)
        return has_stopped(follow(self._client, operation, screen, timeout_seconds=seconds))

    def wait_for_data(self, screen: Screen, seconds: float) -> None:
        """Returns when its volumes are copied, and says where their data is from.

        Raises:
            FailureError: the copy failed, was removed or took longer than ``seconds``.
        """
        if not self.follow(lambda state: state["Phase"] != "copying", screen, seconds):
            raise failure(f"stack {self._source} is not copied after {seconds:g} seconds")
        state = self.state
        if state["Phase"] != "ready":
            reason = state["Error"] or (state["Rehearsal"] or {}).get("Reason")
            raise failure(f"cannot copy stack {self._source}: {reason or 'the copy was removed'}")
        screen.say(data_text(state, now()))

    def wait_for_services(self, screen: Screen, seconds: float) -> str:
        """Follows the release that starts the source's services; returns why it did not succeed, or ""."""
        if not self.state["ReleaseID"]:
            return ""
        screen.say(f"Starting the services of stack {self._source} on the copy")
        release = Release(self._client, self._failover, {"ID": self.state["ReleaseID"]})
        return follow_rollback(self._client, release, screen, self._stopwatch, seconds)

    def confirm(self) -> None:
        """Lets a rehearsal succeed with its release."""
        client = self._client.with_timeout(RESPONSE_SECONDS)
        self.state = self._failover.call(lambda: client.post(f"{self._path}/confirm"))

    def end(self, reason: str = "", seconds: float = FAILOVER_SECONDS) -> None:
        """Ends a rehearsal; a reason fails one that is pending. The managers remove the copy, unless it is kept."""
        self._stop_renewing.set()
        client, path = self._client.with_timeout(RESPONSE_SECONDS), f"{self._path}/end"
        self.state = self._failover.call(lambda: client.post(path, reason=reason[:500]), seconds)


def remove_rehearsal(client: Client, state: Json, screen: Screen, *, waits: bool) -> None:
    """For ``stack rm``. The managers remove its services and volumes.

    Raises:
        FailureError: a volume is kept, or they are still there after a long time.
    """
    screen.say(f"Removing rehearsal {state['Name']} and its volumes")
    failover = Failover(Stopwatch(), has_reached_manager=True)
    failover.call(lambda: client.delete(f"/swarmd/stacks/{state['Name']}"))
    clone = Clone(client, state["Source"], state["ID"])
    if not waits:
        return
    if not clone.follow(_is_removed_or_kept, screen, _REMOVAL_SECONDS):
        raise failure(f"rehearsal {clone.name} is still being removed: see `swarmctl status`")
    if clone.state["Phase"] != "removed":
        raise failure(f"rehearsal {clone.name} is not removed yet: {clone.state['Kept']}")


def _is_removed_or_kept(state: Json) -> bool:
    return state["Phase"] == "removed" or bool(state["Kept"])


def kept_volumes_text(client: Client, state: Json) -> str:
    """For ``stack rm`` of a clone: what is left of its source's data; "" if nothing."""
    failover = Failover(Stopwatch(), has_reached_manager=True)
    records = failover.call(lambda: volume_records(client))
    names = failover.call(lambda: _unique_node_names(client))
    lines = _removals(state["Name"], records["Volumes"], names)
    if standbys := _removals(state["Name"], records.get("Standbys", []), names):
        # A standby that outlasts its volume is kept as the last copy.
        wait = "  # continue once `swarmctl volume ls --all-nodes` no longer lists these standbys"
        lines = [*standbys, wait, *lines]
    title = f"The volumes of stack {state['Name']} remain, with data of stack {state['Source']}. To delete them:"
    return "\n".join([title, *lines]) if lines else ""


def _unique_node_names(client: Client) -> dict[str, str]:
    """By id, the names that no other node answers to; none if the credential may not list nodes."""
    try:
        nodes = client.get("/nodes")
    except ApiError as error:
        if error.status != _FORBIDDEN:
            raise
        return {}
    called = {
        one["ID"]: (one["Spec"].get("Name"), one.get("Description", {}).get("Hostname"))
        for one in nodes
    }
    counts = Counter(name for both in called.values() for name in set(both))
    names = {key: name or hostname for key, (name, hostname) in called.items()}
    return {key: name for key, name in names.items() if name and counts[name] == 1}


def _removals(stack: str, copies: list[Json], node_names: dict[str, str]) -> list[str]:
    by_node: dict[str, list[str]] = {}
    for copy in copies:
        if copy["Name"].startswith(f"{stack}_") and copy["State"] != "missing":
            node = node_names.get(copy["NodeID"]) or copy["NodeID"]
            by_node.setdefault(node, []).append(copy["Name"])
    return [
        f"  swarmctl volume rm --node {node} {' '.join(names)}" for node, names in by_node.items()
    ]


def data_text(state: Json, moment: float) -> str:
    """Where the data of a clone is from, and how old it is."""
    if not state["CopiedFrom"]:
        return f"Stack {state['Source']} has no volumes to copy"
    origin = _ORIGINS.get(state["CopiedFrom"], "stack {Source}").format_map(state)
    if not state["DataAt"]:
        return f"Copied the data from {origin}"
    age = formatting.ago(state["DataAt"], moment).lower()
    return f"Copied the data from {origin}, as of {formatting.utc(state['DataAt'])} ({age})"


def how_to_reach(stack: str) -> str:
    """The commands that reach a copy, which has no ports or routes."""
    return f"Reach it with `swarmctl forward {stack}_SERVICE PORT` or `swarmctl exec -it {stack}_SERVICE.1 sh`."
