"""``compose up SERVICE``: which services it touches."""

import pytest

from cli.swarmctl.client import Client
from cli.swarmctl.compose.remove import stop_stack
from cli.swarmctl.compose.run import Options
from cli.swarmctl.compose.screen import Screen
from cli.swarmctl.compose.selection import planner_for
from tests.cli.swarmctl.compose.test_jobs import service, task_of
from tests.support.statuses import status

FILE = """
services:
  db: {image: a}
  migrate: {image: a, depends_on: [db]}
  api: {image: a, depends_on: {migrate: {condition: service_completed_successfully}}}
  other: {build: ., links: ["db:database"], secrets: [key]}
  base: {build: .}
  tool: {build: {additional_contexts: ["base=service:base"]}}
secrets: {key: {file: missing}}
"""


@pytest.fixture
def plan(api, folder):
    for path in ("services", "networks", "secrets", "configs", "tasks"):
        api.answer(f"GET /{path}", [])
    api.answer("GET /info", {"Swarm": {"NodeID": "m1", "Cluster": {"SwarmdFeatures": ["jobs"]}}})

    def plan(name, *, alone=False, prunes=False):
        options = Options(resolve="never", all_here=True, prunes=prunes)
        client = Client(api.host, {})
        return planner_for(client, folder.load(FILE), options, {name}, alone=alone).checked_plan()[
            1
        ]

    return plan


def test_a_service_comes_with_its_dependencies_and_nothing_else(plan):
    assert list(plan("api").specs) == ["shop_db", "shop_migrate", "shop_api"]


def test_a_service_whose_image_a_build_uses_is_not_deployed(api, plan):
    for name in ("base", "tool"):
        api.answer(f"GET /images/shop-{name}/json", {"Id": "sha256:1"})
    assert list(plan("tool").specs) == ["shop_tool"]


def test_a_spec_does_not_depend_on_the_selection(plan):
    specs = plan("migrate").specs
    assert specs["shop_migrate"]["Labels"]["swarmd.migration"] == "true"
    assert specs["shop_db"]["TaskTemplate"]["Networks"][0]["Aliases"] == ["database", "db"]


def test_services_that_are_not_selected_are_no_orphans(api, plan):
    deployed = [service("shop_other"), service("shop_gone")]
    for one in deployed:
        one["Spec"]["Labels"] = {"com.docker.stack.namespace": "shop"}
    api.answer("GET /services", deployed)
    steps = [f"{step.action} {step.name}" for step in plan("db", prunes=True).steps]
    assert steps == ["create shop_default", "create shop_db", "remove shop_gone"]


@pytest.mark.parametrize(("reason", "suffix"), [("", ""), ("it does not exist", ":optional")])
def test_no_deps_does_not_wait_for_what_it_does_not_start(api, plan, capsys, reason, suffix):
    api.answer("POST /swarmd/dependencies", {"shop_migrate:completed": reason})
    (spec,) = plan("api", alone=True).specs.values()
    assert spec["Labels"]["swarmd.depends-on"] == f"shop_migrate:completed{suffix}"
    assert ("starts without waiting for shop_migrate" in capsys.readouterr().err) == bool(reason)


def test_ctrl_c_stops_only_the_named_services(api):
    api.answer("GET /volumes", {"Volumes": []})
    api.answer("GET /services", [service("shop_db"), service("shop_api")])
    api.answer("GET /tasks", [task_of("shop_db", "running") | {"NodeID": "m1"}])
    api.answer("DELETE /services/shop_api", {})
    api.answer("GET /swarmd/operations/stack-removal/shop", status("succeeded"))
    stop_stack(Client(api.host, {}), "shop", Screen(), ["api"])
    assert [one.path for one in api.requests if one.method != "GET"] == ["/services/shop_api"]


def test_a_stack_that_does_not_stop_delays_no_other(api, run):
    for noun in ("secrets", "configs", "networks"):
        api.answer(f"GET /{noun}", [])
    api.answer("GET /services", [service("web")])
    for path in ("services/web", "swarmd/stacks/a", "swarmd/stacks/b"):
        api.answer(f"DELETE /{path}", {})
    stuck = status("failed") | {"Reason": "still stopping"}
    api.answer("GET /swarmd/operations/stack-removal/a", stuck)
    api.answer("GET /swarmd/operations/stack-removal/b", status("succeeded"))
    code, _, err = run("stack", "rm", "a", "b")
    assert (code, err) == (1, "Error: still stopping\n")
    steps = [one.path for one in api.requests if one.method != "GET" or "removal" in one.path]
    assert [one.rpartition("/")[2] for one in steps] == ["a", "b", "web", "web", "a", "b"]


def test_an_unknown_service_is_an_error(run, tmp_path):
    (tmp_path / "c.yaml").write_text(FILE)
    code, _, err = run("compose", "-f", str(tmp_path / "c.yaml"), "up", "-d", "dbb")
    assert (code, err) == (1, "Error: no such service: dbb\n")
