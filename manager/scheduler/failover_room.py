"""Reserves room on the node of a standby for the services that fail over to it.

Other tasks of a lost node are replaced at once, and a failover only after its lease has expired. A reservation counts
like a task, from the moment that the source is not ready until the slot has a task on that node. Reservations are
derived from the state, so a new leader has them before its first decision.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace

from common.features import PROTECTION, is_enabled
from common.model.node import Node, NodeState
from common.model.recovery import Recovery
from common.model.resources import GenericResource
from common.model.service import Service
from common.model.standby import FailoverOutlook, Standby
from common.model.task import Task, TaskState, may_run
from common.services.jobs import pending_run, stack_of
from common.services.scaling import wanted_replicas
from common.services.service_volumes import mounts_volumes
from common.services.standby_labels import accepted_loss_of
from common.text.wording import and_more, named
from manager.scheduler.cluster import Cluster
from manager.scheduler.filters import all_filters
from manager.scheduler.node_load import NodeLoad
from manager.scheduler.pending import Group, UnassignedTasks
from manager.scheduler.requirements import Requirement, located, requirement_of_service
from manager.store.kinds import StoredObject
from manager.store.state import State
from manager.volumes.claims import is_node_ready
from manager.volumes.failovers import arriving_groups, essential
from manager.volumes.groups import VolumeGroup, groups_on, joined, parts_of
from manager.volumes.location import Location
from manager.volumes.standbys import complete_standby, is_available

_Slot = tuple[str, int]
"""The id of a service, and the number of a slot."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Reservation:
    service_id: str
    service_name: str
    node_id: str
    requirement: Requirement
    generic: tuple[GenericResource, ...]


class FailoverRoom:
    """The reservations in a cluster. They never over-commit a node: a slot that does not fit has none."""

    def __init__(self, state: State, cluster: Cluster) -> None:
        self._state, self._cluster = state, cluster
        self._reservations: dict[_Slot, _Reservation] = {}
        self._sources: set[str] = set()
        """The ids of the nodes that are not ready, and have volumes with standbys."""
        self._targets: set[str] = set()
        """The ids of the nodes that are to reserve room, whether they have it or not."""
        self.is_outdated = True
        for node in state.nodes.values():
            self.observe(node)

    @property
    def is_active(self) -> bool:
        """Whether any object may change the reservations, and not only a node or a recovery."""
        return bool(self._sources or self._targets)

    def observe(self, item: StoredObject | None) -> None:
        """Takes in a committed change."""
        match item:
            case Task():
                self.is_outdated |= self.is_active and (
                    item.node_id in self._targets or mounts_volumes(item.spec)
                )
            case Node(id=key) | Standby(source_id=key):
                state = self._state
                self.is_outdated |= self.is_active
                self._sources.discard(key)
                is_away = key in state.nodes and not is_node_ready(state, key)
                if is_away and state.standbys_by_source.of(key):
                    self._sources.add(key)
                    self.is_outdated = True
            case _:
                self.is_outdated |= self.is_active or isinstance(item, Recovery)

    def update(self) -> None:
        """Takes and releases reservations as the state requires."""
        if not self.is_outdated:
            return
        self.is_outdated = False
        wanted = self._wanted()
        self._targets = {node_id for node_id, _ in wanted.values()}
        reservations = dict(self._granted(wanted))
        for slot in [
            slot
            for slot, reservation in self._reservations.items()
            if reservations.get(slot) != reservation
        ]:
            self._release(slot)
        for slot, reservation in reservations.items():
            if slot not in self._reservations:
                self._reservations[slot] = reservation
                self._cluster.reserve(
                    reservation.service_id,
                    reservation.node_id,
                    reservation.requirement,
                    reservation.generic,
                )

    def redeem(self, unassigned: UnassignedTasks) -> Group | None:
        """Releases the reservation of one task that can take its place now. The caller must assign that task next."""
        for slot, reservation in self._reservations.items():
            load = self._cluster.node(reservation.node_id)
            for task in self._tasks_of(slot):
                group = unassigned.alone(task.id)
                if (
                    load is None
                    or group is None
                    or group.requirement.site.volumes.nodes != frozenset((load.id,))
                ):
                    continue
                if self._fits(group.requirement, reservation.service_id, load, (reservation,)):
                    self._release(slot)
                    return group
        return None

    def explain(self, requirement: Requirement, service_id: str) -> str:
        """The reservations without which such a task would have a node; "" if there are none."""
        by_node: dict[str, list[_Reservation]] = {}
        for reservation in self._reservations.values():
            by_node.setdefault(reservation.node_id, []).append(reservation)
        hosts, services = list[str](), set[str]()
        for node_id, reservations in by_node.items():
            load = self._cluster.node(node_id)
            if load is not None and self._fits(requirement, service_id, load, reservations):
                hosts.append(load.name)
                services.update(one.service_name for one in reservations)
        if not hosts:
            return ""
        # The text is stored in the task, where a credential for only its stack can read it.
        waiting = self._state.services.get(service_id)
        if stack := waiting and stack_of(waiting):
            found = filter(None, map(self._state.service_named, services))
            services = {service.spec.name for service in found if stack_of(service) == stack}
        subject = named("service", sorted(services)) if services else "a service of another stack"
        return f"{and_more(sorted(hosts))} reserves room for the failover of {subject}"

    def release_all(self) -> None:
        """Gives back all room."""
        for slot in list(self._reservations):
            self._release(slot)

    def _release(self, slot: _Slot) -> None:
        reservation = self._reservations.pop(slot)
        self._cluster.release(
            reservation.service_id,
            reservation.node_id,
            reservation.requirement,
            reservation.generic,
        )

    def _fits(
        self,
        requirement: Requirement,
        service_id: str,
        load: NodeLoad,
        freed: Iterable[_Reservation],
    ) -> bool:
        count = self._cluster.service_tasks(service_id).get(load, 0)
        for reservation in freed:
            load = load.without(reservation.requirement, reservation.generic)
            count -= reservation.service_id == service_id
        return all(one.room(load) for one in all_filters(requirement, {load: count}))

    def _tasks_of(self, slot: _Slot) -> Iterator[Task]:
        tasks = self._state.tasks_of_service(slot[0])
        return (
            one for one in tasks if one.slot == slot[1] and one.desired_state <= TaskState.COMPLETE
        )

    # -------------------------------------------------------------------------- what is to be reserved

    def _wanted(self) -> dict[_Slot, tuple[str, Service]]:
        """The node for each slot, by priority: writers before readers, and failovers that have begun first."""
        groups = [*arriving_groups(self._state), *self._awaited_groups()]
        wanted: dict[_Slot, tuple[str, Service]] = {}
        for node_id, group in (*((key, essential(one)) for key, one in groups), *groups):
            for user in group.users:
                service, slot = user.service, (user.service.id, user.slot)
                if self._state.clone_named(stack_of(service)):  # it takes no room from other tasks
                    continue
                is_due = pending_run(service) if service.job_status else wanted_replicas(service)
                if is_due and not user.is_scaled_away and self._awaits_task(service, slot, node_id):
                    wanted.setdefault(slot, (node_id, service))
        return wanted

    def _awaited_groups(self) -> Iterator[tuple[str, VolumeGroup]]:
        """Without the feature, no refusal could end a reservation."""
        state = self._state
        for source_id in sorted(self._sources) if is_enabled(state.cluster(), PROTECTION) else ():
            standbys = state.standbys_by_source.of(source_id)
            if all(one.outlook is FailoverOutlook.REFUSED for one in standbys):
                continue
            parts: dict[str, list[VolumeGroup]] = {}
            for part in (
                one for group in groups_on(state, source_id) for one in parts_of(state, group)
            ):
                found = filter(None, (complete_standby(state, copy) for copy in part.copies))
                if (
                    standby := next(found, None)
                ) and standby.outlook is not FailoverOutlook.REFUSED:
                    parts.setdefault(standby.id, []).append(part)
            for key, group in zip(parts, map(joined, parts.values()), strict=True):
                standby = state.standbys[key]
                if is_available(state, standby) and any(map(accepted_loss_of, group.services)):
                    yield standby.target_id, group

    def _awaits_task(self, service: Service, slot: _Slot, node_id: str) -> bool:
        """A slot that was scaled away keeps its claim, but has no task."""
        tasks = list(self._tasks_of(slot))
        if any(
            self._cluster.is_expected(one) or (may_run(one) and one.node_id == node_id)
            for one in tasks
        ):
            return False
        return bool(tasks) or slot[1] <= (1 if service.job_status else wanted_replicas(service))

    def _granted(
        self, wanted: dict[_Slot, tuple[str, Service]]
    ) -> Iterator[tuple[_Slot, _Reservation]]:
        loads: dict[str, NodeLoad] = {}
        counts: dict[tuple[str, str], int] = {}
        for slot, (node_id, service) in wanted.items():
            requirement, load = requirement_of_service(service), self._cluster.node(node_id)
            if load is None or (requirement.takes_nothing and not requirement.max_replicas):
                continue
            if node_id not in loads:
                loads[node_id] = self._without_reservations(load)
            key = service.id, node_id
            if key not in counts:
                own = sum(
                    (one.service_id, one.node_id) == key for one in self._reservations.values()
                )
                counts[key] = self._cluster.service_tasks(service.id).get(load, 0) - own
            free, there = loads[node_id], Location(nodes=frozenset((node_id,)))
            filters = all_filters(located(requirement, there), {free: counts[key]})
            if all(one.room(free) for one in filters):
                generic = tuple(free.claim(requirement, ()))
                free.take(requirement, generic)
                counts[key] += 1
                yield (
                    slot,
                    _Reservation(
                        service_id=service.id,
                        service_name=service.spec.name,
                        node_id=node_id,
                        requirement=requirement,
                        generic=generic,
                    ),
                )

    def _without_reservations(self, load: NodeLoad) -> NodeLoad:
        """A copy. The node counts as ready: after an election it has yet to reconnect."""
        free = load.without(Requirement(), ())
        for reservation in self._reservations.values():
            if reservation.node_id == load.id:
                free = free.without(reservation.requirement, reservation.generic)
        if (node := free.node) is not None:
            free.node = replace(node, status=replace(node.status, state=NodeState.READY))
        return free
