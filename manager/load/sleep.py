"""Scale to zero: decides when an idle service stops its tasks. Pure."""

from collections.abc import Collection

from common.model.service import Outcome, Service
from common.model.task import Task
from common.services.revisions import current_revision, is_unfinished
from common.services.scaling import sleep_after_seconds
from manager.load.view import Load


def falls_asleep(service: Service, serving: Collection[Task], load: Load, now: float) -> bool:
    """Sleep must hide neither a release that is not verified, nor a service that cannot run."""
    seconds = sleep_after_seconds(service.spec)
    is_verified = current_revision(service).outcome is not Outcome.PENDING
    if seconds is None or not serving or not is_verified or is_unfinished(service):
        return False
    changed_at = max(service.updated_at, *(task.running_at for task in serving))
    return min(load.idle_seconds, now - changed_at) >= seconds
