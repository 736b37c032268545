"""Problems of volumes, and the last copies of histories that have ended."""

from collections.abc import Collection, Iterator
from dataclasses import replace
from functools import cache, partial
from typing import Final

from common.features import PROTECTION, is_enabled
from common.model.history import Origin
from common.model.standby import Standby
from common.model.volume import Comparison, StaleReason, VolumeCopy, copy_id
from common.text.plain_text import one_line
from common.text.spans import exact_span
from common.text.wording import named
from manager.cluster.clock.display import shown_date_seconds
from manager.cluster.reasons import swarmctl
from manager.data.restores.problems import restore_problems
from manager.status.problems.node_names import NodeNames
from manager.status.problems.problem import ObjectType, Problem, Severity
from manager.store.filtered import FilteredState
from manager.store.state import State
from manager.volumes.claims import has_data, host_of, is_node_lost, name_of_node
from manager.volumes.deletion import Outcome, judge
from manager.volumes.histories import history_id, records_histories
from manager.volumes.inventory import HistoryData, InStandby, Inventory, OnNode, Source, VolumeData
from manager.volumes.losses import loss_of, source_text
from manager.volumes.problems import services_of, volume_problems
from manager.volumes.set_aside import original_name
from manager.volumes.standbys import copied_group, idle_copies, source_copies, wanted_interval

_USABLE: Final = ("volume-abandoned", "volume-blocked")
"""With these problems the service still runs. They are critical only while its data is on a lost node."""


def copy_problems(state: State, services: set[str] | None, now: float) -> Iterator[Problem]:
    """The problems of the volumes of these services, or of all."""
    for found in [*volume_problems(state, now), *restore_problems(state)]:
        if services is None or not services.isdisjoint(found.services):
            yield Problem(
                type=ObjectType.VOLUME,
                id=copy_id(found.volume, found.node_id),
                name=found.volume,
                kind=found.kind,
                state=found.state,
                severity=Severity.WARNING
                if found.kind in _USABLE and not found.recovery
                else Severity.CRITICAL,
                command=swarmctl("node recover", found.node_id)
                if found.recovery and not isinstance(state, FilteredState)
                else swarmctl("volume inspect", found.volume),
                reasons=(found.reason,),
                recovery=found.recovery,
            )
    for standby in state.standbys.values():
        users = (
            name for copy in source_copies(state, standby) for name in services_of(state, copy)
        )
        if not standby.is_deleting and (services is None or not services.isdisjoint(users)):
            yield from _standby_problems(state, standby)


def _standby_problems(state: State, standby: Standby) -> Iterator[Problem]:
    """A standby that is damaged, or that stays only because no newer data is confirmed."""
    host, name = name_of_node(state, standby.target_id), standby.names[0]
    what = f"the standby of {named('volume', standby.names)} on {host}"
    problem = partial(
        Problem,
        type=ObjectType.VOLUME,
        id=copy_id(name, standby.target_id),
        name=name,
        severity=Severity.WARNING,
        command=swarmctl("volume ls --all-nodes"),
    )
    if standby.target.is_damaged:
        reason = (
            f"{what} is damaged, so no recovery or failover can use it until a sync has repaired it; "
            f"if it ends before that, its files are kept as volume {name}-damaged-standby-DATE-TIME"
        )
        yield problem(kind="standby-damaged", state=f"standby damaged on {host}", reasons=(reason,))
    has_failed = any(
        one.result and one.result.error for one in state.read_checks_by_subject.of(standby.id)
    )
    if (has_failed or _is_unwanted(state, standby)) and not isinstance(state, FilteredState):
        confirmation = judge(state, standby)
        if confirmation.outcome is Outcome.UNCONFIRMED:
            yield problem(
                kind="standby-kept",
                state=f"standby kept on {host}",
                reasons=(f"{what} is no longer needed, but is not deleted: {confirmation.reason}",),
                is_note=not has_failed,
            )


def _is_unwanted(state: State, standby: Standby) -> bool:
    """Whether its volumes need no standby, or a newer one has replaced it."""
    if idle_copies(state, standby):
        return False
    group = copied_group(state, standby)
    others = state.standbys_by_volume.of(standby.names[0])
    later = (one for one in others if one.source_id == standby.source_id and one.is_complete)
    is_replaced = any(one.created_at > standby.created_at for one in later)
    return is_replaced or group is None or wanted_interval(group) is None


def failover_problems(state: State, services: set[str] | None) -> Iterator[Problem]:
    """What each failover has given up, until the user has decided about the old copy."""
    names = cache(lambda: NodeNames(state))
    for copy in state.copies.values():
        stale = copy.stale
        if stale is None or stale.failover is None or stale.reason is not StaleReason.RECOVERED:
            continue
        original = replace(copy, name=original_name(copy.name))
        if services is not None and services.isdisjoint(services_of(state, original)):
            continue
        host, loss = host_of(state, copy), stale.failover.loss_seconds
        since = shown_date_seconds(stale.failover.data_at)
        forget = swarmctl("volume forget", copy.name, history_id(copy))
        node = names().reference(copy.node_id)
        if is_enabled(state.cluster(), PROTECTION):
            forget = swarmctl("node forget", node)
        export = swarmctl("volume export --node", node, copy.name)
        reasons: tuple[str, ...] = (
            f"it gave up at most {exact_span(loss)} of writes: those on {host} after {since}",
            f"the old copy on {host} has them: while that node is up, `{export} >FILE` saves it",
            f"once you no longer need them, run `{forget}`",
        )
        if stale.differs:
            cause = "a sync has missed a write, or that node has lost data since"
            if stale.comparison is Comparison.WRITTEN_LATER:
                cause = "it was written after its last sync"
            elif stale.comparison is Comparison.AFTER_CRASH:
                cause = "that host has crashed since, and has probably lost its last writes"
            reasons = (
                f"the old copy on {host} differs from the data that was handed over: {cause}",
                "check the data in use, which may be damaged or lack writes",
                f"the old copy is kept: `{export} >FILE` saves it, and `{forget}` gives it up",
            )
        elif not loss:
            reasons = (
                f"it lost no writes: the standby was synced after the last task on {host} had stopped",
                *expiry_notes(state, copy),
                f"to give up the old copy on {host}, run `{forget}`",
            )
        yield Problem(
            type=ObjectType.VOLUME,
            id=copy.id,
            name=copy.name,
            kind="volume-differs" if stale.differs else "volume-failover",
            state=f"failed over to {stale.successor}",
            severity=Severity.WARNING,
            command=swarmctl("volume history", copy.name),
            reasons=reasons,
            is_note=not (loss or stale.differs),
        )


def expiry_notes(state: State, copy: VolumeCopy) -> Iterator[str]:
    """When the old copy of a failover without loss expires, or why it has not."""
    from manager.volumes.lossless import can_expire  # noqa: PLC0415 - only after a failover

    results = (check.result for check in state.read_checks_by_subject.of(copy.id))
    if error := next((result.error for result in results if result and result.error), ""):
        yield f"an old copy does not expire: {one_line(error)}"
    elif copy.stale and not copy.stale.activated_digest:
        yield "an old copy does not expire: an older release has recorded no digest to compare it with"
    elif copy.stale and not copy.stale.comparison:
        yield "an old copy stays until its node has compared it with the data that was handed over"
    elif can_expire(state, copy):
        yield "an old copy expires a week after the failover, if it is unchanged and the newer data is confirmed"


def last_copy_problems(state: State, now: float) -> Iterator[Problem]:
    """Data that is kept only because nothing else has it, until the user gives it up."""
    if isinstance(state, FilteredState) or not records_histories(state):
        return  # the caller sees no backups, or could not give anything up
    inventory, in_policy = Inventory(state), _within_policy(state)
    names = {copy.name for copy in state.copies.values() if copy.stale}
    names.update(state.standbys_by_volume.keys())
    if any(one.is_restorable and one.id not in in_policy for one in state.backups.values()):
        names.update(volume.name for volume in inventory.backed_up())
    for volume in map(inventory.of, sorted(names)):
        for key, data in volume.histories.items():
            source = _last_copy(volume, data, in_policy)
            if source and not _is_recoverable(state, inventory, data):
                is_empty = isinstance(source, OnNode) and not has_data(source.copy)
                give_up = (
                    swarmctl("volume rm --node", host_of(state, source.copy), volume.name)
                    if isinstance(source, OnNode) and _is_kept_by_node(source.copy)
                    else swarmctl("volume forget", volume.name, key)
                )
                fate = "becomes a volume when" if isinstance(source, InStandby) else "is kept until"
                reason = (
                    f"{source_text(state, source, now)} is the last of an earlier history, and {fate} "
                    f"you run `{give_up}`"
                )
                yield Problem(
                    type=ObjectType.VOLUME,
                    id=f"{volume.name}@{key}",
                    name=volume.name,
                    kind="volume-last-copy",
                    state="last copy",
                    severity=Severity.WARNING,
                    command=swarmctl("volume history", volume.name),
                    reasons=(reason, *_damage(source)),
                    is_note=is_empty
                    or (not _damage(source) and _has_ended_on_purpose(state, volume, data)),
                )


def _is_kept_by_node(copy: VolumeCopy) -> bool:
    """Whether it was a standby or is left of a move. It has no backups, so only its removal is left to do."""
    reasons = StaleReason.STANDBY, StaleReason.LEFTOVER
    return copy.stale is not None and copy.stale.reason in reasons


def _damage(source: Source) -> tuple[str, ...]:
    stale = source.copy.stale if isinstance(source, OnNode) else None
    is_damaged = stale is not None and stale.is_damaged
    return ("it was a damaged or incomplete standby: check its files",) if is_damaged else ()


def _has_ended_on_purpose(state: State, volume: VolumeData, data: HistoryData) -> bool:
    """Only backups or a standby are left, as after ``volume rm`` or a restore, and no service has started empty."""
    from manager.data.standbys.idle import is_of_removed_volume  # noqa: PLC0415 - rarely needed

    successors = (one.history for one in volume.histories.values())
    is_lost = any(
        one.parent_id == data.history.id and one.origin is Origin.EMPTY for one in successors
    )
    return not is_lost and is_of_removed_volume(state, data)


def _is_recoverable(state: State, inventory: Inventory, data: HistoryData) -> bool:
    """Then the lost copy has its own problem, which advises ``node recover``."""
    lost = (one.copy for one in data.copies if is_node_lost(state, one.copy.node_id))
    return any(loss_of(state, inventory, copy) for copy in lost)


def _last_copy(volume: VolumeData, data: HistoryData, in_policy: Collection[str]) -> Source | None:
    """The newest of those that are kept only for this reason."""
    undecided = data.undecided_copies
    if data.is_current or any(one.copy.stale and one.copy.stale.failover for one in undecided):
        return None  # the report of a failover names the newest copy
    kept: list[Source] = [*data.standbys]
    for one in undecided:
        stale = one.copy.stale
        has_own_problem = stale and stale.reason is StaleReason.ABANDONED
        is_kept = _is_kept_by_node(one.copy) or volume.is_last_copy(one.copy)
        if one.is_available and is_kept and not has_own_problem:
            kept.append(one)
    if (last := data.last_backup) is not None and last.backup.id not in in_policy:
        kept.append(last)
    return max(kept, key=lambda one: one.data_at, default=None)


def _within_policy(state: State) -> Collection[str]:
    if (config := state.backup.config()) is None:
        return state.backups.keys()
    from manager.data.backups.retention import within_policy  # noqa: PLC0415 - only with backups

    return within_policy(state, config.spec)
