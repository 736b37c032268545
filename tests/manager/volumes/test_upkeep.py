"""When the source of a move expires, and which records are dropped."""

from dataclasses import replace

import pytest

from common.model.node import NodeState
from common.model.volume import Staleness, StaleReason, VolumeUser
from common.protocol.volume_messages import VolumeInventory
from manager.dispatcher.volume_reports import inventory_updates
from manager.volumes import upkeep
from tests.support.builders import applied
from tests.support.volume_builders import DB, copy, new_node, tracking

MOVED = Staleness(reason=StaleReason.MOVED, since=0.0, successor="n2")
WEEK = 7 * 24 * 3600.0


def after(state, key, now):
    return applied(state, upkeep.decide(state, state.copies[key], now).changes).copies.get(key)


EXPIRY = {
    "not within a week": (MOVED, [copy("n2", DB)], WEEK - 1, False),
    "after a week": (MOVED, [copy("n2", DB)], WEEK, True),
    "not once it is the last copy": (MOVED, [], WEEK, False),
    "not while the current copy is down": (
        MOVED,
        [copy("n2", DB), new_node("n2", state=NodeState.DOWN)],
        2 * WEEK,
        False,
    ),
    "not when the current copy was given up": (
        MOVED,
        [copy("n2", stale=replace(MOVED, reason=StaleReason.ABANDONED))],
        2 * WEEK,
        False,
    ),
    "not while its own node is down": (
        replace(MOVED, is_expired=True),
        [copy("n2", DB), new_node("n1", state=NodeState.DOWN)],
        2 * WEEK,
        False,
    ),
    "never an abandoned copy": (replace(MOVED, reason=StaleReason.ABANDONED), [], 99 * WEEK, False),
    "never a replaced copy": (replace(MOVED, reason=StaleReason.REPLACED), [], 99 * WEEK, False),
}


@pytest.mark.parametrize(("stale", "others", "now", "expected"), EXPIRY.values(), ids=EXPIRY)
def test_expiry(stale, others, now, expected) -> None:
    state = tracking(copy("n1", stale=stale), *others)
    assert after(state, "data@n1", now).stale.is_expired is expected


def test_of_a_removed_node_only_claimed_copies_are_remembered_for_a_year() -> None:
    assert after(tracking(copy("gone")), "data@gone", 1.0) is None
    assert after(tracking(copy("gone", DB)), "data@gone", 51 * WEEK).users == (DB,)
    assert after(tracking(copy("gone", DB)), "data@gone", 53 * WEEK) is None


def test_a_node_cannot_inherit_a_claim_by_its_host_name_alone() -> None:
    impostor = copy("n2", node_name="gone")
    impostor = replace(impostor, facts=replace(impostor.facts, created_at=2.0))
    state = tracking(copy("gone", DB), impostor)
    assert after(state, "data@gone", 1.0).users == (DB,)


def test_claims_of_removed_services_are_bounded() -> None:
    users = [VolumeUser(service=f"review-{number}", slot=1) for number in range(100)]
    assert after(tracking(copy("n1", *users)), "data@n1", 1.0).users == tuple(users[-64:])


def test_a_copy_that_was_moved_after_a_restored_snapshot_does_not_get_the_claim() -> None:
    state = tracking(copy("gone", DB, node_name="n2"))
    facts = replace(copy("n2").facts, was_stale=True)
    (update,) = inventory_updates(state, "n2", VolumeInventory(volumes=(facts,)))
    applied(state, [update.change(state)])
    assert after(state, "data@gone", 1.0).users == (DB,)
    assert state.copies["data@n2"].stale.reason is StaleReason.INHERITED
