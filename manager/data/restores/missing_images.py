"""The images that a swarm restore could not load, and that services still lack."""

from common.model.backup import ImageBackup
from common.model.restore import Restore
from common.model.service import Service
from common.services.revisions import current_revision
from manager.orchestrator.spec_changes import image_of
from manager.store.state import State
from manager.volumes.claims import has_had_container


def missing_images(state: State, restore: Restore) -> list[ImageBackup]:
    """An image is no longer missing once it is loaded again, or no service's current revision needs it."""
    return [one for one in restore.missing_images if _is_missing(state, restore, one)]


def _is_missing(state: State, restore: Restore, image: ImageBackup) -> bool:
    tags = filter(None, map(state.image_tags.get, image.tags))
    if any(tag.digest == image.digest and tag.set_at > restore.created_at for tag in tags):
        return False
    users = [service for service in state.services.values() if _uses(service, image)]
    tasks = (task for service in users for task in state.tasks_of_service(service.id))
    has_run = any(task.node_id in state.nodes and has_had_container(task) for task in tasks)
    return bool(users) and not has_run


def _uses(service: Service, image: ImageBackup) -> bool:
    named = image_of(service.spec)
    if image.id:
        return named == image.id
    return image.digest in (named.partition("@")[2], current_revision(service).image.digest)
