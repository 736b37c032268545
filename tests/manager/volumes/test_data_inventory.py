"""Histories, needs and last copies, and what nodes are believed about them."""

from dataclasses import replace

import pytest

from common.errors import ConflictError
from common.model.backup import (
    CONFIG_ID,
    Backup,
    BackupConfig,
    BackupOutcome,
    BackupPhase,
    BackupSpec,
    Retention,
    VolumeBackup,
)
from common.model.history import History, HistoryNote, Origin
from common.model.node import NodeState
from common.model.service import Outcome, Revision
from common.model.stack import STACK_LABEL, Member, Release, Stack
from common.model.volume import Staleness, StaleReason, VolumeFacts
from manager.data.backups.coverage import covered_volumes
from manager.data.backups.retention import expiring
from manager.data.moves import requests as moves
from manager.data.recovery.giving_up import give_up
from manager.status.problems.problem import ObjectType
from manager.status.problems.survey import Survey
from manager.volumes import adoption, upkeep
from manager.volumes.assignments import volume_assignments
from manager.volumes.histories import history_id
from manager.volumes.history_notes import assigned_history_note, rolled_back
from manager.volumes.inventory import Inventory
from manager.volumes.reported import reported_copy
from tests.support.builders import state_of
from tests.support.volume_builders import DB, TRACKING, copy, mounting, new_node, tracking

FIRST = History(id="a" * 12, origin=Origin.EMPTY, began_at=1.0)
EMPTY = History(id="b" * 12, origin=Origin.EMPTY, began_at=50.0, parent_id=FIRST.id)
RESTORED = replace(EMPTY, origin=Origin.RESTORE, branched_at=10.0)
MOVED = Staleness(reason=StaleReason.MOVED, since=15.0, successor="n2")
RECREATED = VolumeFacts(name="data", created_at=50.0, has_data=True)


def backup(at, history, **fields):
    volume = VolumeBackup(
        name="data", series="s", node_id="n1", users=(DB,), history=history, **fields
    )
    return Backup(
        id=str(at),
        repository="/r",
        started_at=at,
        phase=BackupPhase.ENDED,
        outcome=BackupOutcome.COMPLETE,
        volumes=(volume,),
    )


KEPT = {
    "one history": ([backup(10, FIRST), backup(20, FIRST)], "20"),
    "the last of an ended history": (
        [backup(10, FIRST), backup(20, FIRST), backup(60, EMPTY)],
        "20 60",
    ),
    "not once it is given up": ([backup(20, FIRST, is_given_up=True), backup(60, EMPTY)], "60"),
    "the start of a history without a backup": (
        [backup(10, FIRST), backup(20, FIRST), copy("n1", DB, history=RESTORED)],
        "10 20",
    ),
    "of 0.2.0, also after a move": ([backup(10, None), backup(60, None), copy("n2", DB)], "60"),
    "of 0.2.0, from before an empty start": (
        [backup(10, None), backup(60, None), copy("n2", DB, facts=RECREATED)],
        "10 60",
    ),
}


@pytest.mark.parametrize(("objects", "expected"), KEPT.values(), ids=KEPT)
def test_backups_that_outlast_the_policy(objects, expected):
    state = tracking(*objects)
    gone = {one.id for one in expiring(state, BackupSpec(retention=Retention(last=1)))}
    assert sorted(state.backups.keys() - gone) == expected.split()


LAST_BACKUPS = {
    "after volume rm": ([], True),
    "after volume rm and a new volume": (
        [copy("n2", DB, history=replace(EMPTY, parent_id=""))],
        True,
    ),
    "after a restore": ([copy("n2", DB, history=RESTORED)], True),
    "after an empty start": ([copy("n2", DB, history=EMPTY)], False),
    "beside a stale copy": ([copy("n1", history=FIRST, stale=MOVED)], False),
}


@pytest.mark.parametrize(("objects", "is_note"), LAST_BACKUPS.values(), ids=LAST_BACKUPS)
def test_the_last_backup_of_data_that_was_removed_on_purpose_is_only_a_note(objects, is_note):
    config = BackupConfig(id=CONFIG_ID, version=1, spec=BackupSpec(retention=Retention(last=1)))
    later = replace(backup(60, None), volumes=())
    survey = Survey(tracking(config, backup(20, FIRST), later, *objects), {}, 70.0, has_quorum=True)
    list(survey.steps())
    notes, problems = (
        [one.kind for one in found].count("volume-last-copy")
        for found in (survey.notes, survey.problems())
    )
    assert (notes, problems) == (is_note, not is_note)
    assert survey.counts[ObjectType.VOLUME, "volume-last-copy"] == problems


@pytest.mark.parametrize(
    ("history", "times"), [(FIRST, [20, 15, 10]), (RESTORED, [10]), (EMPTY, [])]
)
def test_sources_are_the_earlier_states_of_a_history(history, times):
    old = copy("n1", history=FIRST, stale=MOVED)
    state = tracking(backup(10, FIRST), backup(20, FIRST), old, copy("n2", DB, history=history))
    assert [one.data_at for one in Inventory(state).of("data").sources(history.id)] == times


def test_a_move_does_not_overwrite_the_last_copy_of_another_history():
    current = copy("n2", DB, history=EMPTY)
    objects = mounting("data"), copy("n1", history=FIRST, stale=MOVED), current
    for records in ((), (backup(20, FIRST),)):  # a backup cannot confirm that it is readable
        with pytest.raises(ConflictError, match="it has a stale copy"):
            moves.move(tracking(*objects, *records), current, new_node("n1"), "m")


def test_a_move_overwrites_a_copy_from_before_its_history_branched():
    current = copy("n2", DB, history=replace(RESTORED, branched_at=MOVED.since + 1))
    state = tracking(mounting("data"), copy("n1", history=FIRST, stale=MOVED), current)
    assert moves.move(state, current, new_node("n1"), "m")


def test_a_current_history_cannot_be_given_up():
    with pytest.raises(ConflictError, match="has not ended"):
        give_up(tracking(copy("n1", DB, history=FIRST), backup(10, FIRST)), "data", "aaa")


def released(outcome, *, has_service):
    web = mounting(name="web")
    member = Member(name="db", service_id="gone", revision=1, spec=mounting("data").spec)
    return [
        Stack(id="shop", release_ids=("r1", "r2")),
        Release(id="r1", stack="shop", number=1, outcome=Outcome.SUCCEEDED, members=(member,)),
        Release(id="r2", stack="shop", number=2, outcome=outcome),
        *[replace(web, spec=replace(web.spec, labels={STACK_LABEL: "shop"}))] * has_service,
    ]


REVISIONS = (
    Revision(number=1, spec=mounting("data").spec),
    Revision(number=2, spec=mounting().spec),
    Revision(number=3),
)
NEEDS = {
    "a service that has never run": ("data", [mounting("data", replicas=0)], True),
    "a name with the node": ("data-n1", [mounting("data-{{.Node.Hostname}}", replicas=0)], True),
    "any kept revision": ("data", [replace(mounting(), revisions=REVISIONS)], True),
    "a release": ("data", released(Outcome.SUCCEEDED, has_service=True), True),
    "a pending rollback": ("data", released(Outcome.PENDING, has_service=False), True),
    "not a removed stack": ("data", released(Outcome.SUCCEEDED, has_service=False), False),
    "not another volume": ("data", [mounting("other")], False),
}


@pytest.mark.parametrize(("name", "objects", "is_needed"), NEEDS.values(), ids=NEEDS)
def test_prunes_and_backups_agree_on_what_is_needed(name, objects, is_needed):
    state, names = tracking(copy("n1", name=name), *objects), [name] * is_needed
    assert [one.name for one in volume_assignments(state, "n1").volumes] == names
    assert [one.name for one in covered_volumes(state)] == names


def test_a_recreated_volume_begins_a_history():
    known = copy("n1", DB, history=FIRST)
    state = tracking(known)
    assert reported_copy(state, new_node("n1"), known, known.facts) == known
    new = reported_copy(state, new_node("n1"), known, replace(RECREATED, is_imported=True)).history
    assert (new.origin, new.parent_id, new.branched_at, new.node_name) == (
        Origin.IMPORT,
        FIRST.id,
        0,
        "n1",
    )


def test_a_worker_cannot_pass_its_volume_off_as_another_history():
    real = copy("n1", DB)
    forged = replace(
        real.facts,
        history_note=HistoryNote(created_at=1.0, history=replace(FIRST, id=history_id(real))),
    )
    assert history_id(reported_copy(tracking(real), new_node("n2"), None, forged)) != history_id(
        real
    )


@pytest.mark.parametrize(
    ("rolled_back_at", "chosen_at", "is_outdated"),
    [(100.0, 0.0, True), (0.0, 0.0, False), (10.0, 0.0, False), (100.0, 200.0, False)],
    ids=["rolled back", "never rolled back", "about a later time", "chosen since"],
)
def test_another_node_is_believed_only_about_the_time_before_a_rollback(
    rolled_back_at, chosen_at, is_outdated
):
    newer = copy("n2", DB, history=FIRST)
    history_note = assigned_history_note(tracking(copy("n1", stale=MOVED), newer), newer)
    old = copy("n1", DB, chosen_at=chosen_at)
    objects = [
        replace(TRACKING, rolled_back_at=rolled_back_at),
        new_node("n1"),
        new_node("n2"),
        mounting("data"),
        old,
    ]
    reported = reported_copy(
        state_of(objects), new_node("n2"), None, replace(newer.facts, history_note=history_note)
    )
    state = state_of([*objects, reported])
    assert bool(upkeep.decide(state, old, 300.0).changes) is is_outdated
    assert reported_copy(state, new_node("n1"), old, old.facts).facts.is_outdated is is_outdated


@pytest.mark.parametrize(
    ("other", "now", "continues"),
    [
        (NodeState.UNKNOWN, 130.0, False),
        (NodeState.DOWN, 130.0, True),
        (NodeState.UNKNOWN, 160.0, True),
    ],
)
def test_after_a_rollback_tasks_wait_for_the_reports_of_all_nodes(other, now, continues):
    nodes = (
        replace(one, updated_at=100.0) for one in (new_node("n1"), new_node("n2", state=other))
    )
    state = state_of([rolled_back(TRACKING, 100.0), *nodes, copy("n1", DB)])
    assert bool(adoption.adopt_all(state, now).changes) is continues


@pytest.mark.parametrize(
    ("name", "is_kept"),
    [("data-replaced-20260301-120000", True), ("data-replaced-20269999-120000", False)],
)
def test_data_that_was_set_aside_is_not_pruned_even_if_its_recovery_is_forgotten(name, is_kept):
    reported = reported_copy(tracking(), new_node("n1"), None, replace(RECREATED, name=name))
    assert bool(volume_assignments(tracking(reported), "n1").volumes) is is_kept


@pytest.mark.parametrize(("replaced_at", "continues"), [(20.0, True), (10.0, False)])
def test_a_copy_continues_its_history_if_a_rollback_has_lost_the_move_back(replaced_at, continues):
    history_note = HistoryNote(created_at=50.0, history=FIRST, replaced={"c" * 12: replaced_at})
    back = copy(
        "n1", history=FIRST, stale=MOVED, facts=replace(RECREATED, history_note=history_note)
    )
    state = tracking(mounting("data"), back, copy("n2", DB, history=FIRST))
    changes, _ = moves.use(state, "data", new_node("n1"), 300.0, may_be_empty=False)
    assert (changes[-1].object.history == FIRST) is continues
