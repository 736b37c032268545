"""Warnings about task templates that the API accepts, as Docker's does, and that nodes reject or ignore. Pure."""

from collections.abc import Iterator
from typing import Final

from common.labels.table import Target
from common.labels.validation import misplaced_labels
from common.model.container_spec import LOG_DRIVERS, VOLUME_DRIVERS, ContainerSpec, MountType
from common.model.task import TaskSpec
from common.text.warning_lists import first_warnings

WARNINGS_MAX: Final = 8
_QUOTED_MAX: Final = 100


def unsupported_warnings(spec: TaskSpec) -> list[str]:
    """A warning for each setting that no node supports and each misplaced label, with what to use instead."""
    found = list(dict.fromkeys(_unsupported_fields(spec)))
    container = spec.container_spec
    if not found and not (container and (container.labels or container.mounts)):
        return []
    misplaced = dict.fromkeys(first_warnings(_misplaced_labels(spec), WARNINGS_MAX))
    rejected = [
        f"no node can run a task with {setting} {value[:_QUOTED_MAX]!r}: {advice}"
        for setting, value, advice in found
    ]
    return [*first_warnings(rejected, WARNINGS_MAX), *misplaced]


def _misplaced_labels(spec: TaskSpec) -> Iterator[str]:
    container = spec.container_spec or ContainerSpec()
    yield from misplaced_labels(container.labels, Target.CONTAINER)
    for mount in container.mounts:
        if mount.volume_options is not None:
            yield from misplaced_labels(mount.volume_options.labels, Target.MOUNT)


def _unsupported_fields(spec: TaskSpec) -> Iterator[tuple[str, str, str]]:
    if spec.log_driver is not None and spec.log_driver.name not in ("", *LOG_DRIVERS):
        yield "log driver", spec.log_driver.name, f"use one of {', '.join(LOG_DRIVERS)}"
    container = spec.container_spec or ContainerSpec()
    if container.isolation not in ("", "default"):
        yield "isolation", container.isolation, "Linux supports only default"
    if container.dir and not container.dir.startswith(("/", "{{")):
        yield "working directory", container.dir, "use an absolute path"
    for mount in container.mounts:
        driver = mount.volume_options.driver_config if mount.volume_options else None
        if mount.type is MountType.VOLUME and driver and driver.name not in VOLUME_DRIVERS:
            advice = "volume plugins are not supported; the local driver can mount NFS and CIFS"
            yield "volume driver", driver.name, advice
