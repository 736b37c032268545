"""The data that services have lost with a node, and what a recovery could give them back."""

import shlex
from dataclasses import dataclass, replace

from common.model.volume import StaleReason, VolumeCopy, VolumeUser
from common.services.standby_labels import accepted_loss_of
from common.text.spans import span
from manager.cluster.reasons import Code, Reason
from manager.store.filtered import FilteredState
from manager.store.state import State
from manager.volumes.claims import (
    LiveUser,
    has_data,
    has_options,
    host_of,
    is_abandoned,
    is_node_lost,
    is_outdated,
    live_users,
    mounted_volume,
    name_of_node,
    one_copy_slots,
    wants_one_copy,
)
from manager.volumes.histories import history_id
from manager.volumes.inventory import InBackup, InStandby, Inventory, Source
from manager.volumes.needs import needs_of_copy
from manager.volumes.standbys import is_available, needs_recovery, standbys_of


@dataclass(frozen=True, slots=True)
class Loss:
    """A copy on a lost node that services wait for, or have continued without."""

    copy: VolumeCopy
    users: tuple[VolumeUser, ...]
    """The slots whose data it is, including those of removed services."""
    live_users: tuple[LiveUser, ...]
    sources: tuple[Source, ...]
    """Newest first."""

    @property
    def services(self) -> tuple[str, ...]:
        """The names of the existing services among its users."""
        return tuple(sorted({user.service.spec.name for user in self.live_users}))


def loss_of(state: State, inventory: Inventory, copy: VolumeCopy) -> Loss | None:
    """What is lost with the copy's node; None if no service depends on the copy."""
    is_replaced = copy.stale is not None and copy.stale.reason is not StaleReason.ABANDONED
    if is_replaced or not copy.is_created or has_options(copy) or is_outdated(copy):
        return None
    users = slots_of(state, copy)
    live = tuple(live_users(state, replace(copy, users=users)))
    if all(user.is_scaled_away for user in live):
        return None
    sources = inventory.of(copy.name).sources(history_id(copy))
    # A clone is copied again. Without data of its own to return to, it must not hold up the node's recovery.
    if copy.clone_id and not (sources or needs_recovery(state, copy)):
        return None
    # Readers, and services that have asked to run on whichever copy is there, lack nothing without a source.
    has_moved_on = bool(copy.former_users) and not (copy.users or copy.stale)
    if has_moved_on and not (sources and any(user.volume.writes for user in live)):
        return None
    return Loss(copy, users, live, tuple(sources))


def unrecovered(state: State, inventory: Inventory, node_id: str) -> list[Loss]:
    """What a recovery of the node would bring back; nothing while the node is up."""
    copies = state.volumes.on_node(node_id) if is_node_lost(state, node_id) else ()
    return list(filter(None, (loss_of(state, inventory, copy) for copy in copies)))


def slots_of(state: State, copy: VolumeCopy) -> tuple[VolumeUser, ...]:
    """The slots that have claimed the copy, have had to leave it, or would share it with those."""
    known = (*copy.users, *copy.former_users)
    one_copy = [slot for _, slot in one_copy_slots(state, copy.name)]
    if not known and copy.stale:  # release 0.2.0 did not record who abandoned it
        return tuple(one_copy)
    if not known and not (has_data(copy) and needs_of_copy(state, copy)):
        return ()
    slots = (*known, *one_copy, *_renamed_replicas(state, copy))
    claims = {slot: state.volumes.claimed(copy.name, slot) for slot in slots}
    shared = [None, *(claims[slot] for slot in known)]
    return tuple(slot for slot, claimed in claims.items() if claimed in shared)


def _renamed_replicas(state: State, copy: VolumeCopy) -> list[VolumeUser]:
    """The slots that succeed those of a removed service, in services that have a copy on each node."""
    if any(live_users(state, copy)) or not needs_recovery(state, copy):
        return []
    return [
        VolumeUser(service=service.spec.name, slot=user.slot)
        for service in state.volumes.services_mounting(copy.name)
        if (volume := mounted_volume(service, copy.name)) and not wants_one_copy(service, volume)
        for user in copy.users
    ]


def waiting_users(state: State, copy: VolumeCopy) -> list[LiveUser]:
    """The slots of existing services that have claimed the copy, or will. They wait for it while its node is down."""
    if copy.stale or has_options(copy):
        return []
    slots = slots_of(state, copy)
    own = tuple(one for one in slots if state.volumes.claimed(copy.name, one) in (None, copy))
    return [one for one in live_users(state, replace(copy, users=own)) if not one.is_scaled_away]


def is_awaited(state: State, copy: VolumeCopy) -> bool:
    """Whether the copy is lost, and no empty volume may take its place until the user decides."""
    is_lost = is_node_lost(state, copy.node_id) and needs_recovery(state, copy)
    return is_lost and bool(waiting_users(state, copy))


def awaited_text(state: State, copy: VolumeCopy) -> str:
    """What a task waits for if its volume ``is_awaited``."""
    fate = "was given up" if is_abandoned(state, copy) else "is down"
    is_automatic = any(accepted_loss_of(one.service) for one in waiting_users(state, copy))
    if is_automatic and not is_abandoned(state, copy):
        return (
            f"volume {copy.name} is on node {host_of(state, copy)}, which is down, and waits for its failover: "
            f"if `swarmctl status` shows that it cannot happen, run `{recovery_command(state, copy)}`"
        )
    return (
        f"volume {copy.name} is on node {host_of(state, copy)}, which {fate}: run "
        f"`{recovery_command(state, copy)}` to restore it; add --empty {copy.name} only to give up its data"
    )


def disk_failure_of(copy: VolumeCopy) -> str:
    """The error of the file system with which the copy was lost; "" if there is none."""
    return copy.facts.failure if copy.facts else ""


def source_text(state: State, source: Source, now: float) -> str:
    """Where the data is, and its age."""
    age = f"data as of {span(max(now - source.data_at, 0.0)).lower()} ago"
    if isinstance(source, InBackup):
        return f"backup {source.backup.id[:12]} ({age})"
    if isinstance(source, InStandby):
        return f"the standby on {name_of_node(state, source.standby.target_id)} ({age})"
    return f"the copy on {host_of(state, source.copy)} ({age})"


def unavailable_standby(state: State, loss: Loss) -> str:
    """Says that a node that is down has newer data than any source; "" if none has."""
    newest = max((one.data_at for one in loss.sources), default=0.0)
    for standby in standbys_of(state, loss.copy):
        is_newer = standby.is_complete and standby.data_at > newest
        if is_newer and not (standby.is_local or is_available(state, standby)):
            is_open = standby.pair is not None and not standby.pair.is_fenced
            serving = "; if the two are only cut off together, they still serve" if is_open else ""
            return (
                f"the standby of volume {loss.copy.name} has the newest data, but its node "
                f"{name_of_node(state, standby.target_id)} is down too: start that first if you can{serving}"
            )
    return ""


def recovery_command(state: State, copy: VolumeCopy) -> str:
    """The command that recovers the copy's node."""
    return f"swarmctl node recover {shlex.quote(host_of(state, copy))}"


def recovery_advice(state: State, loss: Loss, now: float) -> Reason:
    """The command that recovers the volume, and what it would bring back."""
    host, volumes = (host_of(state, loss.copy),), (loss.copy.name,)
    if isinstance(state, FilteredState):  # it hides the backups
        return Reason(Code.ADMIN_RECOVERS, arguments=host)
    if newer := unavailable_standby(state, loss):
        advice = Reason(Code.RECOVER, arguments=host)
    elif loss.sources:
        source = source_text(state, loss.sources[0], now)
        advice = Reason(Code.RECOVER_FROM, detail=source, arguments=host)
    else:
        return Reason(Code.RECOVER_EMPTY, volumes=volumes, arguments=host)
    if is_awaited(state, loss.copy):
        advice = Reason(Code.OR_GIVE_UP, volumes=volumes, cause=advice)
    if newer:
        advice = Reason(Code.NEWER_STANDBY_DOWN, volumes=volumes, detail=newer, cause=advice)
    return advice
