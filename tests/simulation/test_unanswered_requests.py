"""A release passes only on evidence that it serves: hangs, outages, silent routers, and old tasks that do worse."""

import math
import random
import re
from collections import Counter

import pytest

from common.features import PROTECTION, SUPPORTED, VOLUMES
from common.model.node import RouterReport
from common.model.policies import FailureAction, UpdateOrder
from common.model.service import Outcome, UpdateState
from common.services.revisions import awaits_promotion, is_under_way
from manager.orchestrator.error_rate_result import (
    FOR_ANSWERS,
    FOR_RECOVERY,
    FOR_REPORTS,
    FOR_SUCCESSES,
    FOR_UPGRADE,
)
from manager.status.progress import rollouts
from manager.status.progress.kind import Query
from manager.status.progress.services import error_rate_warnings
from manager.store.changes import Create
from tests.simulation.test_error_rates import (
    ALONE,
    CANARY,
    IS_EXHAUSTIVE,
    JUDGED,
    KINDS,
    POLLS,
    RELEASES,
    SEED,
)
from tests.simulation.test_scaling import problems, problems_of
from tests.simulation.traffic import traffic
from tests.support.routes import router
from tests.support.world import container_of

SOON = {"update.deadline": "1m"}
DRAWS = RELEASES * 2 // 5 if IS_EXHAUSTIVE else 3
OF_0_2_0, OF_0_3_0 = (VOLUMES,), SUPPORTED[: SUPPORTED.index(PROTECTION)]


def images(web):
    return {container_of(task).image for task in web.serving}


@pytest.mark.parametrize(
    ("image", "patience", "seconds", "counts"),
    [
        ("hangs", 2, 10, r"\d+ abandoned by their clients"),
        ("stalls", 2, 16, r"\d+ abandoned by their clients"),
        ("hangs", math.inf, 20, r"\d+ still waiting"),
        ("stalls", math.inf, 50, r"\d+ still waiting"),
        ("broken", math.inf, 10, r"\(100.0%\)"),
    ],
)
async def test_a_release_that_does_not_answer_fails_while_old_tasks_serve(
    image, patience, seconds, counts
):
    async with traffic(JUDGED, replicas=3) as web:
        web.per_second, web.patience = 30, patience
        await web.run(10)
        old = {task.id for task in web.serving}
        revision = await web.deploy(image, seconds)
        assert revision.outcome is Outcome.FAILED
        expected = rf"left \d+ of \d+ requests unanswered \(.*{counts}.*, the old ones failed 0 of"
        if image == "broken":
            expected = f"failed .*{counts}, the old ones 0 of"
        assert re.search(f"the new tasks {expected}", revision.reason)
        assert len(old & {task.id for task in web.serving}) == 2


async def test_no_drawn_bad_release_succeeds_in_silence():
    rng, outcomes = random.Random(SEED), []
    for seed in range(DRAWS):
        kind = rng.choice(list(KINDS))
        options, more = KINDS[kind]
        image = rng.choice(("hangs", "stalls", "broken"))
        async with traffic(options | {"update.deadline": "2m"}, seed=seed, **more) as web:
            web.per_second, web.patience = rng.choice((1, 10, 50)), rng.choice((2, math.inf))
            web.polls, web.poll_seconds = rng.choice(((0, 0), *POLLS))
            web.background_errors = 0.01
            await web.run(60)
            outage = rng.choice(("", "", "background_errors", "background_hangs"))
            if outage:
                setattr(web, outage, 1.0)
                await web.run(6)
            number = await web.start_deploy(image)
            if rng.random() < 0.2:
                await web.run(rng.randrange(10))
                await web.world.lead()
            if outage:
                await web.run(rng.choice((20, 100)))
                setattr(web, outage, 0.0)
            outcomes.append((await web.finish(number, 300)).outcome)
            drawn = (seed, kind, image, outage, web.per_second, web.patience, web.polls)
            if outcomes[-1] is Outcome.SUCCEEDED:
                assert web.service.rollout.why_not_judged, drawn
            elif outcomes[-1] is Outcome.PENDING:
                assert awaits_promotion(web.service), drawn
    print(f"bad releases, with a warning if succeeded: {Counter(map(str, outcomes))}")  # noqa: T201 - shown with -s


@pytest.mark.parametrize("order", list(UpdateOrder))
async def test_the_long_polls_of_a_single_replica_are_no_fault(order):
    async with traffic(JUDGED, replicas=1, order=order) as web:
        web.per_second, web.polls, web.abandoned_polls = 10, 1.0, 0.3
        await web.run(70)
        assert (await web.deploy("good")).outcome is Outcome.SUCCEEDED
        await web.run(40)
        assert (await web.deploy("hangs")).outcome is Outcome.FAILED


async def test_a_new_leader_counts_requests_that_already_hang():
    async with traffic(JUDGED) as web:
        web.per_second = 10
        await web.run(30)
        await web.deploy("hangs", 8)
        web.per_second = 0
        await web.world.lead()
        assert "still waiting" in (await web.finish(2)).reason


@pytest.mark.parametrize(
    ("kind", "action"),
    [("canary", "rollback"), ("one replica", "pause"), ("all at once", "continue")],
)
async def test_a_task_that_never_gets_healthy_fails_the_update_at_its_deadline(kind, action):
    options, more = KINDS[kind]
    async with traffic(options | SOON, failure_action=FailureAction(action), **more) as web:
        await web.deploy("starts:1e9", 76)
        query = Query("web", 0.0, {"revision": "2"})
        status = rollouts.status(web.world.state, query, web.world.clock.now())
        assert status.state == "failed"
        assert re.search(r"no progress for 60 seconds: task \w+ is starting", status.reason)


async def test_a_resumed_update_waits_for_the_responses_of_a_task_that_starts_slowly():
    async with traffic(JUDGED, replicas=1, failure_action=FailureAction.PAUSE) as web:
        web.per_second, web.image_errors = 5, {"starts:40": 1.0}
        assert (await web.deploy("starts:40")).outcome is Outcome.FAILED
        await web.world.act("web", "resume")
        assert (await web.finish(2, 90)).outcome is Outcome.FAILED
        assert images(web) == {"web:1"}


async def test_a_slower_release_passes():
    async with traffic(JUDGED) as web:
        web.per_second, web.slowness = 50, {"good": 4.0}
        assert (await web.deploy("good", 70)).outcome is Outcome.SUCCEEDED
        assert not web.service.rollout.why_not_judged


@pytest.mark.parametrize(("image", "patience"), [("hangs", 2), ("hangs", math.inf), ("broken", 0)])
async def test_a_site_whose_few_requests_all_fail_is_not_quiet(image, patience):
    async with traffic(JUDGED) as web:
        web.per_second, web.patience = 0.3, patience
        await web.run(30)
        assert (await web.deploy(image, 70)).outcome is Outcome.FAILED


@pytest.mark.parametrize(("image", "reason"), [("broken", FOR_SUCCESSES), ("hangs", FOR_ANSWERS)])
async def test_the_wait_tells_errors_from_missing_answers(image, reason):
    async with traffic(JUDGED) as web:
        web.per_second = 1
        await web.run(30)
        await web.start_deploy(image)
        await web.run(30, until=lambda: web.service.rollout.unknown_since)
        assert web.service.rollout.waits_for == reason


@pytest.mark.parametrize("fault", ["background_errors", "background_hangs"])
@pytest.mark.parametrize(("image", "outcome"), [("good", "succeeded"), ("bad", "failed")])
async def test_a_release_is_judged_after_an_outage(fault, image, outcome):
    async with traffic(JUDGED) as web:
        web.per_second = 20
        await web.run(10)
        setattr(web, fault, 1.0)
        await web.run(4)
        await web.deploy(image, 50)
        assert web.service.rollout.waits_for == FOR_RECOVERY
        setattr(web, fault, 0.0)
        assert (await web.finish(2, 60)).outcome is Outcome(outcome)
        assert images(web) == {"good" if image == "good" else "web:1"}


@pytest.mark.parametrize("options", [JUDGED, CANARY, JUDGED | {"update.canary": 1}])
async def test_an_outage_that_lasts_fails_the_update_also_with_a_new_leader(options):
    async with traffic(options | SOON) as web:
        web.per_second, web.background_errors = 20, 1.0
        await web.deploy("good", 40)
        query = Query(id="web", since=0.0, parameters={"revision": "2"})
        assert rollouts.status(web.world.state, query, web.world.clock.now()).state == "running"
        await web.world.lead()
        reason = (await web.finish(2, 110)).reason
        assert re.search(r"both fail most requests\. Repair .* failed (\d+) of \1 requests", reason)


@pytest.mark.parametrize("image", ["broken", "hangs", "mostly-broken"])
async def test_an_outage_excuses_a_release_for_only_a_minute_without_old_tasks(image):
    async with traffic(JUDGED, **ALONE) as web:
        web.per_second, web.background_errors, web.image_errors = 10, 1.0, {"mostly-broken": 0.9}
        await web.run(10)
        await web.deploy(image, 50)
        assert web.service.rollout.waits_for == FOR_RECOVERY
        web.background_errors = 0.0
        reason = (await web.finish(2, 40)).reason
        assert re.search("failing too and no longer run, .* or a dependency .* old ones", reason)
        assert images(web) == {"web:1"}


@pytest.mark.parametrize(
    ("replicas", "per_second", "seconds"), [(1, 10, 56), (1, 0.5, 56), (2, 5, 120)]
)
async def test_a_good_release_passes_if_the_outage_ends_in_time(replicas, per_second, seconds):
    async with traffic(JUDGED, replicas=replicas, order=UpdateOrder.STOP_FIRST) as web:
        web.per_second, web.background_errors = per_second, 1.0
        await web.run(20)
        await web.deploy("good", seconds)
        assert web.service.rollout.waits_for == FOR_RECOVERY
        web.background_errors = 0.0
        assert (await web.finish(2, 90)).outcome is Outcome.SUCCEEDED


@pytest.mark.parametrize("action", [FailureAction.PAUSE, FailureAction.CONTINUE])
async def test_the_failure_action_applies_to_an_unknown_result(action):
    async with traffic(JUDGED, **ALONE, failure_action=action) as web:
        web.per_second, web.background_errors = 5, 1.0
        assert (await web.deploy("broken", 90)).outcome is Outcome.FAILED
        query = Query(id="web", since=0.0, parameters={"revision": "2"})
        reason = rollouts.status(web.world.state, query, web.world.clock.now()).reason
        assert reason.endswith("service rollback web`") == (action is FailureAction.PAUSE)


@pytest.mark.parametrize(("image", "warns"), [("bad", True), ("good", False)])
async def test_a_release_that_only_a_partial_outage_excuses_completes_with_a_warning(image, warns):
    async with traffic(JUDGED, **ALONE) as web:
        web.per_second = 50
        await web.run(20)
        web.background_errors = 0.35
        await web.run(10)
        web.background_errors = 0.0
        assert (await web.deploy(image)).outcome is Outcome.SUCCEEDED
        assert ("failing too when they stopped" in web.service.rollout.why_not_judged) == warns


async def test_a_short_outage_does_not_fail_a_canary_that_has_run_for_long():
    async with traffic(JUDGED | SOON | {"update.canary": 1}) as web:
        web.per_second = 10
        await web.deploy("good", 120)
        web.background_errors = 1.0
        await web.run(20)
        web.background_errors = 0.0
        await web.run(80)
        assert is_under_way(web.service)
        assert not web.service.rollout.waits_for


async def test_the_other_routers_do_not_pass_a_release_while_one_is_silent():
    async with traffic(JUDGED) as web:
        web.per_second, web.silent = 50, {"n2"}
        await web.deploy("good", 40)
        assert web.service.rollout.waits_for == FOR_REPORTS
        web.silent = set()
        assert (await web.finish(2, 20)).outcome is Outcome.SUCCEEDED


async def test_status_reports_a_long_wait_and_follows_the_silent_routers():
    async with traffic(JUDGED) as web:
        web.per_second, web.silent = 5, {"n1", "n2"}
        await web.deploy("good", 50)
        assert (web.service.rollout.waits_for, problems(web)) == (FOR_REPORTS, [])
        for silent, names in (({"n1", "n2"}, "nodes n1 and n2"), ({"n2"}, "node n2")):
            web.silent = silent
            await web.run(30)
            [problem] = problems_of(web)
            assert (problem.kind, problem.severity) == ("update-waiting", "warning")
            assert problem.reasons == (
                f"update in progress: {FOR_REPORTS}; no report from {names}",
            )
        version = web.service.version
        await web.run(10)
        assert web.service.version == version
        web.silent = set()
        assert (await web.finish(2, 90)).outcome is Outcome.SUCCEEDED
        assert not problems(web)


async def test_the_failure_at_the_deadline_names_the_silent_router():
    async with traffic(JUDGED | SOON) as web:
        web.per_second, web.silent = 5, {"n2"}
        assert (await web.deploy("good")).reason.endswith("; no report from node n2")
        assert "update-waiting" not in problems(web)


async def test_a_router_that_misses_hangs_fails_a_release_but_passes_none():
    async with traffic(JUDGED) as web:
        web.per_second, web.old_routers = 50, {"n2"}
        assert (await web.deploy("bad")).outcome is Outcome.FAILED
        assert (await web.deploy("good")).outcome is Outcome.SUCCEEDED
        assert web.service.rollout.why_not_judged.startswith(FOR_UPGRADE)
        await web.relabel(CANARY)
        await web.deploy("good:2", 60)
        assert (awaits_promotion(web.service), web.service.rollout.waits_for) == (True, FOR_UPGRADE)


@pytest.mark.parametrize(
    ("features", "report", "is_awaited"),
    [
        (OF_0_3_0, RouterReport(fault="HAProxy is not installed"), False),
        (OF_0_3_0, RouterReport(fault="port 80 is in use by another program"), False),
        (OF_0_3_0, RouterReport(fault="port 443 is in use by another program"), False),
        (OF_0_3_0, RouterReport(fault="no space left on device"), True),
        (OF_0_3_0, RouterReport(is_serving=True), True),
        (OF_0_2_0, RouterReport(), False),
        (SUPPORTED, RouterReport(fault="HAProxy is not installed", is_stopped=True), False),
        (SUPPORTED, RouterReport(fault="HAProxy is not installed"), True),
    ],
)
async def test_an_update_waits_only_for_nodes_that_may_run_a_proxy(features, report, is_awaited):
    async with traffic(JUDGED) as web:
        await web.world.store.propose([Create(object=router("n3", report, features=features))])
        web.per_second = 30
        await web.deploy("good", 20)
        assert web.service.rollout.waits_for == FOR_REPORTS * is_awaited
        assert is_under_way(web.service) == is_awaited
        assert not web.service.rollout.why_not_judged


async def test_a_release_that_passes_on_unread_grpc_statuses_completes_with_a_warning():
    async with traffic(JUDGED) as web:
        web.per_second, web.unverified = 50, 1.0
        assert (await web.deploy("bad")).outcome is Outcome.FAILED
        for image, options in (("good", {}), ("good:2", CANARY)):
            await web.relabel(options)
            assert (await web.deploy(image)).outcome is Outcome.SUCCEEDED
            (warning,) = error_rate_warnings(web.service, 0)
            assert re.search(r" (\d+) of \1 responses had their gRPC status in trailers", warning)
        web.unverified = 0.0
        assert (await web.deploy("good:3")).outcome is Outcome.SUCCEEDED
        assert not error_rate_warnings(web.service, 0)


async def test_a_release_that_has_failed_before_may_repair_a_quiet_site():
    async with traffic(JUDGED, replicas=1, order=UpdateOrder.STOP_FIRST) as web:
        web.per_second, web.image_errors = 20, {"fix": 1.0}
        assert (await web.deploy("fix")).outcome is Outcome.FAILED
        await web.run(20)
        web.per_second, web.image_errors = 0.6, {"web:1": 1.0}
        assert (await web.deploy("fix")).outcome is Outcome.SUCCEEDED
        assert "too few requests" in web.service.rollout.why_not_judged


@pytest.mark.parametrize("outage", [1.0, 0.7])
async def test_an_outage_that_ended_before_the_update_does_not_prevent_a_rollback(outage):
    async with traffic(JUDGED) as web:
        web.per_second, web.image_errors = 200, {"web:1": outage}
        await web.run(20)
        web.per_second, web.image_errors = 5, {"bad": 0.3}
        await web.run(5)
        result = await web.deploy("bad")
        assert (result.outcome, images(web)) == (Outcome.FAILED, {"web:1"})
        assert "the old ones 0 of" in result.reason


async def test_a_failed_update_is_not_rolled_back_to_tasks_that_do_worse():
    async with traffic(JUDGED | SOON) as web:
        web.per_second, web.image_errors, web.silent = 20, {"web:1": 1.0}, {"n2"}
        assert "it is not rolled back, because the old tasks fail more" in (
            (await web.deploy("fix")).reason
        )
        assert web.service.update_status.state is UpdateState.PAUSED
        assert "fix" in images(web)
        await web.world.act("web", "resume")
        assert not web.service.rollout.is_better_than_old
