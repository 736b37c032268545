"""What an agent learns about a backup, and what its reports change, also those of a hostile one."""

from dataclasses import replace

import pytest

from common.encoding.codec import encode
from common.model.backup import (
    CONFIG_ID,
    Backup,
    BackupConfig,
    BackupPart,
    BackupSpec,
    PartPhase,
    PartProgress,
    PartStage,
    PartVolume,
    SavedVolume,
)
from common.model.secret import Secret, SecretSpec
from common.restic.layout import derive_root_key, volume_key
from manager.dispatcher.assignments.backup_parts import PartAssigner
from manager.dispatcher.backup_reports import part_updates
from tests.support.builders import applied
from tests.support.volume_builders import tracking

PART = BackupPart(
    id="p",
    version=1,
    backup_id="b",
    node_id="n1",
    volumes=(PartVolume(name="db", series="db-1"),),
    phase=PartPhase.COPYING,
)
DB = SavedVolume(name="db", snapshot_id="a" * 64)
SAVED = PartProgress(stage=PartStage.SAVED, volumes=(DB,))


def recorded(progress, part=PART, node_id="n1"):
    state = tracking(part)
    updates = part_updates(state, node_id, {"p": progress, "unknown": progress})
    return applied(state, [update.change(state) for update in updates]).backup_parts["p"].progress


def test_only_the_node_of_an_assigned_part_reports_and_only_once() -> None:
    assert recorded(SAVED) == SAVED
    assert recorded(SAVED, node_id="n2") == PartProgress()
    assert recorded(SAVED, replace(PART, phase=PartPhase.WAITING)) == PartProgress()
    assert recorded(PartProgress(), replace(PART, progress=SAVED)) == SAVED
    assert recorded(SAVED, replace(PART, progress=PartProgress(error="x"))).error == "x"


@pytest.mark.parametrize(
    "volumes",
    [
        (),
        (DB, DB),
        (replace(DB, name="other"),),
        (replace(DB, snapshot_id=""),),
        (replace(DB, snapshot_id="--help"),),
        (replace(DB, dump_snapshot_id="latest"),),
        (replace(DB, labels={"a": "x" * 10_000}),),
    ],
)
def test_an_invalid_result_fails_the_part(volumes) -> None:
    found = recorded(replace(SAVED, volumes=volumes))
    assert (found.stage, found.volumes, bool(found.error)) == (PartStage.COPYING, (), True)


def test_a_result_before_the_stop_fails_the_part() -> None:
    assert "before the services had stopped" in recorded(SAVED, replace(PART, stops=("s",))).error


def test_numbers_and_text_are_bounded() -> None:
    wild = PartProgress(bytes_done=-1, frozen_seconds=float("nan"), volumes=(DB,) * 1000)
    assert recorded(wild) == PartProgress()
    assert len(recorded(PartProgress(error="x" * 10**6)).error) < 10**4


async def test_a_node_gets_only_the_keys_of_its_assigned_volumes() -> None:
    other = replace(PART, volumes=(PartVolume(name="other", series="other-1"),))
    state = tracking(
        Secret(id="s", version=1, spec=SecretSpec(name="key", data=b"secret\n")),
        BackupConfig(
            id=CONFIG_ID, version=1, spec=BackupSpec(repository="/r", password_secret_id="s")
        ),
        Backup(id="b", version=1, repository="/r", started_at=0.0),
        PART,
        replace(other, id="elsewhere", node_id="n2"),
        replace(other, id="later", phase=PartPhase.WAITING),
    )
    assigner = PartAssigner()
    assert not assigner.is_prepared(state)
    await assigner.prepare(state)
    [part] = assigner.parts(state, "n1")
    root = derive_root_key("secret")
    assert {name: (one.location, one.password) for name, one in part.repositories.items()} == {
        "db": ("/r/volume-db-1", volume_key(root, "db-1"))
    }
    assert b"secret" not in encode(part)
    assert root not in encode(part)


@pytest.mark.parametrize(("has_comments", "value"), [(True, "our"), (False, "our #1 shop")])
async def test_a_node_gets_the_environment_as_the_storage_accepts_it(has_comments, value) -> None:
    spec = BackupSpec(
        repository="/r", password_secret_id="s", env_secret_id="e", env_has_comments=has_comments
    )
    state = tracking(
        Secret(id="s", version=1, spec=SecretSpec(name="key", data=b"secret")),
        Secret(id="e", version=1, spec=SecretSpec(name="env", data=b"B2_ACCOUNT_KEY=our #1 shop")),
        BackupConfig(id=CONFIG_ID, version=1, spec=spec),
        Backup(id="b", version=1, repository="/r", started_at=0.0),
        PART,
    )
    assigner = PartAssigner()
    await assigner.prepare(state)
    [part] = assigner.parts(state, "n1")
    assert part.repositories["db"].environment == {"B2_ACCOUNT_KEY": value}
