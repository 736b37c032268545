"""What happens to a service's tasks on a node that has lost its managers. Pure; used by agents and managers.

By default the task keeps running, and is replaced on another node once its node is down; the surplus copy stops when
the node is back. A task with a volume is not replaced while its node is down: its data is there, and it may still write
to it. The label ``swarmd.disconnect.replace`` changes either. A service with ``swarmd.disconnect.stop-after`` never has
two copies: the agent stops the task after it has had no manager for that long (a lease), and managers replace the task
only after the lease and the stop grace period have expired for certain.

The agent's lease starts when it sent the last message that a confirmed leader answered; the managers' period starts
when they saw the node down, which is later. Each side uses its own clock: times of two machines are never compared.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from common.labels import table
from common.model.container_spec import ContainerSpec, MountType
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
SLACK_SECONDS: Final = 10.0
"""Tolerance for delays of the agent, including draining of ports and killing."""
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


def is_leased(task: Task) -> bool:
    """Whether the task has a lease."""
    return STOP_AFTER_LABEL in task.service_labels


def silence_seconds_until_stopped(task: Task) -> float | None:
    """After how long without contact to its node the task has certainly stopped; None if never certain."""
    after = stop_after_seconds(task.service_labels)
    return None if after is None else fence_seconds(after, task.spec.container_spec)


def lease_wait(tasks: Iterable[Task]) -> str:
    """Continues a message about waiting for tasks on a node that is down; "" if none has a lease."""
    longest = max(filter(None, map(silence_seconds_until_stopped, tasks)), default=0.0)
    when = f"about {exact_span(longest)} after its node was marked down"
    return f", until its lease has expired ({when})" if longest else ""


def fence_seconds(lease: float, container: ContainerSpec | None) -> float:
    """After how long without contact a container with this lease has certainly stopped."""
    return (lease + stop_grace_seconds(container)) * (1 + CLOCK_DRIFT) + SLACK_SECONDS
