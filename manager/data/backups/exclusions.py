"""Names the data that backups leave out. Pure."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from common.model.backup import Excluded
from common.model.container_spec import Mount, MountType
from common.model.service import Service
from common.services.backup_labels import is_backed_up
from common.services.service_volumes import depends_on_task
from common.text.plain_text import one_line
from manager.data.backups.coverage import covered_volumes, is_left_out
from manager.data.backups.dumps import why_not_dumped
from manager.store.state import State
from manager.volumes.claims import has_data, has_options, host_of
from manager.volumes.uncovered import uncovered_mounts

RECORDED_MAX: Final = 500
PATH_CHARS_MAX: Final = 256
"""These two bound the list in the record of a backup."""


def excluded_mounts(state: State) -> list[Excluded]:
    """What backups leave out of each service."""
    services = sorted(state.services.values(), key=lambda one: one.spec.name)
    expected = (service for service in services if not is_left_out(state, service, {}))
    return [one for service in expected for one in _of_service(state, service)]


def recorded_exclusions(state: State) -> tuple[Excluded, ...]:
    """All that a backup started now leaves out. If there are too many, the last entry counts the rest."""
    found = excluded_mounts(state)
    found += _other_copies(state, {one.source for one in found})
    if (more := len(found) - RECORDED_MAX) > 0:
        reason = f"{more} more, which `swarmctl backup status` or `volume ls --all-nodes` lists"
        found[RECORDED_MAX:] = [Excluded(service="", source="", target="", reason=reason)]
    return tuple(replace(one, source=_cut(one.source), target=_cut(one.target)) for one in found)


def _cut(path: str) -> str:
    return one_line(path[:PATH_CHARS_MAX])


def _of_service(state: State, service: Service) -> Iterator[Excluded]:
    name, container = service.spec.name, service.spec.task_template.container_spec
    if container is None or (service.job_status is not None and service.job_status.one_off):
        return
    uncovered = {mount.target: mount.kind for mount in uncovered_mounts(state, service)}
    for mount in container.mounts:
        if reason := uncovered.pop(mount.target, "") or _why_excluded(state, service, mount):
            yield Excluded(service=name, source=mount.source, target=mount.target, reason=reason)
    for path, kind in uncovered.items():
        yield Excluded(service=name, source="", target=path, reason=kind)
    if reason := why_not_dumped(state, service):
        yield Excluded(service=name, source="dump command", target="", reason=reason)


def _other_copies(state: State, named: set[str]) -> Iterator[Excluded]:
    """Every copy with data that is neither saved nor ``named`` as a mount, whatever the rules of coverage are."""
    covered = {(volume.name, volume.node_id) for volume in covered_volumes(state)}
    for copy in sorted(state.copies.values(), key=lambda one: (one.name, one.node_id)):
        is_known = copy.name in named or (copy.name, copy.node_id) in covered
        if has_data(copy) and not (is_known or copy.clone_id):
            yield Excluded(
                service="",
                source=f"{copy.name} on {host_of(state, copy)}",
                target="",
                reason="stale copy" if copy.stale else "no service with backups uses this copy",
            )


def _why_excluded(state: State, service: Service, mount: Mount) -> str:
    if mount.type is not MountType.VOLUME:
        return ""
    options = mount.volume_options
    driver = options.driver_config if options else None
    reasons = {
        "excluded by label": not is_backed_up(
            service.spec.labels, options.labels if options else {}
        ),
        "its name depends on the task": depends_on_task(mount.source),
        "volume with driver options": bool(driver and driver.options)
        or any(map(has_options, state.volumes.named(mount.source))),
    }
    return next((reason for reason, applies in reasons.items() if applies), "")
