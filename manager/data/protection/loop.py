"""The controller that keeps ``Service.protection`` true. Its decision is loaded once a stack is protected."""

from collections.abc import Iterable
from dataclasses import replace

from common.model.cluster import Cluster
from common.model.node import Node
from common.model.service import Service
from common.model.stack import Stack
from common.model.volume import VolumeCopy
from common.services.revisions import has_earlier_tasks
from common.services.service_volumes import mounts_volumes
from manager.store.changes import Update
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.store.watch import Changed
from manager.volumes.claims import has_options


class ProtectionLoop:
    """Its key is the name of a stack. The API and rollbacks derive the same for the services that they write."""

    name = "stack protection"
    kinds = (Cluster, Node, Service, Stack, VolumeCopy)
    settle_seconds = 0.0

    def keys(self, state: State) -> Iterable[str]:
        """The stacks that are protected, or still protect a service."""
        return sorted({*state.protected_stacks.keys(), *state.services_by_protection.keys()})

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """The stacks that may gain or lose a volume or a service; all after a change of the nodes or the heartbeat."""
        item = changed.new or changed.old
        if not (state.protected_stacks.keys() or isinstance(item, Stack | Service)):
            return ()
        if _outline(changed.old) == _outline(changed.new):
            return ()
        match item:
            case Stack(id=name):
                return (name,)
            case Service():
                both = (one for one in (changed.old, changed.new) if isinstance(one, Service))
                return _stacks_near(state, both)
            case VolumeCopy(name=name):
                return _stacks_near(state, state.volumes.services_mounting(name))
            case _:
                return list(state.protected_stacks.keys())

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:  # noqa: ARG002 - a Loop's
        """Updates the services that the stack covers, or has covered, and volumes that have no service to do so."""
        from manager.volumes.protected_services import Services  # noqa: PLC0415
        from manager.volumes.standby_settings import recorded  # noqa: PLC0415

        services = Services(state)
        ids = {one.id for one in state.services_by_protection.of(key)}
        ids.update(services.covered_by(key))
        derived = services.protections([state.services[one] for one in sorted(ids)])
        changes = (
            Update(object=replace(state.services[one], protection=wanted))
            for one, wanted in derived.items()
            if wanted != state.services[one].protection
        )
        copies = () if state.protected_stacks.of(key) else state.copies.values()
        ended = (recorded(state, one) for one in copies if one.standby_stack == key)
        idle = (Update(object=one) for one in ended if not one.standby_stack)
        return Decision(changes=(*changes, *idle))


def _outline(item: object) -> object:
    """What the derivation reads of an object; None if nothing."""
    match item:
        case Stack():
            return item.protection
        case Service() if item.protection or mounts_volumes(item.spec.task_template):
            return item.spec, item.protection, has_earlier_tasks(item)
        case VolumeCopy():
            return item.users, has_options(item), item.facts.stack if item.facts else ""
        case Cluster():
            return item.spec.dispatcher, item.features
        case Node():
            return item.spec, item.description
        case _:
            return None


def _stacks_near(state: State, services: Iterable[Service]) -> list[str]:
    if not state.protected_stacks.keys():
        return [one.protection.stack for one in services if one.protection]
    from manager.volumes.protected_services import Services  # noqa: PLC0415 - only with protection

    names = (name for one in services for name in Services(state).stacks_near(one))
    protected, protecting = state.protected_stacks, state.services_by_protection
    return [name for name in names if protected.of(name) or protecting.of(name)]
