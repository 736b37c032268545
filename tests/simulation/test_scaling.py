"""Autoscaling and sleep, with all of a leader's loops in virtual time."""

import math
import os
from itertools import groupby, pairwise

import pytest

from common.model.node import NodeState
from common.model.service import Outcome, Replicated
from common.protocol.load_messages import REPORT_SECONDS, RequestsHeld
from common.services.scaling import is_asleep, wanted_replicas
from manager.autoscaling.autoscaler import TOLERANCE
from manager.data.backups.dumps import planned_dumps
from manager.orchestrator.convergence import Goal, judge
from manager.status.problems.services import ServiceCheck
from tests.simulation.traffic import IDLE_CORES, Traffic, labelled, traffic
from tests.support.builders import service, template

DAY_SECONDS = 86_400 if os.environ.get("SWARMD_EXHAUSTIVE") else 1200
TARGETS = {
    "cpu": {"autoscale": "2:20"},
    "requests": {"autoscale": "2:20", "autoscale.requests": 50},
}
SLEEPS = {"sleep.after": "1m"}
CURVES = {
    "step": (500, lambda at: 7.5 if 20 < at < 100 else 1.5),
    "ramp": (600, lambda at: 1.5 + min(at, 400) / 40),
    "spikes": (600, lambda at: 5.5 if at % 120 < 30 else 1.5),
    "at a threshold": (700, lambda _: 5.0),
    "day": (DAY_SECONDS, lambda at: 7 - 6 * math.cos(2 * math.pi * at / DAY_SECONDS)),
}
"""Seconds, and the replicas that are needed at each of them."""


def need(web: Traffic, replicas: float) -> None:
    web.concurrency, web.cores = 50 * replicas, (0.7 - IDLE_CORES) * replicas


def problems(web: Traffic) -> list[str]:
    check = ServiceCheck(web.service, web.world.state, web.world.clock.now())
    list(check.steps())
    return [one.kind for one in check.problems()]


@pytest.mark.parametrize("curve", CURVES)
@pytest.mark.parametrize("target", TARGETS)
async def test_replicas_follow_the_load_within_30_seconds_and_do_not_oscillate(target, curve):
    seconds, needed = CURVES[curve]
    async with traffic(TARGETS[target]) as web:
        web.noise, counts, enough_at = 0.1, [], 0
        failovers = {24, *web.world.rng.sample(range(0, seconds, 2), seconds // 1000)}
        for at in range(0, seconds, int(REPORT_SECONDS)):
            need(web, needed(at))
            if at in failovers:
                await web.world.lead()
            await web.run(REPORT_SECONDS)
            counts.append(wanted_replicas(web.service))
            # The noise can hide a shortage that is just above the tolerance.
            enough_at = at if len(web.serving) * (1 + 1.5 * TOLERANCE) >= needed(at) else enough_at
            assert at - enough_at < 30
    levels = [count for count, _ in groupby(counts)]
    directions = [is_up for is_up, _ in groupby(new > old for old, new in pairwise(levels))]
    print(f"{target}, {curve}: {levels}")  # noqa: T201 - shown with -s
    assert directions in ([True], [True, False])
    assert curve != "step" or levels[-1] == 2


@pytest.mark.parametrize("target", TARGETS)
async def test_neither_missing_data_nor_a_new_leader_scales_down(target):
    async with traffic(TARGETS[target], replicas=4) as web:
        web.silent = {"n2"}
        await web.run(400)
        web.silent = set()
        await web.run(200)
        await web.world.lead()
        await web.run(280)
        assert len(web.serving) == 4
        await web.run(40)
        assert len(web.serving) == 2


@pytest.mark.parametrize("target", TARGETS)
async def test_deploys_and_rollbacks_keep_the_count_and_scaling_keeps_the_spec(target):
    async with traffic({}, parallelism=0) as web:
        await web.deploy("web:2")
        await web.relabel(TARGETS[target])
        before = web.service
        need(web, 2.6)
        await web.run(30)
        for field in ("spec", "spec_version", "previous_spec", "revisions", "undo_spec"):
            assert getattr(web.service, field) == getattr(before, field)
        await web.world.change_spec(
            "web", mode=Replicated(replicas=1), task_template=template("web:3")
        )
        await web.run(30)
        await web.world.act("web", "rollback:1")
        await web.run(30)
        assert [(one.before, one.after) for one in web.service.scaling.decisions] == [(2, 3)]
        assert len(web.serving) == 3


async def test_staying_at_the_maximum_is_a_problem():
    async with traffic({"autoscale": "1:3"}) as web:
        need(web, 10)
        await web.run(500)
        assert (len(web.serving), problems(web)) == (3, [])
        await web.run(120)
        assert problems(web) == ["at-maximum"]


async def test_a_sleeping_service_is_converged_and_holds_nothing_up():
    async with traffic(SLEEPS | {"backup.dump": "dump"}) as web:
        await web.run(56)
        assert len(web.serving) == 2
        await web.run(10)
        state, now = web.world.state, web.world.clock.now()
        assert ([*state.tasks], problems(web)) == ([], [])
        assert all(dump.error for dump in planned_dumps(state))
        assert (
            judge(state, web.service, Goal(since=now, revision=1), now).outcome is Outcome.SUCCEEDED
        )
        await web.world.create("api", service(0, name="api").spec)
        await web.world.change_spec(
            "api", mode=Replicated(), labels=labelled({"depends-on": "web:healthy"})
        )
        await web.run(2)
        assert [bool(task.running_at) for task in state.tasks.values()] == [True]


async def test_only_a_router_wakes_a_service_also_under_a_new_leader():
    async with traffic(SLEEPS | {"autoscale": "2:9"}, replicas=5) as web:
        await web.run(70)
        await web.world.lead()
        await web.send("stranger", RequestsHeld(service_ids=("web",)))
        assert is_asleep(web.service)
        await web.send("n1", RequestsHeld(service_ids=("web", "web", "unknown")))
        await web.run(2)
        assert len(web.serving) == 2


async def test_a_silent_router_is_not_idle():
    async with traffic(SLEEPS) as web:
        await web.run(50)
        web.silent = {"n2"}
        await web.run(200)
        await web.world.change_node("n2", state=NodeState.DOWN)
        await web.run(50)
        assert not is_asleep(web.service)
        await web.run(20)
        assert is_asleep(web.service)


@pytest.mark.parametrize(
    "more",
    [{}, {"update.canary": 1, "update.promote-after": "5s"}, {"update.max-error-rate": "1%"}],
)
@pytest.mark.parametrize(
    ("image", "outcome"), [("web:2", Outcome.SUCCEEDED), ("crash:0.5", Outcome.FAILED)]
)
async def test_a_deploy_wakes_a_service_once_to_verify_it(image, outcome, more):
    async with traffic(SLEEPS | more) as web:
        await web.run(70)
        assert (await web.deploy(image)).outcome is outcome
        assert len(web.serving) == 2
        await web.run(70)
        assert is_asleep(web.service)


async def test_zero_replicas_stop_a_service_whatever_its_load():
    async with traffic(SLEEPS | TARGETS["requests"]) as web:
        await web.run(70)
        await web.world.change_spec("web", mode=Replicated(replicas=0))
        need(web, 5)
        await web.run(10)
        assert (web.serving, is_asleep(web.service)) == ([], False)
