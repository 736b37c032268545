from dataclasses import replace

import pytest

from common.protocol.network_records import EndpointRecord, ServiceRecord
from manager.dispatcher.assignments.record_batches import can_wait, pause_seconds

STARTING = EndpointRecord(task_id="t1", network_id="net", node_id="n1", addresses=("10.0.1.7/24",))
SERVING = replace(STARTING, is_serving=True)
SERVICE = ServiceRecord(service_id="web", network_id="net", name="web")
CHANGES = {
    "a new task needs replies at once": (None, STARTING, False),
    "a new task on the ingress network does not": (None, replace(STARTING, ports=()), True),
    "a task begins to serve": (STARTING, SERVING, True),
    "a task is drained": (SERVING, STARTING, True),
    "a drained task has ended": (STARTING, None, True),
    "a serving task has crashed": (SERVING, None, False),
    "a task is lost with its node": (SERVING, replace(STARTING, is_lost=True), False),
    "its node is back": (replace(STARTING, is_lost=True), SERVING, False),
    "an address changes": (SERVING, replace(SERVING, addresses=("10.0.1.8/24",)), False),
    "a new service": (None, SERVICE, False),
    "a removed service": (SERVICE, None, False),
    "a record that was added and removed": (None, None, True),
}


@pytest.mark.parametrize(("before", "now", "expected"), CHANGES.values(), ids=CHANGES)
def test_a_change_waits_only_if_no_connection_fails_meanwhile(before, now, expected) -> None:
    records = {"other": SERVING} | ({"key": now} if now else {})
    assert can_wait({"other": STARTING, "key": before}, records) is expected


def test_the_pause_grows_with_the_swarm_up_to_a_limit() -> None:
    assert [pause_seconds(nodes) for nodes in (2, 20, 5000)] == [0.025, 0.25, 0.25]
