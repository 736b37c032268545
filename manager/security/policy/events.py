"""Decides which events a ``deploy`` credential sees. Pure.

An event may be about an object that is gone, and a worker has no state: then the name decides.
"""

from typing import Final

from common.access.caller import Caller
from common.access.grants import Grant
from common.events import Event
from common.images.reference import is_image_reference, parse_reference
from manager.security.policy.ownership import Ownership
from manager.store.kinds import KINDS, StoredObject
from manager.store.state import State

_NO_STATE: Final = State()


def is_visible(state: State | None, caller: Caller, event: Event) -> bool:
    """Whether the event is about a node, or about something that the caller may see."""
    ownership = Ownership(state or _NO_STATE, caller)
    known, attributes = ownership.state, event.attributes
    name = attributes.get("name", "")
    match event.type:
        case "node":
            return True
        case "container":
            service_id = attributes.get("com.docker.swarm.service.id", "")
            service = attributes.get("com.docker.swarm.service.name", "")
            task_id = attributes.get("com.docker.swarm.task.id", "")
            is_task = bool(task_id) and name.endswith(f".{task_id}")
            return is_task and (
                task_id in caller.scope.tasks
                or _sees(ownership, known.services.get(service_id), service)
            )
        case "service" | "secret" | "config" | "network":
            is_about_container = "container" in attributes  # it may be another stack's
            found = known.table(KINDS[event.type].model).get(event.actor_id)
            return not is_about_container and _sees(ownership, found, name)
        case "volume":
            is_shared = "container" in attributes and ownership.has(Grant.VOLUME, event.actor_id)
            return not is_shared and ownership.sees_volume(event.actor_id)
        case "image":
            return is_image_reference(name) and ownership.may_use_image(parse_reference(name))
        case _:
            return False


def _sees(ownership: Ownership, found: StoredObject | None, name: str) -> bool:
    return ownership.owns_name(name) if found is None else ownership.sees(found)
