"""What happens to a service's tasks on a node that has lost its managers. Pure; used by agents and managers.

By default the task keeps running, and is replaced on another node once its node is down; the surplus copy stops when
the node is back. A task with a volume is not replaced while its node is down: its data is there, and it may still write
to it. The label ``swarmd.disconnect.replace`` changes either. A task with a lease, from the protection of a stack or
from ``swarmd.disconnect.stop-after``, never has two copies: its node stops it after that long without a manager,
and managers replace it only after the *fence*, when it has stopped for certain.

Why the fence holds. Each side uses its own clock: times of two machines are never compared.

1. The node counts from when it *sent* the last message that a leader has answered. At the end of the lease the agent
   stops the task, and a later answer does not undo that. The supervisor kills it ``kill_seconds`` after that end, also
   without an agent.
2. A leader answers a message only after a majority has confirmed, since its arrival, that it still leads. So all that
   earlier leaders have answered was sent before this one took over, and all that this one has answered was sent before
   it last heard the node. It counts from the later of the two moments, which is not before the node's.
3. A node that is down gets no answer until it is stored as ready again. So the silence that the leader stores with
   "down" continues for as long as that state does. A leader that did not see it stored counts from zero, because the
   state may have been rolled back.
4. The lease of a protected task can change. Until the node has acknowledged a change by its number, it enforces the new
   lease or an earlier one, so managers assume the longest of them, and no lease if one of them is none. The node
   acknowledges once the lease is on its disk and in its supervisor.
5. Agents up to release 0.3.0 allow a protected task its whole grace period. So does the fence, for such a node and for
   an extended lease: the swarmd that has exited may return as one of them, and be unable to report that.
6. A standby may renew a lease too. The fence then also waits for the end of its grants, and the task may be paused
   instead of stopped: see ``docs/contributors/pairs.md``.

This assumes clocks within ``CLOCK_DRIFT``, a supervisor and a kernel that kill within ``KILL_SECONDS``, and that no
node is rolled back to 0.3.0 within a lease of its last contact, unless it has obtained the extension.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from common.features import PROTECTION, supports
from common.labels import table
from common.model.container_spec import ContainerSpec, MountType
from common.model.copy import changed
from common.model.node import Node
from common.model.pair import Grantor
from common.model.task import Task, TaskState
from common.services.volume_labels import keeps_anonymous_volumes
from common.text.numbers import seconds
from common.text.spans import exact_span

STOP_AFTER_LABEL: Final = table.DISCONNECT_STOP_AFTER.name
REPLACE_LABEL: Final = table.DISCONNECT_REPLACE.name
"""Whether managers replace a task whose node is down: "true" or "false"."""
STOP_GRACE_SECONDS_MAX: Final = 3600.0
"""Longest stop grace period of a service with a lease."""
DEFAULT_STOP_GRACE_SECONDS: Final = 10.0
PROTECTED_GRACE_SECONDS_MAX: Final = 3.0
"""The stop grace period of a protected task whose lease has expired: its failover waits for it."""
KILL_LATE_SECONDS: Final = 3.0
"""How much later than the agent the supervisor kills a task. Released agents use this value."""
PROTECTED_KILL_LATE_SECONDS: Final = 1.0
KILL_SECONDS: Final = 3.0
"""For the supervisor to notice that a kill is due, which it checks twice a second, and for the processes to end."""
SLACK_SECONDS: Final = 10.0
"""Covers ``KILL_LATE_SECONDS`` and ``KILL_SECONDS`` for a task that is not protected."""
EXTENSION_SECONDS: Final = 40.0
"""What a planned restart of swarmd adds to the leases of protected tasks."""
_PROTECTED_LABEL: Final = "protected lease"
"""Only in assignments. After an upgrade it tells the agent which tasks on its disk are protected."""
CLOCK_DRIFT: Final = 0.001
"""Tolerated relative drift between two clocks, far above that of working hardware."""


def stop_after_seconds(labels: Mapping[str, str]) -> float | None:
    """How long tasks of a service with these labels may run without a manager; None is unlimited."""
    text = labels.get(STOP_AFTER_LABEL)
    return None if text is None else seconds(text)


def writes_to_volume(task: Task) -> bool:
    """Whether the task has a writable named volume."""
    container = task.spec.container_spec
    return container is not None and any(
        mount.type is MountType.VOLUME and mount.source and not mount.read_only
        for mount in container.mounts
    )


def must_end_first(task: Task) -> bool:
    """Whether the next task of the slot must wait for this one to end, as long as its node is up."""
    return is_leased(task) or writes_to_volume(task) or _writes_to_slot_volume(task)


def _writes_to_slot_volume(task: Task) -> bool:
    """Whether the task has a writable anonymous volume that the next task of its slot gets."""
    container, status = task.spec.container_spec, task.status.container_status
    if container is None or not keeps_anonymous_volumes(task.service_labels):
        return False
    return bool(status and status.image_volumes) or any(
        mount.type is MountType.VOLUME and not mount.read_only for mount in container.mounts
    )


def stays_while_down(task: Task) -> bool:
    """Whether the task stays assigned to its node while that is down.

    A task with a lease does until the lease has expired; otherwise the replace label decides, or a volume.
    """
    if is_leased(task):
        return True
    if task.status.state <= TaskState.ASSIGNED:
        return False
    said = task.service_labels.get(REPLACE_LABEL)
    if said is not None:
        return said == "false"
    return writes_to_volume(task)


def stop_grace_seconds(container: ContainerSpec | None) -> float:
    """The stop grace period of a container."""
    grace = container.stop_grace_period_seconds if container is not None else None
    return DEFAULT_STOP_GRACE_SECONDS if grace is None else grace


def enforced_lease(task: Task) -> float | None:
    """How long a node that has received the task lets it run without a manager; None is unlimited."""
    return (task.lease and task.lease.seconds) or stop_after_seconds(task.service_labels)


def certain_lease(task: Task) -> float | None:
    """The longest lease that its node may be enforcing; None if it may be enforcing none."""
    if task.lease is None or is_acknowledged(task):
        return enforced_lease(task)
    return task.lease.certain_seconds or None


def is_acknowledged(task: Task) -> bool:
    """Whether the node has reported that it enforces the present ``Task.lease``."""
    return task.lease is not None and task.status.acknowledged_lease == task.lease.number


def grantor_of(task: Task | None) -> Grantor | None:
    """The standby whose grants renew the lease on a node that has received the task."""
    return task.lease.grantor if task and task.lease else None


def granting_standbys(task: Task) -> list[str]:
    """The ids of all standbys whose grants its node may be accepting."""
    former = () if task.lease is None or is_acknowledged(task) else task.lease.former_standbys
    grantor = grantor_of(task)
    return sorted({*former, grantor.standby_id} if grantor else former)


def is_leased(task: Task) -> bool:
    """Whether the task has a lease that the managers can rely on."""
    if task.lease is None:
        return STOP_AFTER_LABEL in task.service_labels
    return certain_lease(task) is not None


def is_protected(task: Task) -> bool:
    """Whether the task's lease is that of a protected service."""
    return bool(task.lease.seconds) if task.lease else _PROTECTED_LABEL in task.service_labels


def with_lease_labels(task: Task) -> Task:
    """The task as agents get it. Those up to release 0.3.0 know only the label, and keep only labels on their disk."""
    if task.lease is None or not task.lease.seconds:
        return task
    added = {STOP_AFTER_LABEL: f"{task.lease.seconds:.3f}s", _PROTECTED_LABEL: ""}
    return changed(task, service_labels={**task.service_labels, **added})


def expired_grace_seconds(container: ContainerSpec | None, *, protected: bool) -> float:
    """How long after the end of its lease the agent kills a container."""
    grace = stop_grace_seconds(container)
    return min(grace, PROTECTED_GRACE_SECONDS_MAX) if protected else grace


def kill_seconds(container: ContainerSpec | None, *, protected: bool) -> float:
    """How long after the end of its lease the supervisor kills a container, should the agent not have."""
    late = PROTECTED_KILL_LATE_SECONDS if protected else KILL_LATE_SECONDS
    return expired_grace_seconds(container, protected=protected) + late


def fence_seconds(
    lease: float, container: ContainerSpec | None, *, protected: bool = False
) -> float:
    """After how long without contact a container with this lease has certainly stopped."""
    if protected:
        return (lease + kill_seconds(container, protected=True)) * (1 + CLOCK_DRIFT) + KILL_SECONDS
    return (lease + stop_grace_seconds(container)) * (1 + CLOCK_DRIFT) + SLACK_SECONDS


def silence_seconds_until_stopped(task: Task, node: Node | None = None) -> float | None:
    """After how long without contact to its node the task has certainly stopped; None if never certain."""
    if (lease := certain_lease(task)) is None:
        return None
    return fence_seconds(lease, task.spec.container_spec, protected=_has_short_stop(task, node))


def _has_short_stop(task: Task, node: Node | None) -> bool:
    """Whether its node is known to limit the grace period of the task. An acknowledgement outlasts a rollback."""
    if task.lease is None or not task.lease.seconds or task.lease.is_extended:
        return False
    if task.lease.grantor and task.lease.certain_seconds == task.lease.seconds:
        return node is None or supports(node, PROTECTION)  # only its grantor has changed
    if node is None:
        return is_acknowledged(task)
    # A task that was assigned to a silent node is never acknowledged, but came with its lease if it came at all.
    return supports(node, PROTECTION) and (is_acknowledged(task) or task.lease.number == 1)


def lease_wait(tasks: Iterable[Task]) -> str:
    """Continues a message about waiting for tasks on a node that is down; "" if none has a lease."""
    longest = max(filter(None, map(silence_seconds_until_stopped, tasks)), default=0.0)
    when = f"about {exact_span(longest)} after the last contact with its node"
    return f", until its lease has expired ({when})" if longest else ""
