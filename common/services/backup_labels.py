"""Labels that control how the volumes of a service are backed up. Pure."""

from collections.abc import Mapping
from typing import Final

from common.labels import table
from common.labels.values import boolean_or
from common.model.backup import Consistency

FREEZE_SECONDS: Final = 60.0
STOP_SECONDS: Final = 600.0
"""The longest freeze and the longest stop of a service without the label ``swarmd.backup.timeout``."""


def is_backed_up(service_labels: Mapping[str, str], mount_labels: Mapping[str, str]) -> bool:
    """Whether backups include the volume of a mount. The mount's label overrides the service's."""
    name = table.BACKUP.name
    return boolean_or(mount_labels.get(name, service_labels.get(name, "")), default=True)


def consistency_of(labels: Mapping[str, str]) -> Consistency:
    """The mode of a service with these labels."""
    if dump_command(labels):
        return Consistency.DUMP
    is_stopped = labels.get(table.BACKUP_MODE.name) == Consistency.STOP
    return Consistency.STOP if is_stopped else Consistency.FREEZE


def dump_command(labels: Mapping[str, str]) -> str:
    """The shell command whose output is saved; "" if there is none."""
    return labels.get(table.BACKUP_DUMP.name, "").strip()


def freeze_seconds(labels: Mapping[str, str]) -> float:
    """How long the service may stay frozen."""
    return _timeout(labels) or FREEZE_SECONDS


def stop_seconds(labels: Mapping[str, str]) -> float:
    """How long the service may stay stopped, in addition to its stop grace period."""
    return _timeout(labels) or STOP_SECONDS


def _timeout(labels: Mapping[str, str]) -> float:
    try:
        return float(table.BACKUP_TIMEOUT.type.parse(labels[table.BACKUP_TIMEOUT.name]))
    except (KeyError, ValueError):  # release 0.1.0 stored labels without validation
        return 0.0
