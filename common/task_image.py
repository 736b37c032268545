"""The image that a task runs: its spec's, pinned to the digest of its revision. Pure."""

from common.model.task import Task
from common.service_labels import PULL


def follows_tag(task: Task) -> bool:
    """Whether the label ``swarmd.pull`` leaves the meaning of the image's tag to each node."""
    return PULL in task.service_labels


def task_image(task: Task) -> str:
    """The image to pull and run, such as "web:1@sha256:…"; "" if the task has no container."""
    container = task.spec.container_spec
    if container is None:
        return ""
    if not task.image_digest or "@" in container.image or follows_tag(task):
        return container.image
    return f"{container.image}@{task.image_digest}"
