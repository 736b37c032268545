"""The order in which the services of a stack stop."""

import random

import pytest

from cli.swarmctl.client import Client
from cli.swarmctl.compose import remove
from cli.swarmctl.compose.screen import Screen
from tests.cli.swarmctl.compose.test_jobs import service, task_of
from tests.support.statuses import status
from tests.support.unix_api import Answer

REMOVAL = "GET /swarmd/operations/stack-removal/shop"


def dependent(name, needs=""):
    found = service(name)
    found["Spec"]["Labels"] = {"com.docker.stack.namespace": "shop", "swarmd.depends-on": needs}
    return found


@pytest.fixture
def shop(api):
    for noun in ("secrets", "configs", "networks"):
        api.answer(f"GET /{noun}", [])
    api.answer(
        "GET /services", [dependent("db"), dependent("web", "db:healthy"), dependent("cron")]
    )
    for name in ("db", "web", "cron"):
        api.answer(f"DELETE /services/{name}", {})
    api.answer(REMOVAL, status("succeeded"))
    return api


def steps(api):
    return [
        f"wait({request.query.get('services', '')})"
        if "removal" in request.path
        else request.path.split("/")[2]
        for request in api.requests
        if "removal" in request.path or (request.method != "GET" and "/services/" in request.path)
    ]


@pytest.mark.parametrize("seed", range(20))
def test_each_service_stops_once_and_after_its_dependents(seed):
    rng = random.Random(seed)
    needs = {f"s{n}": [f"s{other}" for other in range(n) if rng.random() < 0.2] for n in range(15)}
    levels = remove.stop_levels(
        [dependent(name, ",".join([*needed, "gone"])) for name, needed in needs.items()]
    )
    level_of = {item["ID"]: number for number, level in enumerate(levels) for item in level}
    assert sum(map(len, levels)) == len(level_of) == len(needs)
    assert all(level_of[name] < level_of[other] for name in needs for other in needs[name])


def test_a_cycle_stops_together():
    first, second, web = dependent("a", "b"), dependent("b", "a"), dependent("web", "a")
    assert remove.stop_levels([first, second, web]) == [[web], [first, second]]


def test_only_dependents_are_awaited(shop, run):
    assert run("stack", "rm", "shop")[0] == 0
    assert steps(shop) == ["web", "cron", "wait(web)", "db", "wait()"]


def test_a_detached_removal_waits_for_nothing_and_says_so(shop, run):
    code, _, err = run("stack", "rm", "-d", "shop")
    assert (code, sorted(steps(shop)), "at the same time" in err) == (
        0,
        ["cron", "db", "web"],
        True,
    )


def test_a_stack_without_dependencies_does_not_wait(shop, run):
    shop.answer("GET /services", [dependent("db"), dependent("web", "elsewhere")])
    assert (run("stack", "rm", "-d", "shop")[0], steps(shop)) == (0, ["db", "web"])


def test_the_order_holds_across_stacks(shop, run):
    shop.answer("GET /services", [dependent("db")], [dependent("web", "db")])
    shop.answer(REMOVAL.replace("shop", "infra"), status("succeeded"))
    assert (run("stack", "rm", "infra", "shop")[0], steps(shop)) == (
        0,
        ["web", "wait(web)", "db", "wait()", "wait()"],
    )


def test_a_refused_stack_leaves_no_earlier_one_half_removed(shop, run):
    shop.answer("DELETE /swarmd/stacks/other", Answer(status=403, body={"message": "not allowed"}))
    assert (run("stack", "rm", "shop", "other")[0], steps(shop)[-2]) == (1, "db")


@pytest.mark.parametrize(
    "answer", [status("running"), Answer(status=404, body={"message": "page not found"})]
)
def test_the_wait_is_bounded_also_with_an_older_manager(shop, run, monkeypatch, answer):
    monkeypatch.setattr(remove, "STOP_MARGIN_SECONDS", 0.01)
    shop.answer(REMOVAL, answer)
    shop.answer("GET /tasks", [task_of("web", "running") | {"NodeID": "w1"}])
    monkeypatch.setattr(remove, "_wait_for_tasks", lambda *_: None)
    code, _, err = run("stack", "rm", "shop")
    assert (code, "timed out waiting for web" in err, steps(shop)[-1]) == (0, True, "db")


def test_ctrl_c_stops_a_kept_dependency_last_with_its_present_version(shop):
    shop.answer("GET /volumes", {"Volumes": [{"Labels": {"com.docker.swarm.service.name": "db"}}]})
    shop.answer("GET /services/db", dependent("db") | {"Version": {"Index": 7}})
    shop.answer("POST /services/db/update", {})
    remove.stop_stack(Client(shop.host, {}), "shop", Screen())
    assert steps(shop) == ["web", "cron", "wait(web)", "db", "wait()"]
    assert shop.sent("POST /services/db/update").query["version"] == "7"
