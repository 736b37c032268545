"""What ``status`` and the webhook say of a route that fails."""

import re
from dataclasses import replace

import pytest

from cli.swarmctl.parser import bind, split
from common.model.engine_json import rfc3339_seconds
from common.model.failure import Failure, FailureHistory
from common.model.node import Availability, NodeState
from common.model.routes import RouteFailure
from common.model.service import Outcome, Revision, UpdateState, UpdateStatus
from common.model.stack import Member, Release, Stack
from common.model.task import TaskState, TaskStatus
from common.model.webhook import Format, Notification, Webhook
from common.protocol.route_messages import FailedRequests
from manager.api import services
from manager.routes.failing import checked
from manager.status.problems.failing_routes import failing_problems
from manager.status.problems.survey import Survey
from manager.status.webhook.alerts import Debouncer, alert_of
from manager.status.webhook.formats import message_of
from manager.store.changes import Create, Update
from tests.manager.status.problems.test_incidents import shown
from tests.manager.status.webhook.test_formats import HOSTILE
from tests.support.builders import NOW, task
from tests.support.chat_services import SERVICES
from tests.support.protected import SHOP, protect
from tests.support.routes import host, routed, router, swarm_of
from tests.support.standby_site import site
from tests.support.two_stacks import VIEWER, two_stacks

FAILURE = RouteFailure(
    id="web", since=NOW - 60, last_failed_at=NOW, failed=58, requests=60,
    hosts=("gone.test", "www.test"), statuses=("500", "502"), paths=("/", "/index.php"),
)  # fmt: skip
GOOD = Revision(number=1, outcome=Outcome.SUCCEEDED, created_at=NOW - 10**6)
WEB = routed("web", "shop.test:80 www.test:80", "shop", revisions=(GOOD,))
MEMBER = Member(name="web", service_id="web", revision=2)
RELEASE = Release(id="r", stack="shop", number=7, previous=6, outcome=Outcome.SUCCEEDED)


def survey_of(*objects):
    state = swarm_of(host(stack="shop"), router(), task(of=WEB), *objects)
    survey = Survey(state, {}, NOW, has_quorum=True)
    list(survey.steps())
    return survey


def problem_of(web=WEB, failure=FAILURE, *more):
    (problem,) = survey_of(web, failure, *more).problems()
    return problem


def test_it_names_the_statuses_the_paths_and_where_to_look():
    problem = problem_of()
    assert (problem.name, problem.kind, problem.severity) == ("web", "route-failing", "critical")
    assert problem.reasons[0] == (
        f"58 of the last 60 requests before {rfc3339_seconds(NOW)} failed (500, 502) at www.test; "
        f"failing since {rfc3339_seconds(NOW - 60)}"
    )
    assert problem.reasons[1] == "paths: /, /index.php"
    assert problem.command == "swarmctl route logs --status 5xx www.test"
    hang = replace(FAILURE, hosts=(), statuses=("no response",), paths=())
    assert problem_of(WEB, hang).command == "swarmctl route logs shop.test"


@pytest.mark.parametrize(
    ("age", "restores", "release", "expected"),
    [
        (300, 0, None,
         "revision 2, 5 minutes ago; if that is the cause, try revision 1: `swarmctl service rollback web`"),
        (300, 1, None, "revision 2, 5 minutes ago"),
        (3 * 86400, 0, None, "revision 2, 3 days ago"),
        (10, 0, None, "revision 2, 10 seconds ago, when it was already failing"),
        (9999, 0, {"created_at": NOW - 120},
         "release 7 of stack shop, 2 minutes ago; if that is the cause, try release 6: `swarmctl stack rollback shop`"),
        (290, 0, {"created_at": NOW - 300, "previous": 0, "members": (MEMBER,)},
         "release 7 of stack shop, 5 minutes ago"),
        (300, 0, {"created_at": NOW - 9999},
         "revision 2, 5 minutes ago; if that is the cause, try revision 1: `swarmctl service rollback web`"),
    ],
)  # fmt: skip
def test_it_names_the_last_release(age, restores, release, expected):
    web = replace(
        WEB, revisions=(GOOD, Revision(number=2, created_at=NOW - age, restores=restores))
    )
    stack = (Stack(id="shop", release_ids=("r",)), replace(RELEASE, **release)) if release else ()
    assert problem_of(web, FAILURE, *stack).reasons[2] == f"last deployed: {expected}"


@pytest.mark.parametrize("kind", ["stack", "service"])
@pytest.mark.parametrize(
    ("deploys", "expected"),
    [
        ([(-3, 0)], "rollback NAME"),
        ([(10, 0)], None),
        ([(-3600, 0), (10, 0)], None),
        ([(-3, 0), (4, 0)], "rollback NAME --to 1"),
        ([(-3, 0), (4, 0), (40, 2)], "rollback NAME --to 1"),
        ([(-3, 0), (4, 0), (40, 1)], None),
    ],
)
def test_it_suggests_what_ran_before_the_failure(kind, deploys, expected):
    """A deploy is its seconds after the first failure, and the number to which it rolls back."""
    revisions, releases = [], []
    member = replace(MEMBER, spec=WEB.spec)
    for number, (after, to) in enumerate([(-(10**6), 0), *deploys], 1):
        both = {"number": number, "created_at": FAILURE.since + after}
        revisions.append(replace(GOOD, restores=to, **both))
        way = {"previous": to or number - 1, "is_rollback": bool(to)}
        releases.append(replace(RELEASE, id=f"r{number}", members=(member,), **way, **both))
    stack = (Stack(id="shop", release_ids=tuple(one.id for one in releases)), *releases)
    web = replace(WEB, revisions=tuple(revisions))
    reason = problem_of(web, FAILURE, *(stack if kind == "stack" else ())).reasons[2]
    commands = re.findall(rf"try \w+ 1: `swarmctl {kind} (.*)`", reason)
    assert all(callable(bind(split([kind, *one.split()])[-1])) for one in commands)
    commands = [re.sub("shop|web", "NAME", one) for one in commands]
    assert (commands, "`" in reason) == (([expected], True) if expected else ([], False))


@pytest.mark.parametrize("stack", ["shop", "other"])
@pytest.mark.parametrize(
    ("state", "node", "expected"),
    [
        (TaskState.RUNNING, NodeState.READY, ""),
        (TaskState.COMPLETE, NodeState.READY, ""),
        (TaskState.FAILED, NodeState.READY, "has no running task"),
        (TaskState.RUNNING, NodeState.DOWN, "has a task on a node that is down"),
    ],
)
def test_a_missing_database_comes_first_and_excuses_the_deploy(stack, state, node, expected):
    labels = {"swarmd.depends-on": "db"} if stack == "other" else {}
    revisions = (GOOD, Revision(number=2, created_at=NOW - 70))
    web = routed("web", "shop.test:80", "shop", labels=labels, revisions=revisions)
    db = routed("db", "", stack)
    of_db = replace(task(of=db, node_id="n2"), id="of-db", status=TaskStatus(state=state))
    problems = survey_of(web, FAILURE, db, of_db, router("n2", state=node)).problems()
    (reasons,) = (one.reasons for one in problems if one.kind == "route-failing")
    assert (reasons[0] == f"possible cause: service db {expected}") == bool(expected)
    assert ("rollback" in reasons[-1]) == (not expected)


@pytest.mark.parametrize(
    ("ages", "is_named"),
    [((120, 5), True), ((5,), False), ((121, 5), False), ((400, 300, 200), False)],
)
def test_a_service_in_a_restart_loop_is_a_possible_cause_although_a_task_runs(ages, is_named):
    web = replace(WEB, revisions=(GOOD, Revision(number=2, created_at=NOW - 70)))
    db = routed("db", "", "shop")
    failures = tuple(
        Failure(task_id=f"t{one}", state=TaskState.FAILED, at=NOW - one) for one in ages
    )
    history = FailureHistory(id="db", failures=failures, total=len(failures))
    problems = survey_of(web, FAILURE, db, task(of=db), history).problems()
    (reasons,) = (one.reasons for one in problems if one.kind == "route-failing")
    causes = [one for one in reasons if one.startswith("possible cause")]
    assert causes == ["possible cause: service db keeps failing"] * is_named
    assert ("rollback" in reasons[-1]) == (not is_named)


@pytest.mark.parametrize(
    ("failures", "command"),
    [
        ((FAILURE,), "rollback"),
        ((replace(FAILURE, succeeding_since=NOW),), "ps --no-trunc"),
        ((), "ps --no-trunc"),
    ],
)
def test_the_next_step_of_a_paused_update_is_the_rollback_while_requests_fail(failures, command):
    web = replace(
        WEB,
        update_status=UpdateStatus(state=UpdateState.PAUSED),
        rollout=replace(WEB.rollout, unknown_since=NOW),
    )
    new = replace(task(of=web), revision=GOOD.number)
    commands = {one.kind: one.command for one in survey_of(web, new, *failures).problems()}
    assert commands["update-paused"] == f"swarmctl service {command} web"


@pytest.mark.parametrize("name", SERVICES)
def test_every_format_has_all_of_it_and_paths_stay_text(name):
    for text in (*HOSTILE, "www.evil.com/login", "_a_/~b~/:fire:/#general"):
        path = checked(FailedRequests(host="", path=f"/{text}", status=500), ()).path
        alert = alert_of(problem_of(WEB, replace(FAILURE, paths=(path,))))
        message = message_of(Format(name), Notification(id="n", appeared=(alert,)), "swarm")
        line = SERVICES[name](message.headers, message.body)
        found = re.search(r"\(500, 502\).* - paths: (.*) - last deployed: revision 1", line)
        assert re.fullmatch(r"/([A-Za-z0-9/%…-]|\[\.\])*", found[1])


@pytest.mark.parametrize(("delay", "seconds"), [(60, 0), (300, 240)])
def test_the_minute_of_failures_counts_towards_the_delay_of_the_webhook(delay, seconds):
    debouncer, alerts = Debouncer(), [alert_of(problem_of())]
    webhook = Webhook(id="default", url="", delay_seconds=delay)
    assert next(at for at in range(999) if debouncer.observe(alerts, webhook, at)[0]) == seconds


@pytest.mark.parametrize(("age", "is_folded"), [(30, True), (3600, False)])
def test_it_is_part_of_the_loss_of_a_service_of_its_stack(age, is_folded):
    api = routed("api", "", "shop")
    lost = replace(router("n2", state=NodeState.DOWN), updated_at=NOW - 20)
    failure = replace(FAILURE, since=NOW - age)
    (incident,) = survey_of(WEB, api, task(of=api, node_id="n2"), lost, failure).incidents
    assert ("route-failing" in [one.kind for one in incident.problems]) == is_folded


async def test_it_is_part_of_a_failover_until_it_outlasts_that():
    async with site(SHOP) as one:
        await protect(one.world)
        labels = SHOP | {"swarmd.route": "shop.test:80"}
        await one.made.create("web", labels=labels, on="node.hostname==w2")
        await one.advance(20)
        failure = replace(FAILURE, since=one.made.clock.now(), last_failed_at=one.made.clock.now())
        await one.lose()
        await one.world.store.propose([Create(object=failure)])
        await one.advance(30)
        assert shown(one)[1] == []
        await one.advance(200)
        assert shown(one)[1] == [("web", "route-failing")]


async def test_a_credential_sees_only_those_of_its_stacks(monkeypatch):
    monkeypatch.setattr(services, "ALLOCATION_WAIT_SECONDS", 0.0)
    async with two_stacks() as swarm:
        for stack in ("shop", "billing"):
            web = swarm.root.service(f"{stack}_web")
            labels = {**web.spec.labels, "swarmd.route": f"{stack}.test:80"}
            await swarm.root.store.propose(
                [Update(object=replace(web, spec=replace(web.spec, labels=labels)))]
            )
            await swarm.root.add(replace(FAILURE, id=web.id, paths=(f"/{stack}-canary",)))
        for caller, stacks in ((swarm.caller, {"shop"}), (VIEWER, {"shop", "billing"})):
            swarm.caller = caller
            _, body = await swarm.call("GET", "/swarmd/problems")
            assert set(re.findall(r"/(\w+)-canary", str(body))) == stacks
        assert 'kind="route-failing"' in await swarm.root.get("/swarmd/metrics/swarm")


@pytest.mark.parametrize("event", ["failover", "move", "drain"])
async def test_errors_during_a_relocation_suggest_no_rollback_unless_they_outlast_it(event):
    async with site(SHOP) as found:
        await protect(found.world)
        await found.made.create("cache", labels=SHOP)
        await found.advance(200)
        since = found.made.clock.now()
        if event == "failover":
            await found.lose()
        elif event == "move":
            await found.move("w2")
        else:
            await found.change_node("w2", availability=Availability.DRAIN)
        await found.advance(90)
        web = replace(WEB, revisions=(GOOD, Revision(number=2, created_at=since - 600)))
        for first, last, is_explained in ((1, 20, True), (1, 300, False), (-150, 20, False)):
            failure = replace(FAILURE, since=since + first, last_failed_at=since + last)
            [problem] = failing_problems(found.state, web, failure, since + 300)
            text = "; ".join(problem.reasons)
            assert (event in text, "rollback" not in text) == (is_explained, is_explained), text
