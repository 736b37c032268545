"""Turns the reports of agents into updates of the store. Pure."""

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from common.encoding.codec import encode
from common.features import MESH, PROTECTION, RELEASES, is_enabled
from common.model import task_errors
from common.model.copy import changed
from common.model.node import EVENTS_KEPT, Node, NodeDescription, NodeState, NodeStatus, Role
from common.model.task import (
    AWAITED_PORTS_MAX,
    NetworkAttachment,
    Task,
    TaskState,
    TaskStatus,
    may_run,
)
from common.network.addresses import ip_address, ip_interface
from common.protocol.messages import TaskReport
from common.services.disconnect import granting_standbys, is_leased
from common.services.service_volumes import writes_to
from manager.cluster.traffic.nat import may_be_outgoing_only
from manager.dispatcher.failures import AdmitOutput, failure_of
from manager.dispatcher.network_attachments import ATTACH_REQUEST_BYTES_MAX
from manager.dispatcher.status_writer import StatusUpdate
from manager.routes.routers import is_router, routed_addresses
from manager.store.changes import Change, ObserveTask, Update
from manager.store.state import State

TEXT_CHARS_MAX: Final = 4096
"""The maximum length of a message or error in a report; the rest is cut off."""
IMAGE_FROM_CHARS_MAX: Final = 512
"""Some names of nodes."""
CONTAINER_BYTES_MAX: Final = 64 * 1024
"""The maximum size of the container and port status in a report; a larger one is dropped."""
MOMENT_MAX: Final = 253_402_300_800.0
"""The year 10000. Timestamps after it, or before 1970, cannot be formatted and are dropped."""
START_PERIOD_SECONDS_MAX: Final = 24 * 3600.0
"""The longest start period in a report: it postpones the progress deadline of a rollout."""
PLACES_MAX: Final = 64
"""The most network attachments in a report."""
WIREGUARD_KEY_BYTES: Final = 32
WIREGUARD_KEYS_BYTES_MAX: Final = 64
"""The public keys of a node's two WireGuard devices; a longer value is dropped."""
ORPHANED_MESSAGE: Final = "the node has been down for too long"


def observations(
    node_id: str, reports: Iterable[TaskReport], admit: AdmitOutput = lambda _: False
) -> list[StatusUpdate]:
    """The updates for an agent's reports on its own tasks. Invalid and redundant reports are dropped."""
    latest = {report.task_id: report.status for report in reports}
    return [
        StatusUpdate(key=task_id, change=_observation(node_id, task_id, _bounded(status), admit))
        for task_id, status in latest.items()
        if TaskState.ACCEPTED <= status.state <= TaskState.REJECTED
    ]


def node_state(
    node_id: str, state: NodeState, message: str = "", silent_seconds: float = 0.0, at: float = 0.0
) -> StatusUpdate:
    """The update of a node's state. ``silent_seconds`` and ``at`` are for a node that goes down."""

    def change(seen: State) -> Change | None:
        node = seen.nodes.get(node_id)
        if node is None:
            return None
        routed = node.status.routed_addresses
        if state is NodeState.READY:
            routed = ()
        elif state is NodeState.DOWN and not routed and is_router(seen, node_id):
            routed = routed_addresses(seen)
        silent, losses = 0.0, node.losses
        if state is node.status.state:  # the time since it went down is counted already
            silent = node.status.silent_seconds
        elif is_enabled(seen.cluster(), PROTECTION):
            silent, losses = silent_seconds, (*losses, at)[-EVENTS_KEPT:] if at else losses
        status = NodeStatus(
            state=state,
            message=message,
            addr=node.status.addr,
            routed_addresses=routed,
            silent_seconds=silent,
        )
        if status == node.status:
            return None
        return Update(object=changed(node, status=status, losses=losses))

    return StatusUpdate(key=node_id, change=change)


def registration(node_id: str, description: NodeDescription, address: str) -> StatusUpdate:
    """The update that registers a node as ready, with its description."""
    description = changed(description, host=description.host.bounded())

    def change(seen: State) -> Change | None:
        node = seen.nodes.get(node_id)
        if node is None:
            return None
        status = NodeStatus(state=NodeState.READY, addr=address or _address(node, description))
        described = _with_own_keys(seen, node, description)
        if (status, described) == (node.status, node.description):
            return None
        after = changed(node, status=status, description=described, has_abandoned_volumes=False)
        # A new node stays out of DNS until a test succeeds.
        is_untested = node.description.tls_info is None and may_be_outgoing_only(after)
        if is_untested and is_enabled(seen.cluster(), MESH):
            after = changed(after, is_outgoing_only=True)
        return Update(object=after)

    return StatusUpdate(key=node_id, change=change)


def _address(node: Node, description: NodeDescription) -> str:
    """The address of a node whose connection has none, as the leader's own: it changes with the advertised one.

    A worker keeps the address that it has connected from, because DNS records point there.
    """
    before, now = node.description.addresses.advertised, description.addresses.advertised
    if before in {"", now} or node.spec.role is not Role.MANAGER:
        return node.status.addr
    try:
        return str(ip_address(now))
    except ValueError:
        return node.status.addr


def _with_own_keys(seen: State, node: Node, description: NodeDescription) -> NodeDescription:
    """Removes WireGuard keys that another node has: peers route by key, and would lose the other node."""
    keys = _keys_in(description)
    if not keys or description.wireguard_key == node.description.wireguard_key:
        return description
    if any(
        key in other.description.wireguard_key and key in _keys_in(other.description)
        for other in seen.nodes.values()  # with thousands of nodes most must be skipped quickly
        if other.id != node.id
        for key in keys
    ):
        return changed(description, wireguard_key=b"")
    return description


def _keys_in(description: NodeDescription) -> frozenset[bytes]:
    described = description.wireguard_key[:WIREGUARD_KEYS_BYTES_MAX]
    return frozenset(
        described[start : start + WIREGUARD_KEY_BYTES]
        for start in range(0, len(described), WIREGUARD_KEY_BYTES)
    )


def orphans(state: State, node_id: str, now: float) -> list[StatusUpdate]:
    """Orphans the tasks of a node that has been down for too long.

    Not the writers of a pair, which renews leases and syncs without a time limit. Its data may be recent enough for a
    failover, so only a fence may end them.
    """
    pairs = (standby for standby in state.standbys_by_source.of(node_id) if standby.pair)
    synced = {name for standby in pairs for name in standby.names}
    return [
        StatusUpdate(
            key=task.id, change=_observation(node_id, task.id, _orphaned(task.status, now))
        )
        for task in state.tasks_of_node(node_id)
        if may_run(task) and not granting_standbys(task) and not writes_to(task, synced)
    ]


def effective_updates(
    state: State, changes: Mapping[str, Callable[[State], Change | None]]
) -> list[StatusUpdate]:
    """The updates for those changes, by key, that have an effect on ``state``."""
    return [
        StatusUpdate(key=key, change=change)
        for key, change in changes.items()
        if change(state) is not None
    ]


def _observation(
    node_id: str, task_id: str, reported: TaskStatus, admit: AdmitOutput = lambda _: False
) -> Callable[[State], Change | None]:
    def change(seen: State) -> Change | None:
        task = seen.tasks.get(task_id)
        if task is None or task.node_id != node_id:
            return None
        status = whole = _with_lease_expiry(seen, task, _with_acknowledgement(task, reported))
        if status.state < task.status.state:
            return None
        if status.listening and not is_enabled(seen.cluster(), RELEASES):
            status = changed(status, listening=None)
        if status.output is not None or status.is_out_of_memory:
            status = changed(status, output=None, is_out_of_memory=False)
        if changed(status, applied_at=task.status.applied_at) == task.status:
            return None
        failure = failure_of(seen, task, whole, admit)
        return ObserveTask(task_id=task_id, node_id=node_id, status=status, failure=failure)

    return change


def _with_acknowledgement(task: Task, status: TaskStatus) -> TaskStatus:
    """An acknowledgement outlasts a restart of the agent. One of a lease that was not given is ignored."""
    given = task.lease.number if task.lease else 0
    number = max(
        task.status.acknowledged_lease,
        status.acknowledged_lease if status.acknowledged_lease <= given else 0,
    )
    return (
        status
        if number == status.acknowledged_lease
        else changed(status, acknowledged_lease=number)
    )


def _with_lease_expiry(seen: State, task: Task, status: TaskStatus) -> TaskStatus:
    """A stop by the lease as it is stored. Agents up to release 0.3.0 report it as a failure."""
    has_failed = status.state in (TaskState.FAILED, TaskState.REJECTED)
    may_expire = task.lease is not None or is_leased(task)
    if has_failed and may_expire and task_errors.is_cut_off(status.err):
        reached = TaskState.RUNNING if status.state is TaskState.FAILED else TaskState.READY
        status = changed(status, state=TaskState.SHUTDOWN, cut_off_in=reached)
    if status.cut_off_in is None or (may_expire and is_enabled(seen.cluster(), PROTECTION)):
        return status
    return changed(status, cut_off_in=None)


def _bounded(status: TaskStatus) -> TaskStatus:
    if status.places:
        sound = tuple(filter(_is_sound, status.places[:PLACES_MAX]))
        status = changed(status, places=sound)
    if not 0.0 <= status.timestamp < MOMENT_MAX:
        status = changed(status, timestamp=0.0)
    if not 0.0 <= (seconds := status.start_period_seconds) <= START_PERIOD_SECONDS_MAX:
        status = changed(
            status, start_period_seconds=START_PERIOD_SECONDS_MAX if seconds > 0.0 else 0.0
        )
    if status.listening and len(status.listening.ports) > AWAITED_PORTS_MAX:
        status = changed(status, listening=None)
    if status.needs_predecessor_stopped:  # only the scheduler sets it
        status = changed(status, needs_predecessor_stopped=False)
    if len(encode((status.container_status, status.port_status))) > CONTAINER_BYTES_MAX:
        status = changed(status, container_status=None, port_status=None)
    if len(status.image_from) > IMAGE_FROM_CHARS_MAX:
        status = changed(status, image_from=status.image_from[:IMAGE_FROM_CHARS_MAX])
    if len(status.err) <= TEXT_CHARS_MAX and len(status.message) <= TEXT_CHARS_MAX:
        return status
    return changed(status, err=status.err[:TEXT_CHARS_MAX], message=status.message[:TEXT_CHARS_MAX])


def _is_sound(attachment: NetworkAttachment) -> bool:
    """Whether addresses and names are valid: other nodes get them."""
    try:
        versions = [ip_interface(address).version for address in attachment.addresses]
    except ValueError:
        return False
    if len(encode(attachment)) > ATTACH_REQUEST_BYTES_MAX:
        return False
    return len(set(versions)) == len(versions)


def _orphaned(status: TaskStatus, now: float) -> TaskStatus:
    return changed(status, state=TaskState.ORPHANED, timestamp=now, message=ORPHANED_MESSAGE)
