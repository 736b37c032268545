from dataclasses import replace

import pytest

from common.protocol.messages import RECORDS_PER_MESSAGE_MAX
from common.protocol.network_records import EndpointRecord, ServiceRecord
from manager.dispatcher.assignments.diffs import split_records
from manager.dispatcher.assignments.record_batches import Urgency, pause_seconds, urgency_of

LATER, SOON, NOW = Urgency
STARTING = EndpointRecord(task_id="t1", network_id="net", node_id="n1", addresses=("10.0.1.7/24",))
SERVING = replace(STARTING, is_serving=True)
SERVICE = ServiceRecord(service_id="web", network_id="net", name="web")
CHANGES = {
    "a new task needs replies at once": (None, STARTING, NOW),
    "a new task on the ingress network does not": (None, replace(STARTING, ports=()), LATER),
    "a task begins to serve": (STARTING, SERVING, SOON),
    "a task is drained": (SERVING, STARTING, SOON),
    "a drained task has ended": (STARTING, None, LATER),
    "a serving task has crashed": (SERVING, None, NOW),
    "a task is lost with its node": (SERVING, replace(STARTING, is_lost=True), NOW),
    "its node is back": (replace(STARTING, is_lost=True), SERVING, NOW),
    "an address changes": (SERVING, replace(SERVING, addresses=("10.0.1.8/24",)), NOW),
    "a new service": (None, SERVICE, NOW),
    "a removed service": (SERVICE, None, NOW),
    "a task that is first seen serving": (None, replace(SERVING, ports=()), NOW),
}


@pytest.mark.parametrize(("before", "now", "expected"), CHANGES.values(), ids=CHANGES)
def test_a_change_waits_only_if_no_connection_fails_meanwhile(before, now, expected) -> None:
    records = {"key": now} if now else {}
    assert urgency_of({"other": STARTING, "key": before}, records) is expected


@pytest.mark.parametrize(
    ("predecessor", "expected"),
    [(SERVING, LATER), (STARTING, SOON), (replace(SERVING, ports=()), SOON)],
    ids=["serves", "does not serve", "has other ports"],
)
def test_a_successor_waits_only_while_its_predecessor_serves_in_its_place(predecessor, expected):
    records = {"key": SERVING, "endpoint/net/t0": predecessor}
    assert urgency_of({"key": STARTING}, records, {"t1": "t0"}.__getitem__) is expected


def test_the_parts_of_a_large_step_add_endpoints_before_they_withdraw_others():
    withdrawn, added = ((one,) * RECORDS_PER_MESSAGE_MAX for one in (STARTING, SERVING))
    assert split_records([*withdrawn, *added]) == (added, withdrawn)


def test_the_pause_grows_with_the_swarm_up_to_a_limit() -> None:
    assert [pause_seconds(nodes) for nodes in (2, 20, 5000)] == [0.025, 0.25, 0.25]
