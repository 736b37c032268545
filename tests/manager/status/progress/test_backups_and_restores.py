"""The status of backups and restores."""

from dataclasses import replace
from typing import Any

import pytest

from common.errors import NotFoundError
from common.model.backup import (
    Backup,
    BackupOutcome,
    BackupPart,
    BackupPhase,
    ImageBackup,
    PartPhase,
    PartProgress,
    PartVolume,
    VolumeBackup,
)
from common.model.restore import (
    LostNode,
    Restore,
    RestorePhase,
    RestoreProgress,
    RestoreSource,
    RestoreStage,
    VolumeRestore,
)
from common.operation import BYTES, Row, Status
from manager.status.progress.backups import ROWS_MAX, backup_status
from manager.status.progress.kind import Query
from manager.status.progress.restores import BLOCKED_SECONDS, restore_status
from tests.support.builders import NOW, service
from tests.support.volume_builders import tracking

SAVED = VolumeBackup(
    name="db",
    series="s",
    node_name="n1",
    snapshot_id="x",
    size_bytes=2000,
    added_bytes=10,
    held_seconds=0.5,
)
LOST = VolumeBackup(name="wal", series="t", error="n2 is down")


def backup(outcome: str, phase: str, *parts: BackupPart, **fields: Any) -> Status:
    found = Backup(
        id="b1",
        repository="/r",
        started_at=NOW - 3,
        ended_at=NOW,
        outcome=BackupOutcome(outcome),
        phase=BackupPhase(phase),
        **fields,
    )
    return backup_status(tracking(found, *parts), Query("b1", NOW), NOW)


@pytest.mark.parametrize(
    ("outcome", "phase", "fields", "expected"),
    [
        ("running", "preparing", {}, "running: "),
        ("complete", "retention", {}, "running: "),
        ("complete", "ended", {"volumes": (SAVED,)},
         "succeeded: Backup b1 is complete: the state, 0 images and 1 volume, 2kB in 3s"),
        ("partial", "ended", {"volumes": (SAVED, LOST)}, "failed: backup b1 is partial:\n  volume wal: n2 is down"),
        ("failed", "ended", {"error": "wrong password"}, "failed: backup b1 failed:\n  wrong password"),
        ("failed", "ended", {"error": "cancelled", "is_expired": True}, "failed: backup b1 failed:\n  cancelled"),
    ],
)  # fmt: skip
def test_only_a_complete_backup_succeeds(outcome, phase, fields, expected) -> None:
    status = backup(outcome, phase, **fields)
    assert f"{status.state}: {status.reason}" == expected


def test_a_failed_retention_is_only_a_warning() -> None:
    status = backup("complete", "ended", retention_error="locked")
    assert (status.state, status.warnings) == (
        "succeeded",
        ("old backups were not removed: locked",),
    )


def test_a_backup_shows_transfers_and_saved_volumes() -> None:
    part = BackupPart(
        id="p1",
        backup_id="b1",
        node_id="n1",
        volumes=(PartVolume(name="db", series="s"),),
        phase=PartPhase.COPYING,
        progress=PartProgress(bytes_done=1, bytes_total=2),
    )
    queued = replace(part, id="p2", phase=PartPhase.WAITING)
    assert backup("running", "volumes", part, queued).rows == (
        Row("backup b1", "saving the volumes"),
        Row("db on n1", "copying", done=1, total=2, unit=BYTES),
    )
    (row,) = backup("complete", "ended", volumes=(SAVED,)).rows
    assert row[:2] == ("db on n1", "saved 2kB, 10B new, frozen for 0.50s")
    assert len(backup("complete", "ended", volumes=(SAVED,) * 2000).rows) == ROWS_MAX


SOURCE = RestoreSource(backup_id="b1", volume="saved", series="s", snapshot_id="x", size_bytes=2000)
ACTIVE = Restore(id="r1", backup_id="b1", repository="/r")
ENDED = replace(ACTIVE, ended_at=NOW)
SWARM, RESTORED = replace(ACTIVE, is_swarm=True), replace(ENDED, is_swarm=True)


def volume(phase: str, name: str = "db", **fields: Any) -> VolumeRestore:
    fields = {
        "id": name,
        "node_id": "n1",
        "source": replace(SOURCE, volume=f"old-{name}"),
        **fields,
    }
    return VolumeRestore(restore_id="r1", name=name, phase=RestorePhase(phase), **fields)


def restore(*objects: Any, after: float = 0.0, names: str = "") -> Status:
    return restore_status(tracking(*objects), Query("r1", NOW, {"volumes": names}), NOW + after)


BLOCKED = volume("waiting", "wal", is_blocked=True, waits_for="the backup lacks it")
IMAGE = ImageBackup(name="web", digest="sha256:1", id="sha256:1")
IN_PLACE = "succeeded: Restored volume db on node n1 from backup b1"
CASES: dict[str, tuple[list[Any], dict[str, Any], str]] = {
    "it is downloading": ([ACTIVE, volume("fetching")], {}, "running: "),
    "its end is not stored yet": ([ACTIVE, volume("done")], {}, "running: "),
    "it has ended": ([ENDED, volume("done")], {}, IN_PLACE),
    "it has failed": (
        [replace(ENDED, error="disk full"), volume("failed")], {},
        "failed: the restore failed: disk full; no volume was changed",
    ),
    "it has failed while installing": (
        [replace(ENDED, error="n1 is down"), volume("failed", may_be_installed=True)], {},
        "failed: the restore failed: n1 is down; db may have the backup's data",
    ),
    "it has ended without a volume": ([ENDED, volume("failed")], {}, "failed: the restore is incomplete"),
    "blocked for a moment": ([SWARM, BLOCKED], {"after": 2}, "running: "),
    "blocked recently": ([SWARM, replace(BLOCKED, updated_at=NOW + 9)], {"after": 10}, "running: "),
    "blocked beside a download": ([SWARM, BLOCKED, volume("fetching")], {"after": 10}, "running: "),
    "blocked": (
        [SWARM, BLOCKED, volume("done")], {"after": 3},
        "paused: the restore is incomplete, and the tasks of these volumes wait:\n  wal: the backup lacks it\n",
    ),
    "another volume is blocked": ([SWARM, BLOCKED, volume("done")], {"names": "db"}, IN_PLACE),
    "by its name in the backup": ([SWARM, BLOCKED, volume("done")], {"names": "old-db"}, IN_PLACE),
    "a volume was skipped": (
        [RESTORED, volume("skipped")], {}, "succeeded: Restored the swarm from backup b1, without db",
    ),
    "an image is missing": (
        [replace(RESTORED, missing_images=(IMAGE,)), service(image="sha256:1")], {},
        "failed: the backup lacks sha256:1: load",
    ),
}  # fmt: skip


@pytest.mark.parametrize("case", CASES)
def test_a_restore_succeeds_only_with_the_data_in_place(case: str) -> None:
    objects, options, expected = CASES[case]
    status = restore(*objects, **options)
    assert f"{status.state}: {status.reason}".startswith(expected)


def test_a_blocked_restore_is_judged_again_without_a_change() -> None:
    assert restore(SWARM, BLOCKED).look_again_at == NOW + BLOCKED_SECONDS


def test_names_that_a_restore_lacks_are_no_success() -> None:
    with pytest.raises(NotFoundError):
        restore(SWARM, BLOCKED, names="other")


def test_a_restore_shows_each_volume() -> None:
    lost = (LostNode(id="l1", name="w1"), LostNode(id="l2", name="w2"))
    status = restore(
        replace(SWARM, lost_nodes=lost, stopped_at=NOW),
        volume("fetching", lost_node_id="l1", progress=RestoreProgress(bytes_done=9000)),
        volume("waiting", id="v2", lost_node_id="l2", node_id="", waits_for="waits for w2"),
        volume("fetching", "wal", progress=RestoreProgress(stage=RestoreStage.STAGED)),
    )
    assert status.rows == (
        Row("db@w1 on n1", "downloading", done=2000, total=2000, unit=BYTES),
        Row("db@w2", "waits for w2"),
        Row("wal on n1", "stopping its tasks"),
    )
