"""The data that services have lost with a node, and what a recovery could give them back."""

import shlex
from dataclasses import dataclass, replace

from common.model.volume import StaleReason, VolumeCopy, VolumeUser
from common.text.spans import span
from manager.store.filtered import FilteredState
from manager.store.state import State
from manager.volumes.claims import (
    LiveUser,
    has_data,
    has_options,
    host_of,
    is_node_lost,
    is_outdated,
    live_users,
    name_of_node,
    one_copy_slots,
)
from manager.volumes.histories import history_id
from manager.volumes.inventory import InBackup, InStandby, Inventory, Source
from manager.volumes.needs import needs_of_copy
from manager.volumes.standbys import is_available, standbys_of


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
    claims = {slot: state.volumes.claimed(copy.name, slot) for slot in (*known, *one_copy)}
    shared = [None, *(claims[slot] for slot in known)]
    return tuple(slot for slot, claimed in claims.items() if claimed in shared)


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
        if standby.is_complete and not is_available(state, standby) and standby.data_at > newest:
            return (
                f"the standby of volume {loss.copy.name} has the newest data, but its node "
                f"{name_of_node(state, standby.target_id)} is down too: start that first if you can"
            )
    return ""


def recovery_command(state: State, copy: VolumeCopy) -> str:
    """The command that recovers the copy's node."""
    return f"swarmctl node recover {shlex.quote(host_of(state, copy))}"


def recovery_advice(state: State, loss: Loss, now: float) -> str:
    """The command that recovers the volume, and what it would bring back."""
    command = recovery_command(state, loss.copy)
    if isinstance(state, FilteredState):  # it hides the backups
        return f"an administrator can run `{command}`"
    if text := unavailable_standby(state, loss):
        return f"run `{command}`; {text}"
    if loss.sources:
        return f"`{command}` restores it from {source_text(state, loss.sources[0], now)}"
    return (
        f"it has no backup or other copy; `{command} --empty {loss.copy.name}` continues "
        "without its data"
    )
