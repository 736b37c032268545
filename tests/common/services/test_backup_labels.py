"""The labels that control the backup of a service."""

import pytest

from common.model.backup import Consistency
from common.services.backup_labels import consistency_of, freeze_seconds, is_backed_up, stop_seconds

OFF, ON = {"swarmd.backup": "False"}, {"swarmd.backup": "true"}


@pytest.mark.parametrize(
    ("service", "mount", "expected"),
    [({}, {}, True), (OFF, {}, False), ({}, OFF, False), (OFF, ON, True), (ON, OFF, False)],
)
def test_a_mount_overrides_its_service(service, mount, expected) -> None:
    assert is_backed_up(service, mount) is expected


@pytest.mark.parametrize(
    ("labels", "expected"),
    [
        ({}, (Consistency.FREEZE, 60, 600)),
        (
            {"swarmd.backup.mode": "stop", "swarmd.backup.timeout": "2m"},
            (Consistency.STOP, 120, 120),
        ),
        ({"swarmd.backup.dump": "pg_dumpall"}, (Consistency.DUMP, 60, 600)),
        ({"swarmd.backup.dump": " ", "swarmd.backup.timeout": "x"}, (Consistency.FREEZE, 60, 600)),
    ],
)
def test_the_mode_and_its_limits(labels, expected) -> None:
    assert (consistency_of(labels), freeze_seconds(labels), stop_seconds(labels)) == expected
