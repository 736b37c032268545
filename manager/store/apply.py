"""Computes the effects of an entry on the state. Pure and deterministic: the same on every manager.

``effects`` returns the objects before and after, or raises the reason to refuse the whole entry. It modifies nothing.
Each change sees the effects of the changes before it in the entry.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, Generic, TypeVar

from common.errors import ConflictError, InvalidInputError, NotFoundError, StaleVersionError
from common.features import GUARDS, PROTECTION, RECOVERY, is_enabled
from common.model.backup import CONFIG_ID, BackupConfig
from common.model.clone import Clone
from common.model.config import Config
from common.model.copy import changed
from common.model.failure import Failure, FailureHistory, trimmed
from common.model.log_holder import LogHolder, with_removal
from common.model.meta import Stored
from common.model.network import Network
from common.model.node import Node, is_down_or_removed, node_name
from common.model.routes import ROUTING_ID, Routing
from common.model.secret import Secret
from common.model.service import Revision, Service
from common.model.task import CloneMode, Task, TaskState, TaskStatus
from common.model.volume import Staleness, StaleReason, VolumeCopy, VolumeMove, copy_id
from common.services.jobs import stack_of
from manager.store.changes import (
    AllocateTask,
    AssignTask,
    ClaimVolume,
    Create,
    Delete,
    Entry,
    ExplainTask,
    ObserveTask,
    SetDesiredState,
    Update,
)
from manager.store.indexes import configs_of, networks_of, secrets_of
from manager.store.kinds import KIND_OF, KINDS, StoredObject
from manager.store.state import Named, State
from manager.store.watch import Changed

PENDING_MESSAGE = "pending task scheduling"
ASSIGNED_MESSAGE = "scheduler assigned task to node"
PREASSIGNED_MESSAGE = "scheduler confirmed task can run on preassigned node"

S = TypeVar("S", bound=Stored)
_REPORT_ORDER: Final = tuple(dict.fromkeys((Task, Node, Service, *KIND_OF)))
"""The order of the kinds in the effects of an entry, and so in watches and events."""


def effects(state: State, entry: Entry, index: int) -> tuple[Changed, ...]:
    """All objects that the entry changes when it is applied at ``index``, each once.

    Raises:
        StaleVersionError: an object is not at the version that a change was decided on.
        ConflictError: an id or a name is taken, or a field would go back.
        NotFoundError: an object is gone.
        InvalidInputError: a secret or config would be missing to a service, or change.
    """
    draft = _Draft(state, entry.at, index)
    for change in entry.changes:
        _EFFECTS[type(change)](draft, change)
    return draft.changed()


class _Table(Generic[S]):
    """A table with the changes of the present entry on top."""

    __slots__ = ("stored", "written")

    def __init__(self, stored: Mapping[str, S]) -> None:
        self.stored = stored
        self.written: dict[str, S | None] = {}

    def get(self, object_id: str) -> S | None:
        if object_id in self.written:
            return self.written[object_id]
        return self.stored.get(object_id)


class _Tables(dict[type, _Table[Any]]):
    """The tables that an entry has used: most use only one."""

    __slots__ = ("_state",)

    def __init__(self, state: State) -> None:
        self._state = state

    def __missing__(self, kind: type) -> _Table[Any]:
        table = self[kind] = _Table(self._state.table(kind))
        return table


class _Draft:
    """The state with the changes of the present entry on top."""

    def __init__(self, state: State, at: float, index: int) -> None:
        self.state, self.at, self.index = state, at, index
        self._tables = _Tables(state)
        self.tasks: _Table[Task] = self._tables[Task]
        self._names: dict[tuple[type, str], str | None] = {}
        self._statuses: dict[tuple[TaskState, str], TaskStatus] = {}

    @property
    def nodes(self) -> _Table[Node]:
        return self._tables[Node]

    @property
    def services(self) -> _Table[Service]:
        return self._tables[Service]

    @property
    def copies(self) -> _Table[VolumeCopy]:
        return self._tables[VolumeCopy]

    @property
    def moves(self) -> _Table[VolumeMove]:
        return self._tables[VolumeMove]

    @property
    def failure_histories(self) -> _Table[FailureHistory]:
        return self._tables[FailureHistory]

    @property
    def log_holders(self) -> _Table[LogHolder]:
        return self._tables[LogHolder]

    def get(self, kind: type[StoredObject], object_id: str) -> StoredObject | None:
        found: StoredObject | None = self._tables[kind].get(object_id)
        return found

    def put(self, new: StoredObject) -> None:
        self._tables[type(new)].written[new.id] = new

    def remove(self, old: StoredObject) -> None:
        self._tables[type(old)].written[old.id] = None

    def name_holder(self, kind: type[Named], name: str) -> str | None:
        key = (kind, name.casefold())
        if key in self._names:
            return self._names[key]
        holder = self.state.name_holder(kind, name)
        return holder.id if holder else None

    def rename(self, item: Named, old: str | None, new: str | None) -> None:
        if old is not None:
            self._names[type(item), old.casefold()] = None
        if new is not None:
            self._names[type(item), new.casefold()] = item.id

    def users(self, item: Secret | Config | Network) -> list[Service]:
        """The services that use an object, including changes of this entry."""
        stored: Callable[[str], Iterable[Service]]
        match item:
            case Secret():
                keys_of, stored = secrets_of, self.state.services_using_secret
            case Config():
                keys_of, stored = configs_of, self.state.services_using_config
            case _:
                keys_of, stored = networks_of, self.state.services_using_network
        found = {service.id: service for service in stored(item.id)}
        for service_id, written in self.services.written.items():
            found.pop(service_id, None)
            if written is not None and item.id in keys_of(written):
                found[service_id] = written
        return list(found.values())

    def clone_of(self, task: Task) -> Clone | None:
        """Every task is allocated before it is placed, whatever has created it. Its clone is older than its service."""
        service = self.services.get(task.service_id) if self.state.clones else None
        return None if service is None else self.state.clone_named(stack_of(service))

    def status(self, state: TaskState, message: str) -> TaskStatus:
        """A status set by managers, shared by all tasks of this entry that get it."""
        shared = self._statuses.get((state, message))
        if shared is None:
            shared = TaskStatus(timestamp=self.at, state=state, message=message, applied_at=self.at)
            self._statuses[state, message] = shared
        return shared

    def changed(self) -> tuple[Changed, ...]:
        found = []
        for table in filter(None, map(self._tables.get, _REPORT_ORDER)):
            old_of = table.stored.get
            for object_id, new in table.written.items():
                old = old_of(object_id)
                if old is not new:
                    found.append(Changed(old, new))
        return tuple(found)


# ------------------------------------------------------------------------------------ whole objects


def _create(draft: _Draft, change: Create) -> None:
    new = change.object
    kind = type(new)
    if draft.get(kind, new.id) is not None:
        raise ConflictError(f"{_word(kind)} {new.id} already exists")
    if isinstance(new, BackupConfig):
        _check_backup_secrets(draft, new)
    elif isinstance(new, Routing):
        _check_dns_secret(draft, new)
    stamp = {"version": draft.index, "created_at": draft.at, "updated_at": draft.at}
    if isinstance(new, Service):
        _take_name(draft, new)
        _check_references(draft, new, None)
        revisions = _stamped(new, draft.index)
        draft.put(changed(new, **stamp, spec_version=draft.index, revisions=revisions))
    elif isinstance(new, (Secret, Config, Network)):
        _take_name(draft, new)
        draft.put(changed(new, **stamp))
    elif isinstance(new, Task):
        service = draft.services.get(new.service_id)
        shared = service.id if service else new.service_id  # one string for all of its tasks
        draft.put(changed(new, **stamp, service_id=shared))
    elif isinstance(new, Node):
        draft.put(changed(new, **stamp, spec_version=draft.index))
    elif isinstance(new, VolumeCopy):
        draft.put(changed(_dated(new, draft.at), **stamp))
    else:
        draft.put(changed(new, **stamp))


def _update(draft: _Draft, change: Update) -> None:
    new = change.object
    old = _stored(draft, type(new), new.id, new.version)
    stamp = {
        "version": draft.index,
        "created_at": old.created_at,
        "updated_at": draft.at,
    }
    if isinstance(new, Service) and isinstance(old, Service):
        if new.spec.name != old.spec.name:
            _take_name(draft, new)
            draft.rename(new, old.spec.name, new.spec.name)
        _check_references(draft, new, old)
        version, revisions = _spec_version(draft, old, new), _stamped(new, draft.index)
        draft.put(changed(new, **stamp, spec_version=version, revisions=revisions))
        return
    if isinstance(new, Node) and isinstance(old, Node):
        draft.put(changed(new, **stamp, spec_version=_spec_version(draft, old, new)))
        return
    if isinstance(new, Task) and isinstance(old, Task):
        _only_forward(old, new)
    elif isinstance(new, (Secret, Config)):
        _only_labels(old, new)
    elif isinstance(new, BackupConfig):
        _check_backup_secrets(draft, new)
    elif isinstance(new, Routing):
        _check_dns_secret(draft, new)
    elif isinstance(new, VolumeCopy) and isinstance(old, VolumeCopy):
        # The stack label says nothing about the data, and managers of release 0.2.0 do not read it.
        before, after = (one.facts and changed(one.facts, stack="") for one in (old, new))
        is_same = (before, old.stale is None) == (after, new.stale is None)
        stamp["restated_at"] = old.restated_at if is_same else draft.at
        new = _dated(new, draft.at)
    draft.put(changed(new, **stamp))


def _dated(copy: VolumeCopy, at: float) -> VolumeCopy:
    """A history is compared with times of the managers, so its start is never taken from a node's clock."""
    if copy.history is None or copy.history.began_at:
        return copy
    return changed(copy, history=changed(copy.history, began_at=at))


def _delete(draft: _Draft, change: Delete) -> None:
    kind = KINDS.get(change.table)
    if kind is None:
        raise NotFoundError(f"there is no table {change.table}")
    old = _stored(draft, kind.model, change.id, change.basis)
    if isinstance(old, (Secret, Config)):
        _refuse_in_use(draft, old)
    if isinstance(old, Network):
        _refuse_used_network(draft, old)
    if isinstance(old, (Service, Secret, Config, Network)):
        draft.rename(old, old.spec.name, None)
    if isinstance(old, Service) and (history := draft.get(FailureHistory, old.id)) is not None:
        draft.remove(history)
    if isinstance(old, Node) and (holder := draft.log_holders.get(old.id)) is not None:
        draft.remove(holder)
    if isinstance(old, Task) and is_enabled(draft.state.cluster(), PROTECTION):
        _add_removal(draft, old)
    draft.remove(old)


def _add_removal(draft: _Draft, task: Task) -> None:
    """In the entry that deletes the task, so that the node with its log is known at all times."""
    if draft.nodes.get(task.node_id) is None:
        return
    holder = draft.log_holders.get(task.node_id) or LogHolder(id=task.node_id, created_at=draft.at)
    if (removals := with_removal(holder.removals, task, draft.at)) is not None:
        draft.put(changed(holder, version=draft.index, updated_at=draft.at, removals=removals))


def _stored(draft: _Draft, kind: type[StoredObject], object_id: str, basis: int) -> StoredObject:
    old = draft.get(kind, object_id)
    if old is None:
        raise NotFoundError(f"{_word(kind)} {object_id} not found")
    if basis not in (0, old.version):
        raise _stale(old)
    return old


def _spec_version(draft: _Draft, old: Service | Node, new: Service | Node) -> int:
    return old.spec_version if new.spec == old.spec else draft.index


def _stamped(service: Service, index: int) -> tuple[Revision, ...]:
    """The revisions; a new attempt to roll out the last one gets the index as its version."""
    revisions = service.revisions
    if not revisions or revisions[-1].version:
        return revisions
    return (*revisions[:-1], changed(revisions[-1], version=index))


def _take_name(draft: _Draft, item: Named) -> None:
    kind, name = type(item), item.spec.name
    if draft.name_holder(kind, name) not in (None, item.id):
        raise ConflictError(
            f"name conflicts with an existing object: {_word(kind)} {name} already exists"
        )
    draft.rename(item, None, name)


def _check_references(draft: _Draft, new: Service, old: Service | None) -> None:
    """Checks that newly referenced secrets and configs exist. After a rollback missing ones are reported by tasks."""
    container = new.spec.task_template.container_spec
    if container is None or not (container.secrets or container.configs):
        return
    _refuse_dns_secret(draft, secrets_of(new))
    if old is not None and (new.spec is old.spec or new.spec == old.previous_spec):
        return
    for kind, keys_of in ((Secret, secrets_of), (Config, configs_of)):
        had = set(keys_of(old)) if old is not None else set()
        for key in keys_of(new):
            if key not in had and draft.get(kind, key) is None:
                raise InvalidInputError(f"{_word(kind)} not found: {key}")


def _only_labels(old: StoredObject, new: Secret | Config) -> None:
    same = changed(new, spec=changed(new.spec, labels={}))
    if not isinstance(old, type(new)) or same.spec != changed(old.spec, labels={}):
        raise InvalidInputError("only updates to Labels are allowed")


def _check_backup_secrets(draft: _Draft, config: BackupConfig) -> None:
    for key in config.spec.secret_ids:
        if draft.get(Secret, key) is None:
            raise InvalidInputError(f"secret not found: {key}")
    _refuse_dns_secret(draft, config.spec.secret_ids)


def _dns_secret_id(draft: _Draft) -> str:
    routing = draft.get(Routing, ROUTING_ID)
    return routing.dns.secret_id if isinstance(routing, Routing) else ""


def _check_dns_secret(draft: _Draft, routing: Routing) -> None:
    if (key := routing.dns.secret_id) in ("", _dns_secret_id(draft)):
        return
    from manager.store.dns_secret import check_unused  # noqa: PLC0415 - only with a DNS provider

    if not isinstance(secret := draft.get(Secret, key), Secret):
        raise InvalidInputError(f"secret not found: {key}")
    check_unused(draft.state, secret)
    _refuse_in_use(draft, secret)  # by earlier changes of this entry


def _refuse_dns_secret(draft: _Draft, keys: Iterable[str]) -> None:
    key = _dns_secret_id(draft)
    if key and key in keys and isinstance(secret := draft.get(Secret, key), Secret):
        from manager.store.dns_secret import refusal  # noqa: PLC0415 - only with a DNS provider

        raise refusal(secret)


def _refuse_in_use(draft: _Draft, item: Secret | Config) -> None:
    if isinstance(item, Secret) and item.id == _dns_secret_id(draft):
        raise InvalidInputError(
            f"secret '{item.spec.name}' is in use by the DNS provider: "
            "run swarmctl swarm update with another --dns-secret, or with --dns-provider none"
        )
    backups = draft.get(BackupConfig, CONFIG_ID)
    if isinstance(backups, BackupConfig) and item.id in backups.spec.secret_ids:
        raise InvalidInputError(
            f"secret '{item.spec.name}' is in use by the backup settings: "
            "change them with swarmctl backup configure, or run swarmctl backup disable"
        )
    names = sorted(service.spec.name for service in draft.users(item))
    if names:
        services = "service" if len(names) == 1 else "services"
        raise InvalidInputError(
            f"{_word(type(item))} '{item.spec.name}' is in use by the following {services}: "
            + ", ".join(names)
        )


def _only_forward(old: Task, new: Task) -> None:
    if new.status.state < old.status.state or new.desired_state < old.desired_state:
        raise ConflictError(f"task {old.id} cannot go back to an earlier state")
    if old.node_id not in ("", new.node_id):
        raise ConflictError(f"task {old.id} cannot move to another node")


def _word(kind: type[StoredObject]) -> str:
    return kind.__name__.lower()


def _stale(old: StoredObject) -> StaleVersionError:
    return StaleVersionError(
        "update out of sequence",
        hint=f"{_word(type(old))} {old.id} is at version {old.version} now",
    )


# -------------------------------------------------------------------------------- fields of a task


def _allocate(draft: _Draft, change: AllocateTask) -> None:
    old = _task_at(draft, change.task_id, change.basis, TaskState.NEW)
    for attachment in change.networks:
        if draft.get(Network, attachment.network_id) is None:
            raise StaleVersionError(f"network {attachment.network_id} is gone")
    status = draft.status(TaskState.PENDING, PENDING_MESSAGE)
    mode, owner = None, ""
    if clone := draft.clone_of(old):
        mode = CloneMode.OUTBOUND if clone.allows_outbound else CloneMode.ISOLATED
        owner = clone.log_owner if is_enabled(draft.state.cluster(), GUARDS) else ""
    _write(
        draft,
        old,
        ports=change.ports,
        networks=change.networks,
        status=status,
        clone_mode=mode,
        log_owner=owner,
    )


def _assign(draft: _Draft, change: AssignTask) -> None:
    old = _task_at(draft, change.task_id, change.basis, TaskState.PENDING)
    node = draft.nodes.get(change.node_id)
    if node is None:
        raise StaleVersionError(f"node {change.node_id} is gone")
    if old.node_id not in ("", node.id):
        raise ConflictError(f"task {old.id} cannot move to another node")
    status = draft.status(
        TaskState.ASSIGNED, PREASSIGNED_MESSAGE if old.node_id else ASSIGNED_MESSAGE
    )
    _write(
        draft,
        old,
        node_id=node.id,  # the node's own string, shared by its tasks
        status=status,
        generic_resources=change.generic_resources,
        progress_at=draft.at,
    )


def _explain(draft: _Draft, change: ExplainTask) -> None:
    old = _task_at(draft, change.task_id, change.basis, None)
    if old.status.err != change.err:  # as release 0.1.0 decides it, or the versions would differ
        status = changed(
            old.status,
            err=change.err,
            needs_predecessor_stopped=change.needs_predecessor_stopped,
            timestamp=draft.at,
            applied_at=draft.at,
        )
        _write(draft, old, status=status)


def _desire(draft: _Draft, change: SetDesiredState) -> None:
    old = draft.tasks.get(change.task_id)
    if old is not None and change.state > old.desired_state:
        _write(draft, old, desired_state=change.state, why_stopped=change.why or old.why_stopped)


def _observe(draft: _Draft, change: ObserveTask) -> None:
    old, seen = draft.tasks.get(change.task_id), change.status
    if old is None or old.node_id != change.node_id or seen.state < old.status.state:
        return
    status = changed(seen, applied_at=old.status.applied_at)
    if status == old.status:
        return
    runs_first = seen.state is TaskState.RUNNING and not old.running_at
    _write(
        draft,
        old,
        status=changed(seen, applied_at=draft.at),
        running_at=draft.at if runs_first else old.running_at,
        progress_at=draft.at if _is_progress(old.status, seen) else old.progress_at,
    )
    if change.failure is not None and old.status.state <= TaskState.RUNNING:
        _add_failure(draft, old.service_id, change.failure)


def _add_failure(draft: _Draft, service_id: str, failure: Failure) -> None:
    """In the entry that ends the task, so that neither the task reaper nor a leader change can lose it."""
    if draft.services.get(service_id) is None:
        return
    history = draft.failure_histories.get(service_id) or FailureHistory(
        id=service_id, created_at=draft.at
    )
    failures = trimmed((*history.failures, changed(failure, at=draft.at)))
    stamp = {"version": draft.index, "updated_at": draft.at}
    draft.put(changed(history, **stamp, failures=failures, total=history.total + 1))


def _is_progress(old: TaskStatus, new: TaskStatus) -> bool:
    """A further state, or a pull that advances. The first message after an error is only a retry."""
    if new.state is not old.state:
        return True
    is_pulling = new.state is TaskState.PREPARING and not (old.err or new.err)
    return is_pulling and new.message != old.message


def _task_at(draft: _Draft, task_id: str, basis: int, state: TaskState | None) -> Task:
    task = draft.tasks.get(task_id)
    if task is None:
        raise NotFoundError(f"task {task_id} not found")
    if task.version != basis:
        raise _stale(task)
    if state is not None and task.status.state is not state:
        raise ConflictError(
            f"task {task_id} is {task.status.state.name.lower()}, not {state.name.lower()}"
        )
    return task


def _write(draft: _Draft, old: Task, **fields: Any) -> None:  # noqa: ANN401 - as dataclasses.replace
    fields["version"], fields["updated_at"] = draft.index, draft.at
    draft.tasks.written[old.id] = changed(old, **fields)


# ------------------------------------------------------------------------------------------ volumes


def _claim(draft: _Draft, change: ClaimVolume) -> None:
    node = draft.nodes.get(change.node_id)
    if node is None:
        raise StaleVersionError(f"node {change.node_id} is gone")
    key = copy_id(change.name, node.id)
    copy = draft.copies.get(key) or VolumeCopy(
        id=key, created_at=draft.at, name=change.name, node_id=node.id, node_name=node_name(node)
    )
    previous = _claimed(draft, change)
    move = draft.moves.get(copy.move_id)
    if copy.stale or (move is not None and move.stops_users):
        raise StaleVersionError(f"volume {key} cannot be used now")
    was_abandoned = previous is None and change.abandons  # by another slot that shared the copy
    if (previous.node_id if previous else "") != change.previous_node_id and not was_abandoned:
        raise StaleVersionError(f"the claim on volume {change.name} has changed")
    stamp = {"version": draft.index, "updated_at": draft.at}
    if previous is copy:
        if not copy.is_created:  # refuses a deletion that was decided while no task used it
            draft.put(changed(copy, **stamp))
        return
    previous = previous and _with_former_users(draft, previous, change)
    if previous is not None and change.abandons:
        left = draft.nodes.get(previous.node_id)
        if left is not None and not left.has_abandoned_volumes:
            raise StaleVersionError(f"node {left.id} is back with volume {change.name}")
        stale = Staleness(reason=StaleReason.ABANDONED, since=draft.at, successor=node_name(node))
        draft.put(
            changed(previous, **stamp, users=(), stale=stale, blocked="", restated_at=draft.at)
        )
    elif previous is not None:
        others = tuple(user for user in previous.users if user != change.user)
        draft.put(changed(previous, **stamp, users=others))
    draft.put(changed(copy, **stamp, users=(*copy.users, change.user)))


def _with_former_users(draft: _Draft, copy: VolumeCopy, change: ClaimVolume) -> VolumeCopy:
    """Notes which slots leave a copy on a lost node."""
    node = draft.nodes.get(copy.node_id)
    is_lost = change.abandons or is_down_or_removed(node)
    if not (is_lost and is_enabled(draft.state.cluster(), RECOVERY)):
        return copy
    leaving = copy.users if change.abandons else (change.user,)
    return changed(copy, former_users=tuple(dict.fromkeys((*copy.former_users, *leaving))))


def _claimed(draft: _Draft, change: ClaimVolume) -> VolumeCopy | None:
    """The copy that the slot has claimed, including changes of this entry."""
    written = draft.copies.written
    for copy in written.values():
        if copy is not None and copy.name == change.name and change.user in copy.users:
            return copy
    stored = draft.state.volumes.claimed(change.name, change.user)
    return None if stored is None or stored.id in written else stored


_EFFECTS: Mapping[type, Callable[[_Draft, Any], None]] = {
    Create: _create,
    Update: _update,
    Delete: _delete,
    AllocateTask: _allocate,
    AssignTask: _assign,
    ExplainTask: _explain,
    SetDesiredState: _desire,
    ObserveTask: _observe,
    ClaimVolume: _claim,
}


def _refuse_used_network(draft: _Draft, network: Network) -> None:
    users = sorted(service.spec.name for service in draft.users(network))
    if users:
        raise InvalidInputError(f"network {network.spec.name} is in use by service {users[0]}")
    written = draft.tasks.written
    places = [written.get(task.id, task) for task in draft.state.attachment_tasks_on(network.id)]
    for task in places:
        if task is not None and holds_network(task):
            raise InvalidInputError(f"network {network.spec.name} is in use by task {task.id}")


def holds_network(attachment: Task) -> bool:
    """Whether a task still needs its network."""
    states = attachment.desired_state, attachment.status.state
    return max(states) <= TaskState.RUNNING
