"""The settings that a service of a stack gets from its routes and volumes. Pure."""

from collections.abc import Sequence

from common.model.service import Service, ServiceSpec
from common.model.stack import STACK_LABEL, Member, Release, SavedSettings
from manager.orchestrator.label_settings import Merged
from manager.services.stacks import removals, successors
from manager.services.stacks.history import pending_release_id
from manager.store.changes import Change, Delete, Update
from manager.store.state import State


def from_files(state: State, spec: ServiceSpec, before: Service | None) -> Merged:
    """The spec that a deploy stores."""
    stack = spec.labels.get(STACK_LABEL, "")
    records = removals.records_of(state, stack)
    return successors.deployed(state, records, spec, before, pending_release_id(state, stack, {}))


def from_release(
    state: State, target: Release, member: Member, spec: ServiceSpec
) -> tuple[Merged, tuple[str, ...] | None]:
    """The spec that a rollback stores, and its ``file_settings``."""
    if service := state.service_holding_name(member.name):
        return successors.returned(state, target, spec, service)
    return successors.recreated(state, target, spec) or (Merged(spec), member.file_settings)


def remembered(state: State, changes: Sequence[Change]) -> list[Change]:
    """The further changes for an entry that writes services of one stack: at most an update of that stack."""
    records: list[SavedSettings] = []
    stack = ""
    for change in changes:
        match change:
            case Update(object=Service(id=key)) | Delete(table="service", id=key):
                before = state.services[key]
            case _:
                continue
        stack = stack or before.spec.labels.get(STACK_LABEL, "")
        release_id = pending_release_id(state, stack, {})
        if isinstance(change, Update) and isinstance(change.object, Service):
            records += removals.of_update(state, before, change.object, release_id)
        else:
            records += removals.of_removal(state, [before], release_id)
    return removals.stored(state, stack, records)
