"""What a worker reports about its own volumes cannot make the managers delete or choose other data."""

import random
from dataclasses import replace

import pytest

from common.model.backup import BackupSpec, Retention
from common.model.history import History, HistoryNote, Origin
from common.model.volume import VolumeFacts
from common.protocol.volume_messages import VolumeInventory
from manager.data.backups.retention import expiring
from manager.dispatcher.volume_reports import inventory_updates
from manager.volumes import upkeep
from manager.volumes.histories import history_id
from manager.volumes.inventory import InBackup, Inventory
from tests.manager.volumes.test_data_inventory import EMPTY, FIRST, MOVED, backup
from tests.support.builders import applied, state_of
from tests.support.volume_builders import DB, TRACKING, copy, mounting, new_node

DATA = VolumeFacts(name="data", created_at=1.0, has_data=True)
RESTORED = History(
    id="c" * 12, origin=Origin.RESTORE, began_at=70.0, parent_id=FIRST.id, branched_at=10.0
)
LATER = 2 * upkeep.STALE_SECONDS


def swarm(*objects, rolled_back_at=100.0):
    """The hostile node is n1. Its records come first wherever the order matters."""
    cluster = replace(TRACKING, rolled_back_at=rolled_back_at)
    return state_of([cluster, *map(new_node, ("n1", "n2", "n3")), mounting("data"), *objects])


def report(state, *volumes):
    updates = inventory_updates(state, "n1", VolumeInventory(volumes=volumes))
    applied(state, [update.change(state) for update in updates])


def claiming(history, created_at=5.0):
    history_note = HistoryNote(created_at=created_at, history=history)
    return replace(DATA, created_at=created_at, history_note=history_note)


def expired(state):
    return sorted(one.id for one in expiring(state, BackupSpec(retention=Retention(last=1))))


def sources(state, history):
    found = Inventory(state).of("data").sources(history.id)
    return [one.backup.id if isinstance(one, InBackup) else one.copy.node_id for one in found]


def expires(state, node_id):
    return bool(upkeep.decide(state, state.volumes.copy("data", node_id), LATER).changes)


@pytest.mark.parametrize("created_at", [0.0, 2.0])
def test_a_stale_copy_does_not_become_the_latest_of_its_history_by_going_missing(created_at):
    earlier = copy("n1", history=FIRST, stale=replace(MOVED, since=5.0))
    last, current = copy("n2", history=FIRST, stale=MOVED), copy("n3", DB, history=EMPTY)
    state = swarm(earlier, last, current, rolled_back_at=0.0)
    report(state, replace(DATA, created_at=created_at, is_missing=True))
    assert state.copies[earlier.id].stale == earlier.stale
    report(state, replace(DATA, created_at=created_at))
    assert history_id(state.copies[earlier.id]) != FIRST.id
    assert not expires(state, "n2")


def test_a_copy_that_only_its_node_puts_in_a_history_does_not_replace_the_last_one():
    state = swarm(copy("n2", history=FIRST, stale=MOVED), copy("n3", DB, history=EMPTY))
    report(state, claiming(FIRST))
    assert (history_id(state.copies["data@n1"]), expires(state, "n2")) == (FIRST.id, False)


@pytest.mark.parametrize(
    "target",
    [{"users": (DB,)}, {"chosen_at": MOVED.since}, {"history": None}],
    ids=["claimed", "the target of the move", "of 0.2.0"],
)
def test_a_copy_that_the_managers_have_put_in_a_history_does(target):
    later = replace(copy("n3", history=FIRST), **target)
    assert expires(swarm(copy("n2", history=later.history, stale=MOVED), later), "n2")


@pytest.mark.parametrize("others", [[], [copy("n2", history=FIRST, stale=MOVED)]])
def test_a_forged_parent_does_not_displace_the_last_backup_of_a_history(others):
    state = swarm(copy("n1"), *others, backup(20, FIRST), backup(60, EMPTY))
    report(state, claiming(replace(FIRST, began_at=90.0, parent_id=EMPTY.id, branched_at=90.0)))
    assert (expired(state), sources(state, FIRST)[0]) == ([], "20")


@pytest.mark.parametrize(
    "forged", [{"parent_id": EMPTY.id, "branched_at": 90.0}, {"branched_at": 0.0}]
)
def test_a_node_cannot_change_where_the_history_of_another_copy_has_branched(forged):
    backups = backup(10, FIRST), backup(20, FIRST), backup(60, EMPTY)
    state = swarm(copy("n1"), copy("n2", DB, history=RESTORED), *backups)
    report(state, claiming(replace(RESTORED, began_at=90.0, **forged)))
    assert (expired(state), sources(state, RESTORED)) == ([], ["10"])


def test_the_source_of_a_move_cannot_become_a_source_of_another_history():
    moved = copy("n1", history=FIRST, stale=replace(MOVED, since=95.0))
    state = swarm(moved, copy("n2", DB, history=EMPTY), backup(60, EMPTY))
    report(state, claiming(replace(EMPTY, began_at=90.0), created_at=DATA.created_at))
    assert (sources(state, EMPTY), expires(state, "n1")) == (["60"], False)


def any_report(rng):
    keys, times = [FIRST.id, EMPTY.id, RESTORED.id, "d" * 12], [0.0, 1.0, 30.0, 80.0, 99.0, 1e9]
    history = History(
        id=rng.choice(keys),
        began_at=rng.choice(times),
        parent_id=rng.choice(keys),
        branched_at=rng.choice(times),
    )
    flags = ("has_data", "is_missing", "was_stale", "is_outdated", "is_imported")
    facts = claiming(history, created_at=rng.choice([0.0, 1.0, 2.0]))
    return replace(facts, **{flag: rng.random() < 0.4 for flag in flags})


@pytest.mark.parametrize("rolled_back_at", [0.0, 100.0])
def test_no_sequence_of_reports_deletes_a_last_copy_or_changes_a_recovery(rolled_back_at):
    for seed in range(150):
        rng = random.Random(seed)
        state = swarm(
            copy("n1", history=FIRST, stale=replace(MOVED, since=12.0)),
            copy("n2", history=FIRST, stale=replace(MOVED, since=25.0)),
            copy("n3", DB, history=RESTORED),
            *(backup(10, FIRST), backup(20, FIRST), backup(60, EMPTY)),
            rolled_back_at=rolled_back_at,
        )
        for _ in range(6):
            report(state, *[any_report(rng)] * (rng.random() < 0.9))
            found = expired(state), sources(state, RESTORED), expires(state, "n2")
            assert found == ([], ["10"], False), f"seed {seed}"
