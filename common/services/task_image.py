"""The image that a task runs: its spec's, pinned to the digest of its revision. Pure."""

from collections.abc import Mapping
from typing import Final

from common.model.container_spec import ContainerSpec
from common.model.task import Task
from common.services.depends_on import Condition, known_dependencies
from common.services.service_labels import PULL

BUILT_IMAGE: Final = "com.docker.compose.image"
"""A container's label with the id of its image, as ``docker compose`` sets it."""
_STACK_IMAGE: Final = "com.docker.stack.image"


def follows_tag(task: Task) -> bool:
    """Whether the label ``swarmd.pull`` leaves the meaning of the image's tag to each node."""
    return PULL in task.service_labels


def own_build(container: ContainerSpec, service_labels: Mapping[str, str]) -> str:
    """The id of the image that ``compose up`` has built for a service that waits for a migration; else "".

    The next build takes the tag, and must not start before its own migration has completed.
    """
    built = container.labels.get(BUILT_IMAGE, "")
    is_local = service_labels.get(PULL) == "never" and built.startswith("sha256:")
    if not is_local or service_labels.get(_STACK_IMAGE) != container.image:
        return ""
    found = known_dependencies(service_labels)
    return built if any(one.condition is Condition.COMPLETED for one in found) else ""


def task_image(task: Task) -> str:
    """The image to pull and run, such as "web:1@sha256:…"; "" if the task has no container."""
    container = task.spec.container_spec
    if container is None:
        return ""
    if follows_tag(task):
        return own_build(container, task.service_labels) or container.image
    if not task.image_digest or "@" in container.image:
        return container.image
    return f"{container.image}@{task.image_digest}"
