"""The specs with volumes that a rollback can return to, and the keys under which indexes find them. Pure."""

from collections.abc import Container, Iterable, Iterator
from typing import Final

from common.model.service import Service
from common.model.stack import Release
from common.services.revisions import revisions_of
from common.services.service_volumes import mounts_volumes, node_volumes_of_service, volume_keys

NAMED_AFTER_NODE: Final = "{{.Node}}"
"""The key of all specs with a volume whose name depends on the node."""


def earlier_services(service: Service) -> Iterator[Service]:
    """The service as each of its kept revisions had it, newest first."""
    for revision in reversed(revisions_of(service)):
        if revision.spec is not None and mounts_volumes(revision.spec.task_template):
            yield Service(id=service.id, spec=revision.spec)


def released_services(release: Release, skipped: Container[str] = ()) -> Iterator[Service]:
    """The services that a rollback to the release restores, without the ``skipped`` names."""
    for member in release.members:
        if member.name not in skipped and member.spec and mounts_volumes(member.spec.task_template):
            yield Service(id=member.service_id, spec=member.spec)


def kept_volume_keys(service: Service) -> set[str]:
    """The keys of the volumes in the current spec and in all kept revisions."""
    current = (service,) if mounts_volumes(service.spec.task_template) else ()
    return _keys((*current, *earlier_services(service)))


def release_volume_keys(release: Release) -> set[str]:
    """The keys of the volumes in the saved specs of a release."""
    return _keys(released_services(release))


def _keys(services: Iterable[Service]) -> set[str]:
    keys: set[str] = set()
    for service in services:
        keys.update(volume_keys(service))
        if node_volumes_of_service(service):
            keys.add(NAMED_AFTER_NODE)
    return keys
