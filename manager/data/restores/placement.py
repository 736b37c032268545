"""Which new node gets the volumes of a node that was lost.

A node with the name of a lost one is its successor: it inherits its labels and its volumes. Other volumes wait for a
node of their own, so that they do not all go to the first manager; when that wait is over, any suitable node will do.
Spare copies are placed after the copies that they give way to, and skipped if no node is left.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from itertools import islice

from common.features import BACKUPS, supports
from common.model.node import Node, NodeState, is_open, node_name
from common.model.restore import LostNode, Restore, RestorePhase, VolumeRestore
from common.model.service import Service
from common.services.service_volumes import name_on_node
from common.text.wording import and_more
from manager.data.restores.spare_copies import is_empty, spare_copies
from manager.services.reachability import nodes_to_avoid
from manager.store.changes import Change, Update
from manager.store.state import State
from manager.volumes.claims import suits

SUCCESSORS_PER_ENTRY_MAX = 100
SKIPS_PER_ENTRY_MAX = 100


@dataclass(frozen=True, slots=True, kw_only=True)
class Placed:
    """The node of a group of volumes, or why it has none."""

    node_id: str = ""
    waits_for: str = ""
    is_blocked: bool = False


def recognize_successors(state: State, restore: Restore) -> tuple[Change, ...]:
    """Records the nodes that have joined under the name of a lost one, and gives them its labels, once.

    A node can rename itself, so it succeeds a second lost node only if the user has mapped that one to it.
    """
    succeeded = {lost.successor_id: lost.successor_name for lost in restore.lost_nodes}
    ready = (node for node in state.nodes.values() if node.status.state is NodeState.READY)
    by_name = {node_name(node): node for node in ready}
    lost_nodes, heirs = [], dict[str, Node]()
    for lost in restore.lost_nodes:
        node = by_name.get(lost.successor_name)
        is_renamed = node is not None and succeeded.get(node.id, lost.name) != lost.name
        if (
            node is None
            or lost.successor_id in state.nodes
            or (is_renamed and lost.successor_name == lost.name)
            or len(heirs) >= SUCCESSORS_PER_ENTRY_MAX
        ):
            lost_nodes.append(lost)
            continue
        node = heirs.get(node.id, node)
        labels = {**lost.labels, **node.spec.labels}
        heirs[node.id] = replace(node, spec=replace(node.spec, labels=labels))
        lost_nodes.append(replace(lost, successor_id=node.id))
    if not heirs:
        return ()
    recorded = Update(object=replace(restore, lost_nodes=tuple(lost_nodes)))
    return recorded, *(Update(object=node) for node in heirs.values())


def node_wait_ends_at(state: State, restore: Restore) -> float:
    """When volumes stop waiting for a node of their own: some time after the last join, or once enough have joined."""
    ready = [node for node in state.nodes.values() if node.status.state is NodeState.READY]
    if len(ready) >= len(restore.lost_nodes):
        return 0.0
    joined_at = max((node.created_at for node in state.nodes.values()), default=0.0)
    return max(joined_at, restore.created_at) + restore.node_wait_seconds


def skip_spare_copies(state: State, restore: Restore) -> tuple[Change, ...]:
    """Gives up the spare copies for which no node is left after the wait for nodes. They stay in the backup."""
    if not (restore.is_swarm and restore.is_active) or restore.node_wait_seconds:
        return ()
    volumes = state.restore.volumes_of(restore.id)
    blocked = [one for one in volumes if one.is_blocked and one.node_id not in state.nodes]
    if not blocked:
        return ()
    surplus = filter(Placement(state, restore, volumes).is_surplus, blocked)
    return tuple(
        Update(
            object=replace(
                one, phase=RestorePhase.SKIPPED, node_id="", waits_for="", is_blocked=False
            )
        )
        for one in islice(surplus, SKIPS_PER_ENTRY_MAX)
    )


class Placement:
    """Places the groups of one restore, one after the other."""

    def __init__(self, state: State, restore: Restore, volumes: Collection[VolumeRestore]) -> None:
        self._state = state
        self._lost = {lost.id: lost for lost in restore.lost_nodes}
        self._nodes = [node for node in state.nodes.values() if can_restore(node)]
        self._origins: dict[str, set[str]] = defaultdict(set)
        """By node: the lost nodes that it succeeds, or whose volumes it has."""
        self._names: dict[tuple[str, str], str] = {}
        """By node and ``_key``: the volume that is restored there."""
        self._bytes = Counter[str]()
        self._suited: dict[object, frozenset[str]] = {}
        self._own: dict[str, list[Node]] = {}
        """By lost node: the result of ``_own_nodes``, which can only shrink."""
        spare = spare_copies(state, volumes)
        needed = {one.group for one in volumes if one.id not in spare}
        self._spare = {one.id: spare[one.id] for one in volumes if one.group not in needed}
        """``spare_copies``, except those that a slot uses together with other volumes."""
        self._placed: set[str] = set()
        for lost in restore.lost_nodes:
            self._origins[lost.successor_id].add(lost.id)
        for volume in volumes:
            if volume.node_id in state.nodes:
                self._note(volume, volume.node_id)
        # A successor keeps the name free for its own copy.
        for volume in sorted(volumes, key=lambda one: one.id in self._spare):
            if not volume.is_finished and volume.node_id not in state.nodes:
                successor_id = self._lost[volume.lost_node_id].successor_id
                self._names.setdefault((successor_id, _key(volume)), volume.id)

    def place(self, group: Sequence[VolumeRestore], *, only_own: bool) -> Placed:
        """The node for the volumes of a group that have none; ``only_own``: no node that stands for another."""
        placed = self._choose(group, only_own=only_own)
        for volume in group if placed.node_id else ():
            if volume.node_id not in self._state.nodes and not volume.is_finished:
                reserved = self._lost[volume.lost_node_id].successor_id, _key(volume)
                if self._names.get(reserved) == volume.id:
                    del self._names[reserved]
                self._note(volume, placed.node_id)
        return placed

    def is_surplus(self, volume: VolumeRestore) -> bool:
        """Whether a volume without a node is a spare copy whose name is taken on all nodes that it could go to."""
        if volume.id not in self._spare or self._awaited((volume,)):
            return False
        services = filter(None, map(self._state.service_named, volume.services))
        specs = [service.spec.task_template for service in services]
        suitable = [
            node
            for node in self._state.nodes.values()
            # A node that is not ready may only be reconnecting to a new leader.
            if (can_restore(node) or node.status.state is not NodeState.READY)
            and all(suits(spec, node) for spec in specs)
        ]
        if not suitable:  # the user may yet label a node
            return is_empty(volume)
        return not any(self._is_name_free(node, volume) for node in suitable)

    def _awaited(self, group: Sequence[VolumeRestore]) -> VolumeRestore | None:
        """A copy that has to get its node before this group does."""
        first = (one for volume in group for one in self._spare.get(volume.id, ()))
        return next((one for one in first if not (one.id in self._placed or one.is_finished)), None)

    def _note(self, volume: VolumeRestore, node_id: str) -> None:
        if volume.phase is not RestorePhase.SKIPPED:
            self._placed.add(volume.id)
            self._origins[node_id].add(volume.lost_node_id)
            self._names[node_id, _key(volume)] = volume.id
            self._bytes[node_id] += 1 + (volume.source.size_bytes if volume.source else 0)

    def _choose(self, group: Sequence[VolumeRestore], *, only_own: bool) -> Placed:
        state, lost = self._state, self._lost[group[0].lost_node_id]
        if node_id := next((one.node_id for one in group if one.node_id in state.nodes), ""):
            return Placed(node_id=node_id)
        if first := self._awaited(group):
            why = f"the copy from {self._lost[first.lost_node_id].name} gets a node first"
            return Placed(waits_for=why, is_blocked=first.is_blocked)
        names = sorted({name for volume in group for name in volume.services})
        services = list(filter(None, map(state.service_named, names)))
        nodes = self._own_nodes(lost) if only_own else self._nodes
        suited = [self._suited_ids(service) for service in services]
        ids = frozenset.intersection(*suited) if suited else None
        suitable = [node for node in nodes if ids is None or node.id in ids]
        if free := [node for node in suitable if self._can_take(node, group)]:
            unable = nodes_to_avoid(state, services).keys() - {lost.successor_id}
            best = min(free, key=lambda node: (node.id in unable, self._rank(node, lost)))
            return Placed(node_id=best.id)
        if only_own:
            return Placed(waits_for=f"waiting for a node to join in place of {lost.name}")
        if suitable and not any(
            all(_can_be_named(state, one, node) for one in group) for node in suitable
        ):
            why = f"it cannot be renamed for another node: join one with the host name {lost.name}"
            return Placed(waits_for=why, is_blocked=True)
        return Placed(waits_for=self._why_nowhere(lost, services, suitable), is_blocked=True)

    def _can_take(self, node: Node, group: Sequence[VolumeRestore]) -> bool:
        return all(
            self._is_name_free(node, volume) and _can_be_named(self._state, volume, node)
            for volume in group
            if not volume.is_finished
        )

    def _is_name_free(self, node: Node, volume: VolumeRestore) -> bool:
        """A name that is reserved for a spare copy is closed only to other spare copies."""
        holder = self._names.get((node.id, _key(volume)), volume.id)
        gives_way = holder in self._spare and holder not in self._placed
        return holder == volume.id or (gives_way and volume.id not in self._spare)

    def _suited_ids(self, service: Service) -> frozenset[str]:
        spec = service.spec.task_template
        if spec.placement not in self._suited:
            found = frozenset(node.id for node in self._nodes if suits(spec, node))
            self._suited[spec.placement] = found
        return self._suited[spec.placement]

    def _own_nodes(self, lost: LostNode) -> list[Node]:
        known = self._own.get(lost.id, self._nodes)
        found = self._own[lost.id] = [node for node in known if self._is_its_own(node, lost)]
        return found

    def _is_its_own(self, node: Node, lost: LostNode) -> bool:
        """Whether the node stands for the lost one, or is still vacant and has its role."""
        origins = self._origins[node.id]
        is_chosen = lost.successor_name != lost.name
        return lost.id in origins or not (origins or is_chosen or node.spec.role is not lost.role)

    def _rank(self, node: Node, lost: LostNode) -> tuple[bool, bool, bool, int, str]:
        origins = self._origins[node.id]
        return (
            node.id != lost.successor_id,
            lost.id not in origins,
            not self._is_its_own(node, lost),
            self._bytes[node.id],
            node.id,
        )

    def _why_nowhere(
        self,
        lost: LostNode,
        services: Sequence[Service],
        suitable: Collection[Node],
    ) -> str:
        if not self._nodes:
            return "no node is ready and active, and has restic and free disk space"
        if suitable:
            return (
                f"it is the copy from {lost.name}, and every suitable node has another copy of that "
                "name: join another node"
            )
        unsuited = [one for one in services if not self._suited_ids(one)] or services
        placements = (one.spec.task_template.placement for one in unsuited)
        constraints = sorted({text for one in placements if one for text in one.constraints})
        return (
            f"no node satisfies the constraints of {and_more([one.spec.name for one in unsuited])} "
            f"({and_more(constraints) or 'the platform'}): join or label such a node, or update the "
            "constraints"
        )


def _key(volume: VolumeRestore) -> str:
    """Volumes with the same key would get the same name on one node."""
    return volume.name_template or volume.name


def _can_be_named(state: State, volume: VolumeRestore, node: Node) -> bool:
    """A volume that one service names after the node keeps its name if another service spells that name out."""
    if not volume.name_template:
        return True
    name = name_on_node(volume.name_template, node)
    if name == volume.name:
        return True
    mounting = state.volumes.services_mounting
    return bool(name) and not (any(mounting(volume.name)) or any(mounting(name)))


def can_restore(node: Node) -> bool:
    """Whether the node can be given a volume."""
    description = node.description
    return (
        is_open(node)
        and supports(node, BACKUPS)
        and description.has_restic
        and not description.disk_fault
    )
