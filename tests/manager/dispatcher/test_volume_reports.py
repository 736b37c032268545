"""What the volume reports of agents change, also those of a hostile one."""

from dataclasses import replace

import pytest

from common.model.restore import RestoreProgress
from common.model.standby import StandbyProgress
from common.model.volume import (
    MovePhase,
    MoveProgress,
    Staleness,
    StaleReason,
    TransferStage,
    VolumeFacts,
    VolumeMove,
)
from common.protocol.volume_messages import VolumeInventory
from manager.dispatcher.progress_reports import bounded, move_updates
from manager.dispatcher.volume_reports import inventory_updates
from manager.volumes.assignments import is_copied_to, volume_assignments
from tests.support.builders import applied, node, state_of, task
from tests.support.volume_builders import DB, copy, mounting, tracking

DATA = VolumeFacts(name="data", created_at=1.0, has_data=True)
MOVE = VolumeMove(id="m", version=1, volumes=("data",), source_id="n1", target_id="n2")
INSTALLED = MoveProgress(stage=TransferStage.INSTALLED)


def reported(state, node_id, *volumes, **fields):
    updates = inventory_updates(state, node_id, VolumeInventory(volumes=volumes, **fields))
    applied(state, [update.change(state) for update in updates])
    return {key: one.users for key, one in state.copies.items()}


def progressed(state, node_id, progress):
    updates = move_updates(state, node_id, {"m": progress, "x": progress})
    return applied(state, [update.change(state) for update in updates]).moves["m"].progress


def test_nothing_is_written_before_the_feature_is_enabled() -> None:
    assert reported(state_of([node("n1")]), "n1", DATA) == {}


def test_a_node_cannot_take_over_a_claim_by_reporting_the_name() -> None:
    assert reported(tracking(copy("n1", DB)), "n2", DATA) == {"data@n1": (DB,), "data@n2": ()}


def test_an_unchanged_inventory_writes_nothing() -> None:
    assert inventory_updates(tracking(copy("n1", DB)), "n1", VolumeInventory(volumes=(DATA,))) == []


@pytest.mark.parametrize(
    "facts",
    [
        replace(DATA, name="data@n1"),
        replace(DATA, name="\x1b[2J"),
        replace(DATA, name="x" * 256),
        replace(DATA, created_at=float("nan")),
        replace(DATA, options_digest="x" * 1000),
    ],
)
def test_invalid_volumes_are_ignored(facts) -> None:
    assert reported(tracking(), "n2", facts) == {}


def test_a_truncated_inventory_deletes_no_claim() -> None:
    state = tracking(copy("n1", DB), copy("n1", name="other"))
    assert reported(state, "n1", is_truncated=True) == {"data@n1": (DB,)}
    assert reported(state, "n1") == {}


def test_a_claim_stays_while_its_task_has_not_created_the_volume() -> None:
    db = mounting("data")
    state = tracking(db, task(of=db), copy("n1", DB, facts=None, is_created=False))
    assert reported(state, "n1") == {"data@n1": (DB,)}


@pytest.mark.parametrize("phase", [MovePhase.SYNCING, MovePhase.FAILED])
def test_an_installed_volume_is_no_copy_before_the_switch(phase) -> None:
    state = tracking(copy("n1", DB), replace(MOVE, phase=phase))
    assert reported(state, "n2", replace(DATA, move_id="m")) == {"data@n1": (DB,)}


PROGRESS = {
    "the target installs": ("n2", MovePhase.SYNCING, INSTALLED, INSTALLED),
    "not before the source is frozen": ("n2", MovePhase.COPYING, INSTALLED, MoveProgress()),
    "not after the end": ("n2", MovePhase.FAILED, INSTALLED, MoveProgress()),
    "the source reports no progress": ("n1", MovePhase.SYNCING, INSTALLED, MoveProgress()),
    "the source reports errors": (
        "n1",
        MovePhase.COPYING,
        MoveProgress(error="x"),
        MoveProgress(error="n1: x"),
    ),
    "a third node reports nothing": (
        "n3",
        MovePhase.COPYING,
        MoveProgress(error="x"),
        MoveProgress(),
    ),
}


@pytest.mark.parametrize(("node_id", "phase", "sent", "stored"), PROGRESS.values(), ids=PROGRESS)
def test_progress(node_id, phase, sent, stored) -> None:
    assert progressed(tracking(replace(MOVE, phase=phase)), node_id, sent) == stored


def test_the_progress_of_a_move_is_bounded_and_an_error_is_final() -> None:
    state = tracking(MOVE)
    wild = MoveProgress(bytes_done=-1, files_total=2**63)
    assert progressed(state, "n2", wild) == MoveProgress(files_total=2**52)
    (queued,) = move_updates(state, "n2", {"m": MoveProgress(bytes_done=1)})
    assert len(progressed(state, "n1", MoveProgress(error="x" * 10**6)).error) < 10**4
    assert queued.change(state) is None


def test_only_the_target_learns_the_image_and_only_while_it_copies() -> None:
    db = mounting("data")
    running = task(of=db)
    state = tracking(db, running, copy("n1", DB, move_id="m"), MOVE)
    images = {
        name: [
            image.image for move in volume_assignments(state, name).moves for image in move.images
        ]
        for name in state.nodes
    }
    assert images == {"n1": [], "n2": ["db:1"], "n3": []}
    assert [name for name in state.nodes if is_copied_to(state, running, name)] == ["n2"]
    ended = tracking(db, running, replace(MOVE, phase=MovePhase.FAILED))
    assert not is_copied_to(ended, running, "n2")


def test_the_volume_that_a_rollback_needs_is_protected() -> None:
    renamed = replace(mounting("other"), previous_spec=mounting("data").spec)
    (volume,) = volume_assignments(tracking(renamed, copy("n1", DB)), "n1").volumes
    assert (volume.name, volume.services) == ("data", ("db",))
    assert volume_assignments(tracking(mounting("other"), copy("n1", DB)), "n1").volumes == ()


def test_truncated_inventories_cannot_pile_up_records() -> None:
    state = tracking()
    for name in ("one", "two"):
        found = reported(state, "n2", replace(DATA, name=name, was_stale=True), is_truncated=True)
    assert found == {"two@n2": ()}


def test_a_stale_copy_stays_stale_while_it_is_missing_and_not_once_it_is_created_again() -> None:
    state = tracking(copy("n1", stale=Staleness(reason=StaleReason.MOVED, since=0, successor="n2")))
    reported(state, "n1", replace(DATA, is_missing=True))
    reported(state, "n1", DATA)
    assert state.copies["data@n1"].stale is not None
    reported(state, "n1", replace(DATA, created_at=2.0))
    assert state.copies["data@n1"].stale is None


def test_a_time_is_not_bounded_like_a_duration() -> None:
    assert bounded(RestoreProgress(data_at=1.8e9)).data_at == 1.8e9
    assert bounded(RestoreProgress(data_at=1e30)).data_at == 2**32
    assert bounded(StandbyProgress(frozen_seconds=1.8e9)).frozen_seconds == 7 * 86400
