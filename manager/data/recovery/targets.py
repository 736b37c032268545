"""Which node gets a group of recovered volumes."""

import shlex
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace

from common.errors import ConflictError
from common.features import BACKUPS, RECOVERY, supports
from common.model.node import Node, node_name
from common.model.task import may_run
from common.model.volume import VolumeCopy, VolumeUser
from common.restic.node_support import why_no_restic
from common.services.constraints import node_satisfies, parse_constraints
from common.text.sizes import size
from common.text.wording import and_more, named
from manager.data.moves.checks import why_cannot_take_tasks, why_not_ready
from manager.data.moves.planner import Refusal, can_use_other_copies, refusals_text
from manager.data.recovery.sources import Sources, standby_among
from manager.services.reachability import nodes_to_avoid
from manager.store.state import State
from manager.volumes.claims import (
    LiveUser,
    has_data,
    has_options,
    is_missing,
    live_users,
    suits,
)
from manager.volumes.failovers import arriving_groups, essential
from manager.volumes.groups import VolumeGroup
from manager.volumes.inventory import InBackup, InStandby, OnNode, Source
from manager.volumes.losses import Loss, slots_of
from manager.volumes.move_checks import occupied_text, why_cannot_take_volumes
from manager.volumes.needs import needs_of_copy


class Targets:
    """Places the groups of one recovery, one after the other."""

    def __init__(self, state: State, free_bytes: Mapping[str, float]) -> None:
        """A node without an entry in ``free_bytes`` has not said how much room it has, and is tried last."""
        self._state, self._free = state, free_bytes
        self._bytes = Counter[str]()
        self._users = defaultdict[str, tuple[LiveUser, ...]](tuple)
        for target_id, group in arriving_groups(state):
            self._users[target_id] += essential(group).users

    def place(
        self, losses: Sequence[Loss], sources: Sources, only: Node | None, preferred: str
    ) -> str:
        """The id of the node; "" for replicas or readers if each node that suits them has its own copy.

        Raises:
            ConflictError: no node can take the volumes, and why.
        """
        state, group = self._state, _group(losses)
        nodes = [only] if only else [n for n in state.nodes.values() if n.id != group.node_id]
        unable = nodes_to_avoid(state, group.services)
        nodes.sort(
            key=lambda node: (
                node.id != preferred,
                node.id in unable,
                self._rank(node, group, sources),
            )
        )
        refusals, has_own_copy = [], False
        standby = standby_among(sources)
        for node in nodes:
            # A move from the standby's node to another one takes all users along.
            needed = essential(group) if standby and standby.target_id == node.id else group
            arriving = replace(group, users=(*self._users[node.id], *needed.users))
            unsuitable = why_not_ready(node) or why_cannot_take_tasks(state, arriving, node)
            if not (why := unsuitable or self._why_data_cannot_arrive(losses, sources, node)):
                self._users[node.id] = arriving.users
                self._bytes[node.id] += _size(sources)
                return node.id
            refusals.append(Refusal.of(group, node, why, is_unsuitable=bool(unsuitable)))
            has_own_copy |= not unsuitable and all(
                _used_by_others(state, state.volumes.copy(one.copy.name, node.id), one.users)
                for one in losses
            )
        if has_own_copy and only is None and can_use_other_copies(group):
            return ""
        raise ConflictError(
            f"cannot recover {named('volume', group.names)} on "
            f"{'node' if only else 'any node:'} {refusals_text(refusals)}",
            hint="choose another node with --to" if only else _way_out(group, nodes),
        )

    def _rank(
        self, node: Node, group: VolumeGroup, sources: Sources
    ) -> tuple[bool, bool, bool, int, str]:
        state = self._state
        copies = list(filter(None, (state.volumes.copy(name, node.id) for name in group.names)))
        # Services that have already started empty stay where they are, unless there is data for them.
        is_in_place = _holder(sources) == node.id if sources else any(one.users for one in copies)
        tasks = sum(map(may_run, state.tasks_of_node(node.id))) + len(self._users[node.id])
        is_taken = any(not one.stale and has_data(one) for one in copies)
        return not is_in_place, node.id not in self._free, is_taken, tasks, node.id

    def _why_data_cannot_arrive(self, losses: Sequence[Loss], sources: Sources, node: Node) -> str:
        state, holder = self._state, self._state.nodes.get(_holder(sources))
        if holder is not None and holder is not node:
            return _why_cannot_move(state, losses, sources, holder, node)
        has_writer = _group(losses).has_single_writer
        for loss in losses:
            source = sources.get(loss.copy.name)
            displaces = isinstance(source, InStandby) or (source is not None and has_writer)
            if why := _why_cannot_restore(state, loss, source, node, displaces_readers=displaces):
                return why
        needed = self._bytes[node.id] + _size(sources)
        if needed > (free := self._free.get(node.id, needed)):
            return f"it needs {size(needed, 3)} of disk space, and has {size(free, 3)}"
        return ""


def why_cannot_activate(state: State, group: VolumeGroup, node: Node) -> str:
    """Why a standby of the group could not replace what the node has under these names; "" if it could."""
    for source in group.copies:
        if (copy := state.volumes.copy(source.name, node.id)) is None:
            continue
        if why := _used_by_others(state, copy, slots_of(state, source), counts_readers=False):
            return why
        if has_options(copy):
            return occupied_text(state, copy)
    return ""


def _why_cannot_move(
    state: State, losses: Sequence[Loss], sources: Sources, holder: Node, target: Node
) -> str:
    """Volumes are switched on the node that holds their data, and then moved."""
    host, group = node_name(holder), _group(losses)
    if len(sources) < len(losses):
        return f"with an empty volume, the copies can be used only on {host}"
    if standby_among(sources) is None:
        copies = (one.copy for one in sources.values() if isinstance(one, OnNode))
        group = VolumeGroup(node_id=holder.id, copies=tuple(copies), users=group.users)
    elif why := why_cannot_activate(state, group, holder):
        return f"the standby cannot be installed on {host}: {why}"
    return why_cannot_take_volumes(state, group, target)


def _group(losses: Sequence[Loss]) -> VolumeGroup:
    return VolumeGroup(
        node_id=losses[0].copy.node_id,
        copies=tuple(loss.copy for loss in losses),
        users=tuple(user for loss in losses for user in loss.live_users),
    )


def _holder(sources: Sources) -> str:
    """The id of the node that has the sources; "" for a backup."""
    if (standby := standby_among(sources)) is not None:
        return standby.target_id
    return next((one.copy.node_id for one in sources.values() if isinstance(one, OnNode)), "")


def _size(sources: Sources) -> int:
    return sum(one.volume.size_bytes for one in sources.values() if isinstance(one, InBackup))


def _why_cannot_restore(
    state: State, loss: Loss, source: Source | None, node: Node, *, displaces_readers: bool
) -> str:
    name = loss.copy.name
    if isinstance(source, InBackup):
        if not supports(node, BACKUPS):
            return "it runs a release that cannot restore volumes"
        if why := why_no_restic(node, source.backup.repository):
            return why
    copy = state.volumes.copy(name, node.id)
    if copy is None or isinstance(source, OnNode):
        return ""
    if why := _used_by_others(state, copy, loss.users, counts_readers=not displaces_readers):
        return why
    if _can_give_way(copy, source, node):
        return ""
    return occupied_text(state, copy)


def _can_give_way(copy: VolumeCopy, source: Source | None, node: Node) -> bool:
    if has_options(copy):
        return False
    if source is None:
        return not (copy.stale or is_missing(copy) or (has_data(copy) and not copy.users))
    return supports(node, RECOVERY) or not (has_data(copy) or copy.users)  # it is set aside


def _used_by_others(
    state: State,
    copy: VolumeCopy | None,
    users: Sequence[VolumeUser],
    *,
    counts_readers: bool = True,
) -> str:
    """Names the services whose own data would be replaced for these slots; "" if there are none.

    Readers and slots that were scaled away give way to a standby, and to the backup of a single writer. Their data is
    kept under another name.
    """
    if copy is None:
        return ""
    counted = (
        one
        for one in live_users(state, copy)
        if counts_readers or (one.volume.writes and not one.is_scaled_away)
    )
    claiming = {one.claim.service for one in counted if one.claim not in users}
    needs = needs_of_copy(state, copy) if has_data(copy) else ()
    writing = (one.service.spec.name for one in needs if one.mount.writes and not one.follows)
    others = sorted(claiming.union(writing))
    return f"{and_more(others)} uses its own copy of volume {copy.name} there" if others else ""


def _way_out(group: VolumeGroup, nodes: Sequence[Node]) -> str:
    for service in group.services:
        spec = service.spec.task_template
        if nodes and spec.placement and not any(suits(spec, node) for node in nodes):
            name, constraints = service.spec.name, spec.placement.constraints
            if not constraints:
                return f"join a node with the platform of service {name}"
            unmet = min(
                constraints,
                key=lambda one: sum(
                    node_satisfies(parse_constraints((one,)), node) for node in nodes
                ),
            )
            return (
                f"join or label a node for service {name}, or run `swarmctl service update --detach "
                f"--constraint-rm {shlex.quote(unmet)} {name}` and change its stack file too"
            )
    return "resolve that on one of them, or join another node"
