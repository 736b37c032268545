"""What prevents a restore point or a rewind now. The request and each step before the commit check it. Pure."""

from collections.abc import Iterator

from common.model.standby import Standby
from common.model.volume import VolumeCopy
from common.services.jobs import stack_of
from manager.data.rewinds.points import standbys_with_points
from manager.store.state import State
from manager.volumes.claims import has_options, is_missing, is_node_lost, name_of_node
from manager.volumes.locks import is_being_recovered, running_writers
from manager.volumes.standbys import source_copies, standbys_of, wants_standby


def protected_copies(state: State, stack: str) -> list[VolumeCopy]:
    """The volumes of the stack's services that are to have restore points."""
    names = (service.spec.name for service in state.services_by_protection.of(stack))
    copies = {copy.id: copy for name in names for copy in state.volumes.of_service(name)}.values()
    return [
        copy
        for copy in copies
        if copy.facts and not has_options(copy) and wants_standby(state, copy)
    ]


def why_no_point(state: State, stack: str) -> str:
    """Why the present data cannot become a restore point; "" if it can."""
    standbys = standbys_with_points(state, stack)
    covered = {
        copy.id for item in standbys if item.is_complete for copy in source_copies(state, item)
    }
    for copy in protected_copies(state, stack):
        if copy.id not in covered:
            return f"volume {copy.name} has no complete standby that keeps restore points"
    for key in (key for standby in standbys for key in (standby.source_id, standby.target_id)):
        if is_node_lost(state, key):
            return f"node {name_of_node(state, key)} is down"
    return ""


def why_no_rewind(state: State, stack: str) -> str:
    """Why the volumes cannot be rewound now; "" if they can."""
    found = (why for item in standbys_with_points(state, stack) for why in _refusals(state, item))
    return why_no_point(state, stack) or next(found, "")


def _refusals(state: State, standby: Standby) -> Iterator[str]:
    copies = source_copies(state, standby)
    if standby.joining or len(copies) < len(standby.volumes):
        yield f"the standby of volume {standby.names[0]} is adapting to other volumes: try again afterwards"
    if standby.has_committed_rewind:
        yield f"the standby of volume {standby.names[0]} has not finished the previous rewind"
    parts = state.backup.assigned_to(standby.source_id)
    for copy in copies:
        doing = {
            "being recovered": standby.activation
            or is_missing(copy)
            or is_being_recovered(state, copy),
            "being moved": copy.move_id,
            "being restored": any(not item.is_finished for item in state.restore.named(copy.name)),
            "being backed up": any(
                item.name == copy.name for part in parts for item in part.volumes
            ),
            "getting a new standby": standbys_of(state, copy)[1:],
        }
        yield from (
            f"volume {copy.name} is {what}: try again afterwards" for what in doing if doing[what]
        )
        for task in running_writers(state, copy.node_id, (copy.name,)):
            service = state.services.get(task.service_id)
            if service and stack_of(service) != standby.stack:
                yield f"service {service.spec.name} writes to volume {copy.name} from outside the stack: stop it first"
