"""Which requests a rehearsal sends to its routes, and how it judges the responses."""

import pytest
from typing_extensions import override

from cli.swarmctl.client import Client
from cli.swarmctl.compose.route_checks import Prober, RouteChecks
from cli.swarmctl.compose.screen import Screen
from cli.swarmctl.errors import FailureError
from cli.swarmctl.failover import Failover
from common.services.clones import Naming
from common.system.stopwatch import Stopwatch
from tests.cli.swarmctl.compose.test_jobs import task_of
from tests.support.unix_api import Answer

PROBE = "POST /swarmd/containers/c/probe"
DOWN = Answer(status=503, body={"message": "node w1 is down"})
OLD = Answer(status=404, body={"message": "page not found"})


class VirtualTime(Stopwatch):
    now = 0.0

    @override
    def read(self) -> float:
        return self.now

    @override
    def sleep(self, seconds: float) -> None:
        self.now += seconds


def spec(name, route, replicas=1, **options):
    labels = {f"swarmd.route.{key.replace('_', '-')}": value for key, value in options.items()}
    mode = {"Replicated": {"Replicas": replicas}}
    return {"Name": f"shop_{name}", "Labels": {"swarmd.route": route, **labels}, "Mode": mode}


WEB = spec("web", "a.test/api:80")


@pytest.fixture
def rehearse(api, capsys):
    def rehearse(before, after, new=WEB):
        """Returns the warnings. The last status of each list repeats."""
        time = VirtualTime()
        api.answer("GET /tasks", [task_of("web", "running") | {"NodeID": "w1"}])
        prober = Prober(Client(api.host, {}), Failover(time), Naming("shop", "copy"))
        checks = RouteChecks([WEB], [new], time, 0)
        for step, statuses in ((checks.record, before), (checks.compare, after)):
            answers = (
                {"Status": status, "Error": "" if status else "no response"}
                if isinstance(status, int)
                else status
                for status in statuses
            )
            api.answer(PROBE, *answers)
            step(prober, Screen(is_quiet=True))
        return capsys.readouterr().err

    return rehearse


@pytest.mark.parametrize(
    ("before", "after"), [([200], [404]), ([500], [200]), ([0] * 25 + [200], [502] * 50 + [200])]
)
def test_a_route_that_answers_in_time_passes(rehearse, before, after):
    assert rehearse(before, after) == ""


@pytest.mark.parametrize(
    ("before", "after"), [([200], [500]), ([401], [0]), ([DOWN, 0, 302], [500, DOWN])]
)
def test_a_route_that_stops_answering_fails_also_in_another_service(rehearse, before, after):
    with pytest.raises(FailureError, match=r"route a\.test/api of service shop_api"):
        rehearse(before, after, spec("api", "a.test/api:90"))


UNCHECKED = {
    "before the release: status 500": ([500], [500], WEB),
    "node w1 is down": ([200], [DOWN], WEB),
    "needs a newer swarmd": ([OLD], [OLD], WEB),
    "no task serves it": ([200], [0], spec("web", "a.test/api:80", replicas=0)),
    "route b.test could not be checked: status 500": ([200], [500], spec("web", "b.test:80")),
}


@pytest.mark.parametrize("warning", UNCHECKED)
def test_a_route_that_cannot_be_compared_gets_a_warning(rehearse, warning):
    assert warning in rehearse(*UNCHECKED[warning])


@pytest.mark.parametrize(
    ("new", "path", "prefix"),
    [
        (spec("api", "a.test/api:90", strip_prefix="true"), "", "/api"),
        (spec("api", "a.test:90"), "/api", ""),
    ],
)
def test_the_request_goes_where_a_router_would_send_it(api, rehearse, new, path, prefix):
    rehearse([200], [200], new)
    sent = [api.sent(PROBE).query.get(name, "") for name in ("host", "port", "path", "prefix")]
    assert sent == ["a.test", "90", path, prefix]
    assert "copy_api" in api.sent("GET /tasks").query["filters"]
