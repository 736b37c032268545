"""The changes that a Raft entry carries: a closed union.

A change that results from a decision names the version of the object that the decision was based on. If the object
has changed since, the whole entry is refused (``StaleVersionError``) and the decision is made again. The changes of
the hot path contain only the fields that their writer owns.
"""

from dataclasses import dataclass
from typing import get_args

from common.encoding.codec import tagged
from common.model.endpoint import PortConfig
from common.model.failure import Failure
from common.model.fields import Timestamp
from common.model.resources import GenericResource
from common.model.task import NetworkAttachment, TaskState, TaskStatus
from common.model.volume import VolumeUser
from manager.store.kinds import StoredObject


@dataclass(frozen=True, slots=True, kw_only=True)
class Create:
    """Adds an object.

    Refused when its id is taken, or the name of a service, secret, config or network among its kind, in any case. A
    service is refused, too, that names a secret or config which is not there.
    """

    object: StoredObject


@dataclass(frozen=True, slots=True, kw_only=True)
class Update:
    """Replaces an object by a changed copy; ``object.version`` is the version it was copied from.

    When the ``spec`` of a service or node differs from the stored one, the store sets ``spec_version`` to the entry's
    index; secrets and configs that a service names anew must be there. A secret or config keeps all but its labels.
    """

    object: StoredObject


@dataclass(frozen=True, slots=True, kw_only=True)
class Delete:
    """Deletes an object; ``basis`` 0 takes any version. A secret, config or network in use by a service is kept.

    So is a network with a standalone container, and a secret that the backup or DNS settings name. A service's
    failure history is deleted with it.
    """

    table: str
    """A key of ``kinds.KINDS``."""
    id: str
    basis: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class AllocateTask:
    """Moves a task from NEW to PENDING, with its ports and addresses.

    Refused when the task is not at ``basis``, or a network is gone.
    """

    task_id: str
    basis: int
    ports: tuple[PortConfig, ...] = ()
    networks: tuple[NetworkAttachment, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class AssignTask:
    """Moves a task from PENDING to ASSIGNED. Refused when the task is not at ``basis``."""

    task_id: str
    basis: int
    node_id: str
    generic_resources: tuple[GenericResource, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ExplainTask:
    """Sets ``Status.Err`` of a task that is stuck; its state is unchanged."""

    task_id: str
    basis: int
    err: str
    needs_predecessor_stopped: bool = False
    """Written only together with another ``err``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SetDesiredState:
    """Raises a task's desired state; a lower state or a deleted task changes nothing."""

    task_id: str
    state: TaskState
    why: str = ""
    """Becomes ``Task.why_stopped``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ObserveTask:
    """Records the status that the agent of ``node_id`` reported.

    Changes nothing when the task is gone or another node's, or when the status is of a lower state or (in the same
    state) equal to what is stored. ``applied_at`` is set to the entry's time, and so is ``Task.running_at`` when the
    task is first seen RUNNING.
    """

    task_id: str
    node_id: str
    status: TaskStatus
    failure: Failure | None = None
    """Added to the history of the task's service if this status ends the task. Needs the feature ``outcomes``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClaimVolume:
    """Records that the data of a slot is in the volume's copy on a node; creates that copy's record if necessary.

    Refused when the slot's claim is not on ``previous_node_id``, the node is gone, the copy is stale, or a move has
    stopped its users. The scheduler proposes it with each assignment, so that these are refused as well.
    """

    name: str
    node_id: str
    user: VolumeUser
    previous_node_id: str = ""
    """Where the slot's claim is now; "" if it has none."""
    abandons: bool = False
    """The previous copy becomes stale."""


Change = (
    Create
    | Update
    | Delete
    | AllocateTask
    | AssignTask
    | ExplainTask
    | SetDesiredState
    | ObserveTask
    | ClaimVolume
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """One raft entry: applied all or nothing, the same on every manager."""

    at: Timestamp
    """The proposer's time: becomes ``created_at``, ``updated_at``, ``applied_at``."""
    changes: tuple[Change, ...]
    epoch: int = 0
    """The leader epoch in which it was decided; refused in any other. 0: valid in every epoch."""
    begins_epoch: bool = False
    """Its index becomes the number of a new leader epoch; entries of the former epoch are refused from here on."""


tagged(*get_args(Change))
