"""Reports the ``VOLUME`` paths of a task's image. Only its node knows them for every image and platform."""

from collections.abc import Callable
from dataclasses import replace

from common.model.task import IMAGE_VOLUME_CHARS_MAX, IMAGE_VOLUMES_MAX, TaskStatus
from common.system.limit_log import limited
from worker.containers.record import Container


def with_image_volumes(find: Callable[[str], Container | None], status: TaskStatus) -> TaskStatus:
    """Applied to each report, so that it also covers the tasks that an earlier release has started."""
    reported = status.container_status
    if reported is None or (container := find(reported.container_id)) is None:
        return status
    requested = {mount.target for mount in container.config.spec.mounts}
    paths = tuple(
        point.destination[:IMAGE_VOLUME_CHARS_MAX]
        for point in container.mounts
        if point.name and point.destination not in requested
    )
    if not paths:
        return status
    what = f"VOLUME paths of image {container.config.spec.image} are named in warnings"
    reported = replace(reported, image_volumes=limited(paths, IMAGE_VOLUMES_MAX, what))
    return replace(status, container_status=reported)
