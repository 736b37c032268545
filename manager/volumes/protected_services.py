"""Derives ``Service.protection`` from ``Stack.protection``. Pure, and loaded once a stack is protected."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Final

from common.features import PAIRS, is_enabled
from common.model.protection import DEFAULT_MAX_LOSS_SECONDS, Protection, ServiceProtection
from common.model.service import Outcome, Replicated, Service
from common.model.stack import STACK_LABEL
from common.services.jobs import is_per_node
from common.services.revisions import has_earlier_tasks, revisions_of, spec_of
from common.services.scaling import most_replicas
from common.services.service_volumes import (
    NamedVolume,
    follows_volumes,
    slot_of_volume,
    volumes_of_service,
)
from manager.store.changes import Change, Create, Delete, Update
from manager.store.indexes import stack_of_claimed
from manager.store.state import State
from manager.volumes.claims import has_data, has_options, shares_volumes
from manager.volumes.groups import exceeded_node_limit
from manager.volumes.stack_groups import stack_groups

STANDBY_SECONDS: Final = 10.0
"""Up to the default loss; with a larger one it grows in proportion."""
STANDBY_SECONDS_MAX: Final = 3600.0
LEASE_SECONDS: Final = 20.0
LEASE_PERIODS: Final = 4
"""The lease grows with the heartbeat period, so that late heartbeats do not end it."""
_ByVolume = Mapping[str, Sequence[Service]]
"""Services by the volumes of their present and earlier specs; "" stands for those with a slot in their name."""


def interval_for(protection: Protection) -> float:
    """The interval between syncs."""
    grown = STANDBY_SECONDS * protection.max_loss_seconds // DEFAULT_MAX_LOSS_SECONDS
    return min(max(grown, STANDBY_SECONDS), STANDBY_SECONDS_MAX)


def lease_for(state: State) -> float:
    """The lease of writers."""
    cluster = state.cluster()
    period = cluster.spec.dispatcher.heartbeat_period_seconds if cluster else 0.0
    return max(LEASE_SECONDS, LEASE_PERIODS * period)


@dataclass(frozen=True, slots=True)
class Coverage:
    """What the protection of one stack covers."""

    volumes: Mapping[str, NamedVolume]
    """By name. Of a volume with a slot in its name: the first slot's, and those that are claimed."""
    services: Mapping[str, Service]
    """By id, with their derived ``protection``."""


@dataclass(frozen=True)
class Services:
    """The stored services, as they will be once some writes are committed."""

    state: State
    written: Mapping[str, Service | None] = field(default_factory=dict)
    """By id; None: removed."""

    @cached_property
    def _written_by_volume(self) -> _ByVolume:
        return _by_volume(filter(None, self.written.values()))

    def coverage(self, stack: str, protection: Protection) -> Coverage:
        """The volumes of a stack, their users, and in turn the volumes of those: a failover takes them all along."""
        volumes: dict[str, NamedVolume] = {}
        users: dict[str, Service] = {}
        writers: set[str] = set()
        updating = _by_volume(
            filter(has_earlier_tasks, self.state.services_by_protection.of(stack))
        )
        queue = [*self._volumes_of_stack(stack, updating)]
        while queue:
            volume = queue.pop()
            if volumes.setdefault(volume.name, volume) is not volume:
                continue
            for service, mount in self._mounts(volume.name, updating):
                if mount.writes:
                    writers.add(service.id)
                if service.id not in users and (mount.writes or _follows(service, mount)):
                    users[service.id] = service
                    queue += self._followed(service)
        shared = ServiceProtection(
            stack=stack,
            standby_seconds=interval_for(protection),
            max_loss_seconds=protection.max_loss_seconds,
            failover_after_seconds=protection.failover_after_seconds,
        )
        sharing = {key for key, service in users.items() if self._can_share(service, protection)}
        # The groups depend on which replicas share, and on the present groups.
        members = (
            replace(
                service,
                protection=replace(service.protection or shared, shares_volumes=key in sharing),
            )
            for key, service in users.items()
        )
        groups = stack_groups(self.state, stack, members)
        lease = 0.0 if protection.failover_after_seconds is None else lease_for(self.state)
        services = {}
        for key, one in sorted(users.items()):
            own = replace(
                shared,
                group=groups[key],
                lease_seconds=lease * (key in writers),
                shares_volumes=key in sharing,
            )
            services[key] = replace(one, protection=own)
        return Coverage(dict(sorted(volumes.items())), services)

    def covered_by(self, stack: str) -> Mapping[str, Service]:
        """``Coverage.services`` by the stored protection of a stack."""
        protection = protection_of(self.state, stack)
        return self.coverage(stack, protection).services if protection else {}

    def protections(self, services: Sequence[Service]) -> dict[str, ServiceProtection | None]:
        """By id. If several stacks cover a service, its own counts; else the one that it has; else the first."""
        covered: dict[str, Mapping[str, Service]] = {}

        def derived(service: Service) -> ServiceProtection | None:
            for name in self.stacks_near(service):
                if name not in covered:
                    covered[name] = self.covered_by(name)
                if service.id in covered[name]:
                    return covered[name][service.id].protection
            return None

        return {one.id: derived(one) for one in services}

    def stacks_near(self, service: Service) -> list[str]:
        """The stacks that may cover a service, by precedence."""
        others: set[str] = set()
        for volume in self._mounted(service):
            others.update(map(stack_of_claimed, self.state.volumes.named(volume.name)))
            others.update(name for one, _ in self._mounts(volume.name) for name in _stacks_of(one))
        return list(dict.fromkeys(filter(None, (*_stacks_of(service), *sorted(others)))))

    def _can_share(self, service: Service, protection: Protection) -> bool:
        """Not if the replicas have separate copies already, or their spec has spread them under 0.4.0."""
        spec, count = service.spec, most_replicas(service.spec) or 0
        if count <= 1 or not (
            isinstance(spec.mode, Replicated) and is_enabled(self.state.cluster(), PAIRS)
        ):
            return False
        volumes = self._followed(service)
        if limit := exceeded_node_limit(service):
            is_spread = all(self._may_spread(volume, count / limit) for volume in volumes)
            # A copy that appears later must not release the replicas that wait.
            if not protection.guards_binds or (is_spread and not shares_volumes(service)):
                return False
        used = [
            copy
            for volume in volumes
            for copy in self.state.volumes.named(volume.name)
            if any(user.service == spec.name for user in copy.users)
        ]
        return len({copy.node_id for copy in used}) <= 1 and not all(
            volume.is_per_slot for volume in volumes
        )

    def _may_spread(self, volume: NamedVolume, needed: float) -> bool:
        """Whether each slot has its own, a global service fills it, or none or enough nodes have data in it."""
        copies = self.state.volumes.named(volume.name)
        writers = (service for service, mount in self._mounts(volume.name) if mount.writes)
        is_global = any(is_per_node(service.spec.mode) for service in writers)
        filled = sum(has_data(copy) and not (copy.stale or copy.move_id) for copy in copies)
        return volume.is_per_slot or is_global or not 0 < filled < needed

    def _volumes_of_stack(self, stack: str, updating: _ByVolume) -> Iterator[NamedVolume]:
        """Those that its services follow, and those that it has created and others follow."""
        stored = self.state.services_labelled(f"{STACK_LABEL}={stack}")
        for service in self._with_written(stored):
            if service.spec.labels.get(STACK_LABEL) == stack:
                yield from self._followed(service)
        for copy in self.state.copies_by_stack.of(stack):
            for service, mount in self._mounts(copy.name, updating):
                if _follows(service, mount) and self._is_local(mount):
                    yield mount

    def _with_written(self, stored: Iterable[Service]) -> list[Service]:
        kept = (one for one in stored if one.id not in self.written)
        return [*kept, *filter(None, self.written.values())]

    def _mounts(
        self, name: str, updating: _ByVolume | None = None
    ) -> Iterator[tuple[Service, NamedVolume]]:
        """No index has the mounts of earlier specs, so ``updating`` are searched too."""
        stored = (*self.state.volumes.services_mounting(name), *_may_mount(updating or {}, name))
        kept = (service for service in stored if service.id not in self.written)
        for service in (*kept, *_may_mount(self._written_by_volume, name)):
            for one in _with_earlier_specs(service):
                for volume in volumes_of_service(one, slot_of_volume(one, name) or 1):
                    if volume.name == name:
                        yield service, volume

    def _mounted(self, service: Service) -> list[NamedVolume]:
        return [volume for one in _with_earlier_specs(service) for volume in self._of_spec(one)]

    def _of_spec(self, service: Service) -> list[NamedVolume]:
        found = volumes_of_service(service, 1)
        if any(one.is_per_slot for one in found):
            copies = self.state.volumes.of_service(service.spec.name)
            for slot in {slot_of_volume(service, one.name) or 1 for one in copies} - {1}:
                found += [one for one in volumes_of_service(service, slot) if one.is_per_slot]
        return found

    def _followed(self, service: Service) -> list[NamedVolume]:
        mounted = self._mounted(service)
        return [one for one in mounted if _follows(service, one) and self._is_local(one)]

    def _is_local(self, volume: NamedVolume) -> bool:
        """Not NFS or the like, by the mount or, for a volume that was created beforehand, by its copies."""
        copies = self.state.volumes.named(volume.name)
        used = [one for one in copies if one.users] or copies
        return not volume.options_digest and not (used and all(map(has_options, used)))


def protection_of(state: State, stack: str) -> Protection | None:
    """What the user has asked for."""
    record = state.stacks.get(stack)
    return record.protection if record else None


def written_services(changes: Sequence[Change]) -> dict[str, Service | None]:
    """``Services.written`` for these changes."""
    written: dict[str, Service | None] = {}
    for change in changes:
        match change:
            case Create(object=Service() as service) | Update(object=Service() as service):
                written[service.id] = service
            case Delete(table="service", id=key):
                written[key] = None
            case _:
                pass
    return written


def with_protection(state: State, changes: Sequence[Change]) -> list[Change]:
    """The changes, in which each service has its protection, so that its next task is placed and leased by it."""
    written = written_services(changes)
    derived = Services(state, written).protections([*filter(None, written.values())])

    def protected(change: Change) -> Change:
        if isinstance(change, Create | Update) and isinstance(service := change.object, Service):
            return replace(change, object=replace(service, protection=derived[service.id]))
        return change

    return [*map(protected, changes)]


def _by_volume(services: Iterable[Service]) -> _ByVolume:
    found: dict[str, list[Service]] = {}
    for service in services:
        specs = _with_earlier_specs(service)
        volumes = (volume for version in specs for volume in volumes_of_service(version, 1))
        for name in {"" if volume.is_per_slot else volume.name for volume in volumes}:
            found.setdefault(name, []).append(service)
    return found


def _may_mount(index: _ByVolume, name: str) -> tuple[Service, ...]:
    return (*index.get(name, ()), *index.get("", ()))


def _with_earlier_specs(service: Service) -> Iterator[Service]:
    """Old tasks keep their mounts until an update has replaced them, which a paused one never does."""
    yield service
    for revision in revisions_of(service)[-2::-1] if has_earlier_tasks(service) else ():
        yield replace(service, spec=spec_of(service, revision))
        if revision.outcome is Outcome.SUCCEEDED:
            return


def _follows(service: Service, volume: NamedVolume) -> bool:
    return follows_volumes(service) and volume.is_pinned


def _stacks_of(service: Service) -> tuple[str, str]:
    protection = service.protection
    return service.spec.labels.get(STACK_LABEL, ""), protection.stack if protection else ""
