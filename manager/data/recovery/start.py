"""Turns a plan into the entry that starts the recovery and its restores."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace

from common.errors import ConflictError
from common.model.recovery import RecoveredGroup, Recovery
from common.model.restore import Restore, VolumeRestore
from manager.data.recovery.plan import Plan, migrations_to_repeat, recovery_of, services_of
from manager.data.recovery.replaced import replaced_data
from manager.data.restores.requests import source_of
from manager.store.changes import Change, Create, Delete, Update
from manager.store.decision import NewId
from manager.store.state import State
from manager.volumes.inventory import InBackup

Keys = tuple[Callable[[str], str], Mapping[str, str]]
"""The key of each series, and the environment of the storage."""


def start(
    state: State,
    plan: Plan,
    keys: Keys | None,
    now: float,
    new_id: NewId,
) -> list[Change]:
    """Each group from a backup gets its own restore, so that a large volume delays no other service.

    The groups join a recovery that is in progress: the leases of a node's services expire one after the other.

    Raises:
        ConflictError: it needs a backup, and there are no ``keys``.
    """
    last = recovery_of(state, plan.node_id)
    active = last if last is not None and last.is_active else None
    recovery_id = active.id if active else new_id()
    groups, changes = [], list(_exclusive(state, plan))
    for group in sorted(plan.groups, key=lambda one: _size(_saved(plan, one))):
        saved = _saved(plan, group)
        if not saved:
            groups.append(replace(group, activation_id=new_id()) if group.standby_id else group)
            continue
        groups.append(replace(group, restore_id=new_id()))
        if keys is None:
            raise ConflictError(
                "backups are not configured", hint="run `swarmctl backup configure`"
            )
        key_of, environment = keys
        restore = Restore(
            id=groups[-1].restore_id,
            backup_id=saved[0].backup.id,
            repository=saved[0].backup.repository,
            environment=environment,
            recovery_id=recovery_id,
        )
        changes.append(Create(object=restore))
        for one in saved:
            replaced = replaced_data(state, one.volume.name, group.target_id, one, now)
            volume = VolumeRestore(
                id=new_id(),
                restore_id=restore.id,
                name=one.volume.name,
                source=source_of(state, one.backup, one.volume, key_of(one.volume.series)),
                replaces=True,
                node_id=group.target_id,
                services=tuple(sorted(services_of(group))),
                keeps_as=replaced.keeps_as,
                kept_history=replaced.history,
                kept_data_at=replaced.data_at,
                is_kept_given_up=replaced.is_given_up,
            )
            changes.append(Create(object=volume))
    if active is not None:
        return [Update(object=_extended(state, active, groups)), *changes]
    recovery = Recovery(
        id=recovery_id, node_id=plan.node_id, node_name=plan.node_name, groups=tuple(groups)
    )
    return [Create(object=recovery), *changes]


def needs_keys(state: State, plan: Plan) -> bool:
    """Whether the plan takes a backup from a storage that is configured."""
    return state.backup.config() is not None and any(_saved(plan, one) for one in plan.groups)


def _extended(state: State, recovery: Recovery, groups: list[RecoveredGroup]) -> Recovery:
    """A migration that has run for the earlier groups may have to run for these too."""
    again = migrations_to_repeat(state, groups)
    migrations = tuple(name for name in recovery.migrations if name not in again)
    return replace(recovery, groups=(*recovery.groups, *groups), migrations=migrations)


def _saved(plan: Plan, group: RecoveredGroup) -> list[InBackup]:
    sources = (plan.sources.get(volume.name) for volume in group.volumes)
    return [source for source in sources if isinstance(source, InBackup)]


def _size(saved: list[InBackup]) -> int:
    return sum(one.volume.size_bytes for one in saved)


def _exclusive(state: State, plan: Plan) -> Iterator[Change]:
    """Refuses the entry if another recovery or restore has started meanwhile, or the node is back."""
    yield from (Update(object=cluster) for cluster in state.clusters.values())
    if (node := state.nodes.get(plan.node_id)) is not None:
        yield Update(object=node)
    if (last := recovery_of(state, plan.node_id)) is not None and not last.is_active:
        yield Delete(table="recovery", id=last.id, basis=last.version)
