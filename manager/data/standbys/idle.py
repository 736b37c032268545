"""Idle standbys: those of volumes that no service uses.

``volume rm`` on the standby's node ends one, and ``compose down --volumes`` deletes it.
"""

import shlex
from collections.abc import Iterable
from dataclasses import replace

from common.errors import ConflictError
from common.features import GUARDS, is_enabled
from common.labels.table import VOLUME_STANDBY
from common.model.node import Node, node_name
from common.model.standby import Standby
from common.model.volume import StaleReason, VolumeCopy
from common.services.revisions import revisions_of, spec_of
from common.text.wording import and_more, kept_standby, named
from manager.data.recovery.retirement import start_deletion
from manager.store.changes import Change, Update
from manager.store.state import State
from manager.volumes.claims import (
    CLAIMS_PER_TASK_MAX,
    is_missing,
    is_node_lost,
    name_of_node,
    suits,
)
from manager.volumes.groups import VolumeGroup
from manager.volumes.histories import history_id, history_of
from manager.volumes.inventory import HistoryData
from manager.volumes.problems import services_of
from manager.volumes.set_aside import original_name
from manager.volumes.standbys import (
    REMOVED_SECONDS,
    complete_standby,
    idle_copies,
    is_idle,
    is_used_by_recovery,
    source_copies,
    standbys_of,
)


def end(state: State, name: str, node: Node) -> tuple[list[Change], list[str]] | None:
    """``volume rm`` of a volume that the node has only as a standby; returns the changes and warnings, or None.

    It deletes no data: placement retires the standby, once none of its volumes asks for it.

    Raises:
        ConflictError: a service uses the volume.
    """
    standbys = [one for one in state.standbys_by_volume.of(name) if one.target_id == node.id]
    if not standbys or state.volumes.copy(name, node.id) is not None:
        return None
    host = node_name(node)
    copies = {copy.id: copy for one in standbys for copy in source_copies(state, one)}.values()
    own = [copy for copy in copies if copy.name == name and not copy.stale]
    if services := sorted({one for copy in own for one in _services(state, copy)}):
        raise ConflictError(
            f"volume {name} is used by {named('service', services)}, and node {host} has only its standby",
            hint=f"`swarmctl service update --{VOLUME_STANDBY.flag} off {services[0]}` ends it",
        )
    warnings = []
    others = sorted(one.name for one in copies if one.standby_seconds and one.name != name)
    if own and others:
        warnings.append(f"the standby on {host} stays until you also remove {and_more(others)}")
    if not own:
        warnings.append(kept_standby(name, host))
    elif any(is_node_lost(state, copy.node_id) or is_missing(copy) for copy in own):
        warnings.append(f"the standby on {host} stays while it may be the last copy")
    ended = (replace(copy, standby_seconds=0.0) for copy in own if copy.standby_seconds)
    return [Update(object=copy) for copy in ended], warnings


def delete(state: State, copies: Iterable[VolumeCopy]) -> tuple[list[Change], list[Standby]]:
    """Deletes the standbys of copies that a user is about to remove; returns the changes and those standbys.

    No read check follows, so the request must name the current copy of every volume in a standby. That leaves alone
    the standby of a volume that was lost or removed before, which may be the last copy.
    """
    if not is_enabled(state.cluster(), GUARDS):
        return [], []
    unused = {(copy.name, history_id(copy)): copy for copy in copies if _is_unused(state, copy)}
    sources: dict[str, VolumeCopy] = {}
    standbys = []
    for standby in state.standbys.values():
        # One that is in deletion already would be set aside once its newer data is gone.
        volumes = (*standby.volumes, *standby.joining, *standby.deleting)
        keys = [(volume.name, volume.history.id) for volume in volumes]
        is_named = bool(keys) and all(key in unused for key in keys)
        if is_named and not is_used_by_recovery(state, standby):
            sources |= {unused[key].id: unused[key] for key in keys}
            standbys.append(standby)
    # These writes also make the store refuse the entry if a service has claimed a copy meanwhile.
    ended = (Update(object=replace(copy, standby_seconds=0.0)) for copy in sources.values())
    return [
        *ended,
        *(start_deletion(standby, is_deleted_by_user=True) for standby in standbys),
    ], standbys


def _is_unused(state: State, copy: VolumeCopy) -> bool:
    """Whether it is the current copy, is available, and has neither a service nor a move."""
    is_available = not (copy.stale or is_missing(copy) or is_node_lost(state, copy.node_id))
    return is_available and not (copy.move_id or _services(state, copy))


def _services(state: State, copy: VolumeCopy) -> list[str]:
    """Including a renamed one that has no claim yet."""
    return services_of(state, copy) or services_of(state, replace(copy, users=()))


def idle_text(state: State, standby: Standby) -> str:
    """Says that the standby outlasts the services of its volumes, and how to end it; "" if it does not."""
    copies = idle_copies(state, standby)
    if not (names := [copy.name for copy in copies]):
        return ""
    if standby.is_local:  # on its node, `volume rm` would remove the volumes themselves
        text = f"the local standby of {named('volume', names)} stays without a service"
        stack = copies[0].standby_stack
        return f"{text}: `swarmctl stack protect --off {stack}` ends it" if stack else text
    host = name_of_node(state, standby.target_id)
    return (
        f"the standby of {named('volume', names)} stays on {host} without a service: "
        f"`{shlex.join(['swarmctl', 'volume', 'rm', '--node', host, *names])}` ends it"
    )


def lacks_standby(state: State, copy: VolumeCopy) -> bool:
    """Whether the copy is to have a standby, has none, and gets none because no service uses it."""
    if not (copy.standby_seconds and copy.is_created) or copy.stale or is_missing(copy):
        return False
    return not (
        is_node_lost(state, copy.node_id) or standbys_of(state, copy) or _services(state, copy)
    )


def with_dropped_volumes(state: State, group: VolumeGroup, target: Node) -> VolumeGroup:
    """For a new standby: adds the volumes without one that its protected services no longer mount.

    A rollback mounts them again, and a failover then needs them all from one sync.
    """
    suited = {
        service.spec.name
        for service in group.services
        if service.protection
        and all(suits(spec_of(service, old).task_template, target) for old in revisions_of(service))
    }
    dropped = (
        copy
        for copy in state.volumes.on_node(group.node_id)
        if copy.users and all(user.service in suited for user in copy.users)
        if is_idle(state, copy) and not (copy.move_id or complete_standby(state, copy))
    )
    copies = sorted((*group.copies, *dropped), key=lambda copy: copy.name)
    return replace(group, copies=tuple(copies)) if len(copies) <= CLAIMS_PER_TASK_MAX else group


def removal_warnings(state: State, service_name: str) -> list[str]:
    """For a service that was just removed."""
    copies = state.volumes.of_service(service_name)
    standbys = {one.id: one for copy in copies for one in state.standbys_by_volume.of(copy.name)}
    return sorted(filter(None, (idle_text(state, one) for one in standbys.values())))


def is_of_removed_volume(state: State, data: HistoryData) -> bool:
    """Whether a history is only the standby of a volume that the user has removed, or what its node made of that.

    A volume of the same name may have been created since. One that has replaced lost data has a parent.
    """
    return all(one.standby.removed_at for one in data.standbys) and all(
        _has_outlasted_volume(state, one.copy) for one in data.copies
    )


def _has_outlasted_volume(state: State, kept: VolumeCopy) -> bool:
    if kept.stale is None or kept.stale.reason is not StaleReason.STANDBY:
        return False
    removed_at = kept.stale.since - 2 * REMOVED_SECONDS  # by the node's clock, so with slack
    histories = filter(None, map(history_of, state.volumes.named(original_name(kept.name))))
    return all(not one.parent_id and one.began_at > removed_at for one in histories)
