"""``volume forget``: the user gives up a history that has ended."""

from collections.abc import Iterable, Iterator
from dataclasses import replace

from common.errors import ConflictError, InvalidInputError, NotFoundError
from common.model.volume import StaleReason, VolumeCopy
from common.text.warning_lists import first_warnings
from common.text.wording import and_more
from manager.data.recovery.retirement import detach
from manager.store.changes import Change, Delete, Update
from manager.store.state import State
from manager.volumes.claims import host_of, is_node_lost, name_of_node
from manager.volumes.grants import is_awaited_grantor
from manager.volumes.inventory import HistoryData, InBackup, Inventory
from manager.volumes.locks import refuse_during_recovery
from manager.volumes.losses import loss_of, recovery_command
from manager.volumes.standbys import source_copies, standbys_of
from manager.volumes.warnings import WARNINGS_MAX


def give_up(state: State, name: str, reference: str) -> tuple[list[Change], list[str]]:
    """Leaves its backups to the retention policy, and deletes no data; returns the changes and warnings.

    The changes may be proposed one by one. The newest backup comes last, since its mark is the one that counts.

    Raises:
        NotFoundError: the volume has no such history.
        InvalidInputError: several ids begin so.
        ConflictError: it has not ended, or services wait for its data.
    """
    data = _find(state, name, reference)
    refuse_during_recovery(state, name)
    # A standby ends as a whole, so its other volumes count too.
    together = (copy for one in data.standbys for copy in source_copies(state, one.standby))
    check_not_awaited(state, (*(one.copy for one in data.copies), *together))
    changes: list[Change] = []
    warnings = []
    for copy in (one.copy for one in data.copies):
        host = host_of(state, copy)
        removal = f"`swarmctl volume rm --node {host} {name}`"
        if copy.stale is None and copy.node_id not in state.nodes:
            changes.append(Delete(table="volume", id=copy.id, basis=copy.version))
            continue
        if copy.stale is None:
            raise ConflictError(
                f"history {data.history.id} has not ended: node {host} has its current copy",
                hint=f"`swarmctl volume history {name}` shows which histories have ended",
            )
        decided = replace(copy.stale, reason=StaleReason.REPLACED, is_expired=False)
        if decided != copy.stale:
            changes.append(Update(object=replace(copy, stale=decided, former_users=())))
        if copy.node_id in state.nodes:
            warnings.append(f"its stale copy stays on {host} until you run {removal}")
    for standby in (one.standby for one in data.standbys):
        changes.append(detach(standby))
        warnings.append(
            f"its standby stays on {name_of_node(state, standby.target_id)} as volume "
            f"{name}-standby-DATE-TIME until you remove that"
        )
    if data.last_backup is not None:
        warnings.append(f"its last backup, {data.last_backup.backup.id[:12]}, can now expire")
    changes += backup_marks(data)
    return changes, [*warnings, *first_warnings([*_still_kept(state, name, data)], WARNINGS_MAX)]


def backup_marks(data: HistoryData) -> list[Change]:
    """Leaves the backups of a history to the retention policy; the newest comes last."""
    return [_marked(one) for one in reversed(data.backups) if not one.volume.is_given_up]


def check_not_awaited(state: State, copies: Iterable[VolumeCopy]) -> None:
    """Raises ``ConflictError`` if services wait for one of the copies: without its record they would start empty.

    The same holds for one that may still be written, whose standby's record they need.
    """
    inventory = Inventory(state)
    for copy in copies:
        is_claimed = copy.users and is_node_lost(state, copy.node_id)
        if is_claimed and (loss := loss_of(state, inventory, copy)):
            raise ConflictError(
                f"service {and_more(loss.services)} waits for volume {copy.name} of node "
                f"{host_of(state, copy)}",
                hint=f"run `{recovery_command(state, copy)}` to restore it; add --empty {copy.name} "
                "only to give up its data",
            )
        if any(is_awaited_grantor(state, standby) for standby in standbys_of(state, copy)):
            host = host_of(state, copy)
            raise ConflictError(
                f"node {host} may still write to volume {copy.name}",
                hint=f"wait until its tasks are orphaned; if it is off, run `swarmctl node rm --force {host}`",
            )


def _still_kept(state: State, name: str, data: HistoryData) -> Iterator[str]:
    """A backup expires as a whole, and may also be the last of other ended histories."""
    inventory = Inventory(state)
    for backup in (saved.backup for saved in data.backups[:1]):
        for other in sorted({volume.name for volume in backup.volumes} - {name}):
            for key, found in inventory.of(other).histories.items():
                if (
                    not found.is_current
                    and found.last_backup
                    and found.last_backup.backup is backup
                ):
                    yield f"backup {backup.id[:12]} stays until you also run `swarmctl volume forget {other} {key}`"


def _find(state: State, name: str, reference: str) -> HistoryData:
    histories = Inventory(state).of(name).histories
    found = [data for key, data in histories.items() if reference and key.startswith(reference)]
    if not found:
        raise NotFoundError(
            f"volume {name[:255]} has no history {reference[:100]}",
            hint=f"`swarmctl volume history {name[:255]}` lists them",
        )
    if len(found) > 1:
        raise InvalidInputError(f"history {reference} is ambiguous ({len(found)} matches found)")
    return found[0]


def _marked(saved: InBackup) -> Change:
    mark = replace(saved.volume, history=saved.history, is_given_up=True)
    volumes = tuple(mark if one is saved.volume else one for one in saved.backup.volumes)
    return Update(object=replace(saved.backup, volumes=volumes))
