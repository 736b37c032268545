"""Tasks from a service spec: creates new ones, and tells whether an existing one is dirty (out of date)."""

from collections.abc import Callable
from dataclasses import replace

from common.model.endpoint import EndpointSpec
from common.model.node import Node
from common.model.policies import UpdateConfig, UpdateOrder
from common.model.service import Outcome, Revision, Service
from common.model.task import Task, TaskSpec, TaskState, TaskStatus, with_registry_auth
from common.routes.labels import routed_ports
from common.services.constraints import node_satisfies, parse_constraints
from common.services.disconnect import stop_after_seconds
from common.services.revisions import current_revision, is_rollback, revision_of_task, spec_of
from common.services.standby_labels import fencing_lease

COMPARED_MAX = 1024
"""The cache size for comparisons of specs."""
_NO_ENDPOINT = EndpointSpec()
DEFAULT_MONITOR_SECONDS = 5.0
_DEFAULT = UpdateConfig()


def new_task(
    service: Service,
    *,
    task_id: str,
    now: float,
    slot: int = 0,
    node_id: str = "",
    revision: Revision | None = None,
) -> Task:
    """Creates a task from a revision, by default the current one; ``node_id`` only for global services."""
    revision = revision or current_revision(service)
    spec = spec_of(service, revision)  # its labels decide on the image and on placeholders
    task = Task(
        id=task_id,
        created_at=now,
        service_id=service.id,
        service_name=service.spec.name,
        service_labels=spec.labels,
        slot=slot,
        node_id=node_id,
        spec=spec.task_template,
        spec_version=revision.version,
        revision=revision.number,
        image_digest=revision.image.digest,
        desired_state=TaskState.RUNNING,
        status=TaskStatus(timestamp=now, state=TaskState.NEW, message="created"),
        update_order=update_order(service),
        volume_guard=service.volume_guard,
        awaited_ports=service.rollout.awaited_ports if revision.outcome is Outcome.PENDING else (),
    )
    return _with_lease(task, service)


def _with_lease(task: Task, service: Service) -> Task:
    if service.protection is None:
        return task
    from manager.orchestrator import task_leases  # noqa: PLC0415 - only with protection

    return replace(task, lease=task_leases.first_lease(service, task))


def with_revision_of(task: Task, model: Task, service: Service) -> Task:
    """A new task with the revision of an earlier one, whose credentials may have been renewed since."""
    spec, labels, digest = model.spec, model.service_labels, model.image_digest
    if (revision := revision_of_task(service, model)) is not None:
        stored = spec_of(service, revision)
        spec, labels = _as_with_auth_of(spec, stored.task_template), stored.labels
        digest = digest or revision.image.digest
    task = replace(
        task,
        spec=spec,
        service_labels=labels,
        spec_version=model.spec_version,
        revision=model.revision,
        image_digest=digest,
    )
    return _with_lease(task, service)


def is_of_failed_revision(task: Task, service: Service) -> bool:
    """Whether the task was created from a revision that is known to have failed."""
    revision = revision_of_task(service, task)
    return revision is not None and revision.outcome is Outcome.FAILED


def is_dirty(task: Task, service: Service, node: Node | None) -> bool:
    """Whether the task must be replaced to be as the service says.

    A change of nothing but the placement leaves a task as it is while its node satisfies the new one. Credentials
    for the image's registry are for tasks that still need them: one that waits for its image, or never got it, is
    replaced by one that has the new ones.
    """
    revision = current_revision(service)
    if task.spec_version == revision.version:
        return False
    pinned = revision.image
    if pinned.digest not in ("", task.image_digest) and (task.image_digest or not pinned.is_late):
        return True
    template = service.spec.task_template
    are_equal, differ_in_placement_only = _WITH_IMAGE if has_image(task) else _WITHOUT_IMAGE
    if not are_equal(task.spec, template):
        is_kin = differ_in_placement_only(task.spec, template)
        if not (is_kin and node is not None and satisfies_placement(service, node)):
            return True
    if routed_ports(task.service_labels) != routed_ports(service.spec.labels):
        return True
    lease = fencing_lease(service.spec.labels)
    if lease is not None and lease != stop_after_seconds(task.service_labels):
        return True
    return task.status.state >= TaskState.PENDING and task.ports != service.endpoint.ports


def has_image(task: Task) -> bool:
    """Whether the node had the image: any failure was for another reason."""
    return TaskState.READY <= task.status.state <= TaskState.FAILED


class _Compared:
    """Caches comparisons of specs: the tasks of a service share a few."""

    def __init__(self, compare: Callable[[TaskSpec, TaskSpec], bool]) -> None:
        self._compare = compare
        self._known: dict[tuple[int, int], tuple[TaskSpec, TaskSpec, bool]] = {}

    def __call__(self, one: TaskSpec, other: TaskSpec) -> bool:
        key = id(one), id(other)
        known = self._known.get(key)  # the cache holds both specs, so their ids are not reused
        if known is None:
            if len(self._known) >= COMPARED_MAX:
                self._known.clear()
            known = self._known[key] = (one, other, self._compare(one, other))
        return known[2]


def _as_with_auth_of(one: TaskSpec, other: TaskSpec) -> TaskSpec:
    container = other.container_spec
    return with_registry_auth(one, container.registry_auth if container is not None else "")


_WITHOUT_IMAGE = (
    _Compared(lambda one, other: one == other),
    _Compared(lambda one, other: replace(one, placement=other.placement) == other),
)
"""Whether two specs are equal, and whether they are equal apart from the placement."""
_WITH_IMAGE = (
    _Compared(lambda one, other: _as_with_auth_of(one, other) == other),
    _Compared(
        lambda one, other: replace(_as_with_auth_of(one, other), placement=other.placement) == other
    ),
)
"""The same, ignoring registry credentials."""


def satisfies_placement(service: Service, node: Node) -> bool:
    """Whether the node satisfies the service's placement constraints."""
    placement = service.spec.task_template.placement
    if placement is None or not placement.constraints:
        return True
    return node_satisfies(parse_constraints(placement.constraints), node)


def is_allocated(service: Service) -> bool:
    """Whether the allocator has processed the present endpoint spec."""
    return service.endpoint.spec == (service.spec.endpoint_spec or _NO_ENDPOINT)


def update_config(service: Service) -> UpdateConfig:
    """The update or rollback config that applies now."""
    spec = service.spec
    return (spec.rollback_config if is_rollback(service) else spec.update_config) or _DEFAULT


def starting_detail(status: TaskStatus) -> str:
    """What a starting task waits for besides its healthcheck, such as the port of its route; or ""."""
    is_waiting = status.state is TaskState.STARTING and status.message != "starting"
    return status.message if is_waiting else ""


def update_order(service: Service) -> UpdateOrder:
    """The update order that applies now."""
    return update_config(service).order


def configured_monitor_seconds(config: UpdateConfig) -> float:
    """How long a task must run to count as good."""
    return DEFAULT_MONITOR_SECONDS if config.monitor_seconds is None else config.monitor_seconds


def monitor_seconds(config: UpdateConfig) -> float:
    """How long a new task is monitored in an update: longer than the delay, so that every slot is covered."""
    monitor = configured_monitor_seconds(config)
    return monitor if config.delay_seconds < monitor else config.delay_seconds + 1.0
