"""Renders the revisions of a service and the state of its rollout."""

from collections import Counter
from collections.abc import Iterable
from typing import Any

from common.model.engine_json import render
from common.model.service import Outcome, Revision, Service
from common.model.task import Task
from common.services.revisions import revision_of_task, revisions_of, spec_of
from manager.api.render.objects import service_spec
from manager.cluster.clock.display import shown_date
from manager.orchestrator.history import digest_of
from manager.orchestrator.slots import is_running
from manager.orchestrator.spec_changes import image_of

Json = dict[str, Any]


def render_revisions(service: Service, tasks: Iterable[Task], *, with_specs: bool) -> list[Json]:
    """The history of a service, oldest first."""
    found = (revision_of_task(service, task) for task in tasks if is_running(task))
    running = Counter(revision.number for revision in found if revision is not None)
    return [
        _revision(service, revision)
        | {"RunningTasks": running[revision.number]}
        | ({"Spec": service_spec(spec_of(service, revision))} if with_specs else {})
        for revision in revisions_of(service)
    ]


def _revision(service: Service, revision: Revision) -> Json:
    spec = spec_of(service, revision)
    awaits_dependencies = revision.awaits_dependencies and revision.spec is None
    return {
        "Revision": revision.number,
        "Current": revision.spec is None,
        "CreatedAt": shown_date(revision.created_at),
        "Image": image_of(spec),
        "Digest": digest_of(spec, revision.image),
        "Platforms": [render(platform) for platform in revision.image.platforms],
        "Message": revision.message,
        "Outcome": (Outcome.PENDING if awaits_dependencies else revision.outcome).value,
        "Reason": "waiting for its dependencies" if awaits_dependencies else revision.reason,
        "Restores": revision.restores,
        "Author": revision.author,
        "Commit": revision.commit,
    }
