"""Decides which objects and names belong to the stacks of a ``deploy`` credential, and which it may see. Pure."""

from collections.abc import Mapping
from dataclasses import replace
from functools import cached_property
from typing import Final

from common.access.caller import Caller
from common.access.grants import Grant, is_granted
from common.access.ownership import is_own_repository, own_stack_of
from common.images.reference import Reference, parse_reference
from common.model.access import Credential
from common.model.clone import Clone, ClonePhase
from common.model.cluster import Cluster
from common.model.config import Config
from common.model.failure import FailureHistory
from common.model.image_tag import ImageTag
from common.model.network import Network
from common.model.node import Node
from common.model.rewind import PointArchive
from common.model.routes import RouteFailure
from common.model.secret import Secret
from common.model.service import Service
from common.model.stack import STACK_LABEL, Release, Stack, StackPeriod
from common.model.standby import Standby
from common.model.task import Task
from common.model.volume import VolumeCopy, VolumeMove
from common.services.jobs import stack_of
from manager.store.filtered import FilteredState
from manager.store.kinds import StoredObject
from manager.store.state import State

GRANT_OF: Final[Mapping[type, Grant]] = {
    Secret: Grant.SECRET,
    Config: Grant.CONFIG,
    Network: Grant.NETWORK,
}


def owner_of(item: Service | Secret | Config | Network) -> str | None:
    """The stack that an object's spec names."""
    if isinstance(item, Secret) and item.spec.generated is not None:
        return item.spec.generated.stack
    return item.spec.labels.get(STACK_LABEL)


def _label_of(copy: VolumeCopy | None) -> str:
    return copy.facts.stack if copy is not None and copy.facts is not None else ""


def with_rehearsals(state: State, caller: Caller) -> Caller:
    """The caller with the present rehearsals of its stacks, and with no other, even if its rights name one."""
    if not (state.clones or caller.rehearsals) or state.cluster() is None:
        return caller
    given = caller.lasting_stacks
    rehearsed = (state.clone_named(one) for one in given)
    dropped = {one.name for one in rehearsed if one and one.rehearsal}
    lasting = tuple(one for one in given if one not in dropped)
    clones = (one for stack in lasting for one in state.clones_by_source.of(stack))
    rehearsals = tuple(sorted(name for one in clones if one.rehearsal for name in one.stack_names))
    rights = replace(caller.rights, stacks=lasting + rehearsals)
    return replace(caller, rights=rights, rehearsals=rehearsals)


class Ownership:
    """Answers for one caller during one request. On a worker, ``state`` is empty and the caller's scope stands in."""

    def __init__(self, state: State, caller: Caller) -> None:
        self.state, self.caller = state, with_rehearsals(state, caller)
        self.stacks: Final = self.caller.rights.stacks

    def including(self, stack: str) -> "Ownership":
        """As if the caller had one more stack."""
        rights = replace(self.caller.rights, stacks=tuple(dict.fromkeys((*self.stacks, stack))))
        return Ownership(self.state, replace(self.caller, rights=rights))

    @property
    def example_stack(self) -> str:
        """For a hint."""
        return next(iter(self.stacks), "STACK")

    def owns(self, item: StoredObject) -> bool:
        """Whether the caller may change an object."""
        match item:
            case Service():
                stack: str | None = stack_of(item)
            case Task():
                service = self.state.services.get(item.service_id)
                stack = stack_of(service) if service else item.service_labels.get(STACK_LABEL)
            case Secret() | Config() | Network():
                stack = owner_of(item)
            case Stack():
                stack = item.id
            case Release() | StackPeriod() | PointArchive():
                stack = item.stack
            case VolumeCopy():
                return self._owns_copy(item.name, item.node_id)
            case Clone():  # ``clones`` decides what it may change
                is_named = item.name in self.stacks and item.phase is not ClonePhase.REMOVED
                return is_named or item.source in self.stacks
            case VolumeMove():
                return all(self._owns_copy(name, item.source_id) for name in item.volumes)
            case _:
                return False
        return stack in self.stacks

    def sees(self, item: StoredObject) -> bool:
        """Whether the caller may read an object."""
        kind = type(item)  # the frequent kinds skip the class patterns, which are slow
        if kind is Service or kind is Task:
            return self.owns(item)
        if kind is Cluster or kind is Node:
            return True
        match item:
            case ImageTag():
                is_seen = self.may_use_image(parse_reference(item.id))
            case Network() if item.spec.ingress:  # its published ports depend on it
                is_seen = True
            case Secret() | Config() | Network():
                is_seen = self.owns(item) or self.has(GRANT_OF[type(item)], item.spec.name)
            case VolumeCopy():
                is_seen = self.sees_volume(item.name)
            case VolumeMove(volumes=names) | Standby(names=names):
                is_seen = all(map(self.sees_volume, names))
            case FailureHistory() | RouteFailure():
                service = self.state.services.get(item.id)
                is_seen = service is not None and self.owns(service)
            case Credential():
                is_seen = item.id == self.caller.credential_id
            case _:
                is_seen = self.owns(item)
        return is_seen

    def visible_state(self) -> State:
        """The state without the objects that the caller may not see."""
        return FilteredState(self.state, self.sees)

    def has(self, grant: Grant, value: str) -> bool:
        """Whether the caller has a grant."""
        return is_granted(self.caller.rights, grant, value)

    def sees_volume(self, name: str) -> bool:
        """Whether the caller may mount a volume."""
        return self.owns_volume(name) or self.has(Grant.VOLUME, name)

    def owns_volume(self, name: str) -> bool:
        """Whether the caller owns the name, and the copies with a stack label are not all another stack's."""
        return not self._is_other_volume(name) and self.owns_name(name)

    def owns_name(self, name: str) -> bool:
        """Whether a name is ``STACK_…`` for one of the caller's stacks, and no longer stack name matches."""
        return bool(own_stack_of(self.caller, name, self._is_known))

    def may_take_name(self, name: str) -> bool:
        """``owns_name`` for a new service, network, secret or config, whose names conflict regardless of case."""
        own = own_stack_of(self.caller, name, self._is_known)
        if "_" not in name[len(own) + 1 :]:  # no longer stack name can match
            return bool(own)
        longer = (one for one in self._all_other_stacks if len(one) > len(own))
        return bool(own) and not name.casefold().startswith(
            tuple(f"{one.casefold()}_" for one in longer)
        )

    def owns_volumes_from(self, prefix: str) -> bool:
        """Whether the caller owns every volume whose name begins with a prefix."""
        others = (*(f"{stack}_" for stack in self.other_stacks), *self.other_volumes)
        return self.owns_name(prefix) and not any(other.startswith(prefix) for other in others)

    def owns_image(self, image: Reference) -> bool:
        """Whether a repository is named after one of the caller's stacks."""
        return is_own_repository(self.caller, image, self._is_known)

    def may_use_image(self, image: Reference) -> bool:
        """Whether the caller may use a repository without asking its registry."""
        return (
            self.owns_image(image)
            or self.has(Grant.IMAGE, image.familiar_name)
            or self.has(Grant.BASE_IMAGE, image.familiar_name)
        )

    @cached_property
    def other_stacks(self) -> tuple[str, ...]:
        """Other stacks whose names begin with the name of one of the caller's and a separator."""
        prefixes = tuple(stack + separator for stack in self.stacks for separator in "_-")
        services = (one for text in prefixes for one in self.state.services_with_name_prefix(text))
        known = {
            *self.state.stacks,
            *self.state.clones_by_name.keys(),
            *self._reserved,
            *self._stacks_of_volumes,
            *map(stack_of, services),
        }
        return tuple(
            sorted(one for one in known.difference(self.stacks) if one.startswith(prefixes))
        )

    @cached_property
    def other_volumes(self) -> tuple[str, ...]:
        """Volumes that only their labels withhold from the caller. A node without a copy cannot tell."""
        names = {copy.name for copy in self._copies_of_others}
        return tuple(sorted(filter(self._is_other_volume, filter(self.owns_name, names))))

    @cached_property
    def _all_other_stacks(self) -> set[str]:
        of_services = self.state.services_by_stack.keys()
        known = {*self.state.stacks, *self._reserved, *self._stacks_of_volumes, *of_services}
        return known.union(self.state.clones_by_name.keys()).difference(self.stacks)

    def _is_other_volume(self, name: str) -> bool:
        stacks = set(map(_label_of, self.state.volumes.named(name))) - {""}
        is_other = bool(stacks) and stacks.isdisjoint(self.stacks)
        return is_other or name in self.caller.scope.other_volumes

    def _owns_copy(self, name: str, node_id: str) -> bool:
        stack = _label_of(self.state.volumes.copy(name, node_id))
        return (not stack or stack in self.stacks) and self.owns_volume(name)

    @cached_property
    def _copies_of_others(self) -> list[VolumeCopy]:
        """Copies that begin with the name of one of the caller's stacks, and have the label of another."""
        alike = (one for one in self.state.copies.values() if one.name.startswith(self.stacks))
        return [one for one in alike if _label_of(one) not in ("", *self.stacks)]

    @cached_property
    def _stacks_of_volumes(self) -> frozenset[str]:
        """``stack rm`` keeps volumes, so a stack keeps its names while it has one."""
        return frozenset(map(_label_of, self._copies_of_others))

    def _is_known(self, stack: str) -> bool:
        return (
            stack in self.state.stacks
            or bool(self.state.services_labelled(f"{STACK_LABEL}={stack}"))
            or self.state.clone_named(stack) is not None
            or stack in self._reserved
            or stack in self._stacks_of_volumes
        )

    @cached_property
    def _reserved(self) -> frozenset[str]:
        """Stacks that credentials name: their volumes and images outlive their services."""
        credentials = self.state.credentials.values()
        named = (stack for one in credentials for stack in one.rights.stacks)
        return frozenset((*named, *self.caller.scope.other_stacks))
