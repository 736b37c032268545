"""The manifest of a backup as JSON."""

import json
from dataclasses import replace

import pytest

from common.errors import InvalidInputError
from common.model.backup import BackupOutcome, ImageBackup, VolumeBackup
from common.model.volume import VolumeUser
from common.restic.manifest import Manifest, pack_manifest, parse_manifest

DB = VolumeBackup(
    name="db", series="db", users=(VolumeUser(service="db", slot=1),), snapshot_id="a" * 64
)
MANIFEST = Manifest(
    id="b1",
    swarm_id="s1",
    started_at=1000.5,
    ended_at=1010.0,
    state_snapshot_id="c" * 64,
    volumes=(DB,),
    images=(ImageBackup(name="docker.io/library/web", digest="sha256:1", snapshot_id="d" * 64),),
    keys={"db": "secret-key"},
)


def test_a_manifest_reads_as_it_was_written() -> None:
    assert parse_manifest(pack_manifest(MANIFEST)) == MANIFEST
    assert "secret-key" not in repr(MANIFEST)


def test_a_missing_volume_makes_it_partial() -> None:
    partial = replace(MANIFEST, volumes=(replace(DB, snapshot_id="", error="node w1 is down"),))
    assert (MANIFEST.outcome, partial.outcome) == (BackupOutcome.COMPLETE, BackupOutcome.PARTIAL)
    assert json.loads(pack_manifest(partial))["Outcome"] == "partial"


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"", "not the manifest"),
        (b"[]", "not the manifest"),
        (b'{"Format": 2}', "has format 2"),
        (b'{"Format": 1}', "backup.json"),
    ],
)
def test_other_files_are_refused(data: bytes, message: str) -> None:
    with pytest.raises(InvalidInputError, match=message):
        parse_manifest(data)
