"""Which reports the leader believes, and which it asks for."""

import math
from dataclasses import replace

import pytest

from common.model.node import RouterReport
from common.model.routes import ROUTING_ID, Routing
from common.model.service import Scaling
from common.protocol.load_messages import (
    LoadReport,
    MeasureLoad,
    ServiceTraffic,
    TaskCpu,
    TaskResponses,
)
from manager.autoscaling.measurements import Measurements
from manager.autoscaling.view import Interval, Load, Responses
from manager.dispatcher.assignments.load import load_kind
from tests.support.builders import task
from tests.support.fake_clock import FakeClock
from tests.support.routes import routed, router, swarm_of

LABELS = {
    "swarmd.autoscale": "1:5",
    "swarmd.update.max-error-rate": "1%",
    "swarmd.sleep.after": "1m",
}
WEB = routed("web", "web.test:80", labels=LABELS)


def report(cores=0.5, concurrency=3, idle=0.0, errors=1, name="web"):
    return LoadReport(
        traffic=(ServiceTraffic(service_id=name, concurrency=concurrency, idle_seconds=idle),),
        responses=(TaskResponses(task_id=f"{name}.1", total=9, errors=errors, begun=9),),
        counts_attempts=True,
        cpu=(TaskCpu(task_id=f"{name}.1", cores=cores),),
    )


def load_after(node_id, sent, seconds=0):
    clock, only_n1 = FakeClock(), Routing(id=ROUTING_ID, constraints=("node.id==n1",))
    state = swarm_of(router("n1"), router("n2"), only_n1, WEB, task(of=WEB))
    measurements = Measurements(clock.monotonic)
    measurements.take(state, node_id, sent)
    clock.skip(seconds)
    return measurements.load_of(state, WEB)


def test_gauges_expire_and_responses_stay():
    intervals = (Interval(Responses(9, 1, 9)),)
    assert load_after("n1", report()) == Load(
        covered_seconds=0,
        concurrency=3,
        cores={"web.1": 0.5},
        intervals=intervals,
    )
    assert load_after("n1", report(), seconds=7) == Load(
        silent_routers=("n1",), intervals=(intervals[0]._replace(age_seconds=7),)
    )


IGNORED = {
    "neither a router nor the task's node": ("n2", report()),
    "not a number": ("n1", report(cores=math.nan, idle=math.nan, errors=10)),
    "negative": ("n1", report(cores=-1, concurrency=-1, errors=-1)),
    "huge": ("n1", report(cores=math.inf, concurrency=2**63, errors=2**63)),
    "unknown": ("n1", report(name="other")),
}


@pytest.mark.parametrize(("node_id", "sent"), IGNORED.values(), ids=IGNORED)
def test_ignored(node_id, sent):
    assert load_after(node_id, sent) == Load(silent_routers=("n1",))


async def test_nothing_is_asked_without_the_labels_or_of_a_sleeping_service():
    assign = load_kind(Measurements(float), FakeClock()).assigner()
    assert await assign(swarm_of(routed("plain", "a.test:80")), "n1") is None
    assert (
        await assign(swarm_of(replace(WEB, scaling=Scaling(is_asleep=True))), "n1") == MeasureLoad()
    )
    assert await assign(swarm_of(WEB), "n1") == MeasureLoad(
        traffic=("web",), responses=("web",), cpu=("web",)
    )
    assert await assign(swarm_of(), "n1") == MeasureLoad()


@pytest.mark.parametrize(
    ("other", "is_complete"),
    [
        (RouterReport(fault="no space left on device"), False),
        (RouterReport(), False),
        (RouterReport(fault="HAProxy is not installed", is_stopped=True), True),
    ],
    ids=["a failed reload", "a restart of swarmd", "no proxy at all"],
)
def test_a_router_that_may_serve_unseen_is_not_idleness(other, is_complete):
    clock, state = FakeClock(), swarm_of(router("n1"), router("n2", other), WEB, task(of=WEB))
    measurements = Measurements(clock.monotonic)
    measurements.take(state, "n1", report(concurrency=0, idle=78.0))
    load = measurements.load_of(state, WEB)
    assert (load.covered_seconds, load.idle_seconds) == ((0, 78) if is_complete else (None, 0))


def test_waiting_requests_are_the_sum_of_the_latest_reports():
    clock, state = FakeClock(), swarm_of(router("n1"), router("n2"), WEB, task(of=WEB))
    measurements = Measurements(clock.monotonic)
    for node_id, waiting in (("n1", 5), ("n2", 7), ("n1", 6), ("n2", -1), ("n2", 2**63), ("n2", 1)):
        counts = TaskResponses(task_id="web.1", total=0, errors=0, begun=1, waiting=waiting)
        measurements.take(state, node_id, replace(report(), responses=(counts,)))
    assert measurements.load_of(state, WEB).intervals == (Interval(Responses(begun=4, waiting=7)),)
