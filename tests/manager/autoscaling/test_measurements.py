"""Which reports the leader believes, and which it asks for."""

import math
from dataclasses import replace

import pytest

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
        responses=(TaskResponses(task_id=f"{name}.1", total=9, errors=errors),),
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
    intervals = (Interval(Responses(9, 1)),)
    assert load_after("n1", report()) == Load(
        covered_seconds=0, concurrency=3, cores={"web.1": 0.5}, intervals=intervals
    )
    assert load_after("n1", report(), seconds=7) == Load(intervals=intervals)


IGNORED = {
    "neither a router nor the task's node": ("n2", report()),
    "not a number": ("n1", report(cores=math.nan, idle=math.nan, errors=10)),
    "negative": ("n1", report(cores=-1, concurrency=-1, errors=-1)),
    "huge": ("n1", report(cores=math.inf, concurrency=2**63, errors=2**63)),
    "unknown": ("n1", report(name="other")),
}


@pytest.mark.parametrize(("node_id", "sent"), IGNORED.values(), ids=IGNORED)
def test_ignored(node_id, sent):
    assert load_after(node_id, sent) == Load()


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
