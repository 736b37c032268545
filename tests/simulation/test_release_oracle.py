"""The oracle of the release operator reports each kind of wrong response, and accepts the others."""

import pytest

from tests.support.fake_clock import FakeClock
from tests.support.release_files import LIVE, App, Files
from tests.support.release_oracle import QUEUED_SECONDS_MAX, ReleaseOracle, Response, Rule

OLD = Files(apps={"web": App(name="old", routes=(LIVE,))})
RENAMED = {"name": "new", "version": 2}
BROKEN = {"is_broken": True, "order": "stop-first"}
FAILED, QUEUED = Response(error="503"), Response(service="new")


def answer(service, version, **fields):
    return Response(service=service, versions=frozenset({version}), **fields)


def oracle_after(edit, responses, *, is_restricted=False):
    """Each response lasts for as long as a request may be queued."""
    clock = FakeClock()
    oracle = ReleaseOracle(clock.now)
    oracle.observe({LIVE: answer("old", 1, is_restricted=is_restricted)})
    oracle.settled(OLD)
    if is_restricted:
        oracle.restricted.add(LIVE)
        oracle.enforce([LIVE])
    oracle.submitted(OLD.with_app("web", **edit))
    for response in responses:
        oracle.observe({LIVE: response})
        clock.skip(QUEUED_SECONDS_MAX)
    return oracle


CASES = {
    "a rename may queue": (RENAMED, [QUEUED, answer("new", 2)], []),
    "a queue is bounded": (RENAMED, [QUEUED, QUEUED, answer("new", 2)], [Rule.QUEUED]),
    "a rename fails no request": (RENAMED, [FAILED], [Rule.ANSWERED]),
    "a broken stateless successor fails none": (RENAMED | BROKEN, [FAILED], [Rule.ANSWERED]),
    "a broken start-first update fails none": ({"is_broken": True}, [FAILED], [Rule.ANSWERED]),
    "a broken stateful successor may": (RENAMED | BROKEN | {"is_stateful": True}, [FAILED], []),
    "a broken stop-first update may": (BROKEN, [FAILED], []),
    "a service without replicas may": ({"replicas": 0}, [FAILED], []),
    "a third service does not answer": (RENAMED, [answer("third", 2)], [Rule.OWNER]),
    "the new owner's old version does not answer": (RENAMED, [answer("new", 1)], [Rule.OWNER]),
    "a public route stays public": (RENAMED, [answer("new", 2, is_restricted=True)], [Rule.PUBLIC]),
}


@pytest.mark.parametrize(("edit", "responses", "expected"), CASES.values(), ids=CASES)
def test_responses_during_a_release(edit, responses, expected):
    assert [violation.rule for violation in oracle_after(edit, responses).violations] == expected


@pytest.mark.parametrize("response", [QUEUED, answer("new", 2)], ids=str)
def test_a_route_that_opens_is_reported(response):
    oracle = oracle_after(RENAMED, [response], is_restricted=True)
    assert [violation.rule for violation in oracle.violations] == [Rule.RESTRICTED]


def test_differences_name_the_services_and_routes_that_are_not_those_of_the_files():
    oracle = oracle_after(RENAMED, [])
    assert oracle.differences(OLD, {"old"}) == []
    assert oracle.differences(OLD.with_app("web", **RENAMED), {"old"}) == [
        "old is left",
        "new is missing",
        "live.test gets old v1",
    ]
