"""Which task an increase of a slot's counters belongs to."""

import pytest

from common.protocol.load_messages import MeasureLoad
from common.protocol.network_records import EndpointRecord
from worker.router.pool import Pool, Upstream
from worker.router.table import RouteTable
from worker.router.traffic import Traffic

HEAD = (
    "# pxname,svname,scur,stot,econ,dresp,srv_abrt,"
    "hrsp_1xx,hrsp_2xx,hrsp_3xx,hrsp_4xx,hrsp_5xx,hrsp_other"
)
WANTED = MeasureLoad(traffic=("web",), responses=("web",))


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [("a", "a", ["a"]), ("", "a", ["a"]), ("a", "", ["a"]), ("a", "b", [])],
)
def test_a_slot_that_changes_hands_blames_no_task_but_is_not_idle(first, second, expected):
    traffic, table = Traffic(Pool({Upstream("web", 80): ()})), RouteTable()
    table.tasks = {one: EndpointRecord(task_id=one, network_id="", node_id="") for one in "ab"}
    for count, task_id in ((10, first), (15, second)):
        traffic.pool.backends[0].slots[0] = task_id
        report = traffic.report(
            WANTED, table, f"{HEAD}\nb0,s0,0,{count},0,0,0,0,0,0,0,{count},0", {}, count
        )
    assert [(one.task_id, one.errors) for one in report.responses] == [(one, 5) for one in expected]
    assert report.traffic[0].idle_seconds == 0


def test_a_response_that_breaks_off_after_a_reading_is_still_an_error():
    traffic, table = Traffic(Pool({Upstream("web", 80): ("a",)})), RouteTable()
    table.tasks = {"a": EndpointRecord(task_id="a", network_id="", node_id="")}
    for broken in (0, 1):
        report = traffic.report(WANTED, table, f"{HEAD}\nb0,s0,0,1,0,0,{broken},0,1,0,0,0,0", {}, 0)
    assert [(one.total, one.errors) for one in report.responses] == [(1, 1)]
