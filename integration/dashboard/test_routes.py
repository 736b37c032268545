"""Routes, certificates and requests in Chromium. A stand-in for the manager gives the prepared responses."""

import json
import re
import threading
import time
from contextlib import ExitStack

import pytest
from playwright.sync_api import expect

from common.model.engine_json import rfc3339
from integration.dashboard.pages import HOSTILE, PHONE, WAIT_MS, check_command, follow, opened
from integration.support.browser import SHELL_FIRST, chromium, dashboard
from manager.api.overview.records import service_record
from manager.routes.certificates import NEEDS_PROVIDER
from tests.support.routes import routed, swarm_of
from tests.support.unix_api import Answer, unix_api

DAY = 86400
WEB = routed("web", "shop.test:80,blog.test:80")
FAILING = {"Type": "service", "ID": WEB.id, "Name": "web", "Kind": "route-failing"}
FAILING |= {"State": "requests fail", "Severity": "critical", "Reasons": [f"paths: {HOSTILE}"]}
FAILING |= {"Command": "swarmctl route logs --status 5xx shop.test"}
UNKNOWN = Answer(status=404, body={"message": "page not found"})
TARGET = {"Method": HOSTILE[:20], "Host": HOSTILE, "Path": f"/{HOSTILE}"}
REQUEST = TARGET | {"Time": "2026-03-01T12:00:00Z", "Node": "m1", "Service": "web", "Task": ""}
REQUEST |= {"Client": "192.0.2.7", "Status": 502, "GrpcStatus": None, "Outcome": "failed"}
REQUEST |= {"Reason": "", "Seconds": 1.5, "Bytes": 10}
LOG = {"Requests": [], "Unavailable": [], "IsCut": False, "HasAll": False, "AccessLog": False}
LOG |= {"Routers": 2}


def certificate(source, days, name=""):
    end = time.time() + days * DAY
    times = {"NotBefore": rfc3339(end - 90 * DAY), "NotAfter": rfc3339(end)}
    return {"Source": source, "Name": name, "Issuer": HOSTILE, **times}


def route(host, **more):
    """As release 0.3.0 lists it."""
    plain = {"Host": host, "Path": "/", "Port": 80, "ServiceID": "other", "Service": "other"}
    plain |= {"HealthyTasks": 1, "Redirect": "", "Maintenance": False, "Conflict": "", "ACME": None}
    return plain | {"Certificate": certificate("local", 80), **more}


def usage(**more):
    def measured(**series):
        return {"Current": {name: one[-1] for name, one in series.items()}, "Series": series}

    none, traffic = [None] * 4, [1000 * 1024] * 4
    total = measured(CPU=none, Memory=none, NetworkRx=traffic, NetworkTx=traffic)
    requests = measured(Rate=[2, None, 2, None], ServerErrors=none, ResponseSeconds=none)
    plain = {"Start": 0, "StepSeconds": 15, "Tasks": [], "Errors": []}
    return plain | {"Total": total, "Requests": requests, **more}


@pytest.fixture(scope="module")
def browser():
    expect.set_options(timeout=WAIT_MS)
    with chromium(programs=SHELL_FIRST) as made:
        yield made


@pytest.fixture
def api(tmp_path):
    with unix_api(tmp_path) as made:
        yield made


@pytest.fixture
def visit(api, browser):
    """Opens the overview on a phone, for a role."""
    ended = threading.Event()

    def lines(role):
        status = {"HasQuorum": True, "Managers": 1, "RunningTasks": 0}
        first = {
            "Client": {"Role": role, "Name": "", "Via": "m1"},
            "Swarm": {"Status": status | {"Problems": [FAILING], "ProblemCount": 1}},
            "Services": {WEB.id: service_record(swarm_of(WEB), WEB, (), ())},
        }
        while not ended.wait(0 if first else 1):
            yield json.dumps(first | {"Time": time.time()}).encode() + b"\n"
            first = {}

    with ExitStack() as stack:

        def open_page(role):
            # The command checks the connection before it follows the stream.
            api.answer("GET /swarmd/overview", {}, Answer(chunks=lines(role)))
            served = stack.enter_context(dashboard(["-H", api.host]))
            page = stack.enter_context(opened(browser, served.link))
            page.set_viewport_size(PHONE)
            return page

        yield open_page
        ended.set()


def check_text_stays_text(page):
    expect(page.get_by_role("main")).to_contain_text(HOSTILE)
    assert page.locator("main img, main script, .requests a:not([href^='#/'])").count() == 0
    assert page.evaluate("document.documentElement.scrollWidth") == PHONE["width"]


def test_a_wildcard_is_no_link_and_names_its_missing_provider(api, visit):
    unordered = {"NextOrderAt": "", "Error": NEEDS_PROVIDER, "Challenge": ""}
    failed = {"NextOrderAt": "", "Error": "refused", "Challenge": "dns-01"}
    routes = [route("*.a.test", ACME=unordered), route("b.test", ACME=failed)]
    api.answer("GET /swarmd/routes", routes)
    api.answer("GET /swarmd/routes/certificates", [])
    page = visit("admin")

    follow(page, "Routes")
    expect(page.get_by_role("main")).to_contain_text("*.a.test")
    expect(page.locator("main a[href^='https:']")).to_have_text(["b.test"])
    follow(page, "Certificates")
    states = page.locator("td[data-label=State]")
    expect(states).to_have_text(["Needs a DNS provider", "Order failed"])
    expect(page.get_by_role("main")).to_contain_text("swarmctl swarm update --dns-provider")


def test_routes_certificates_and_the_requests_of_a_failing_route(api, visit):
    ordered = {"Certificate": certificate("acme", 20), "ACME": {"Error": HOSTILE}}
    api.answer(
        "GET /swarmd/routes",
        [
            route("a.test", ServiceID=WEB.id, Failing=False, Options={"allow": HOSTILE}, **ordered),
            route("b.test", Maintenance=True, Certificate=certificate("user", -1, "bought")),
            route("c.test", Sleeping=True, HealthyTasks=0),
            route("d.test", HealthyTasks=0),
            route("e.test", Refusal="no secret"),
            route("f.test", Conflict=HOSTILE, Certificate=None),
            route("shop.test", ServiceID=WEB.id, Service="web", Failing=True),
        ],
    )
    spare = certificate("user", 5, "spare") | {"Hosts": ["z.test"], "UsedBy": []}
    api.answer("GET /swarmd/routes/certificates", [spare])
    missing = [{"Node": "w1", "Reason": "it is down"}]
    slowest = [TARGET | {"Requests": 3, "Average": 2, "Max": 4}]
    latency = {"Median": 0.004, "P95": 0.25, "P99": 2, "Requests": 1200, "SlowestPaths": slowest}
    api.answer("GET /swarmd/usage/services/web", usage(Latency=latency, LatencyUnavailable=missing))
    grpc = REQUEST | {"Status": 200, "GrpcStatus": 14}
    gone = REQUEST | {"Status": 0, "Outcome": "abandoned"}
    api.answer("GET /swarmd/routes/logs", LOG | {"Requests": [REQUEST, grpc, gone]})
    page = visit("admin")
    states = page.locator("td[data-label=State]")

    follow(page, "Routes")
    expect(states).to_have_text(
        ["Failing", "No healthy task", "Closed", "Not served", "Ready", "Maintenance", "Sleeping"]
    )
    check_text_stays_text(page)
    follow(page, "Certificates")
    expect(states).to_have_text(["Not renewed", "Expired", *["Valid"] * 4, "Not in use"])
    check_text_stays_text(page)

    follow(page, "Show requests")
    expect(page.get_by_role("combobox", name="Host")).to_have_value("shop.test")
    expect(page.get_by_role("combobox", name="Status")).to_have_value("5xx")

    follow(page, "Service web")
    results = page.locator("td[data-label=Result]")
    expect(results).to_have_text(["Abandoned", "200gRPC UNAVAILABLE", "502"])
    expect(page.locator(".percentiles dd")).to_have_text(
        ["4 ms", "250 ms", "2 s", "1,200", "\N{EN DASH}"]
    )
    expect(page.get_by_role("region", name="Response times")).to_contain_text("w1: it is down")
    page.locator("summary").first.press("Enter")
    check_text_stays_text(page)
    page.get_by_role("searchbox").fill("502")
    expect(results).to_have_text(["502"])

    api.answer("GET /swarmd/routes/logs", LOG | {"Unavailable": missing})
    for label, value in {"Host": "blog.test", "Status": "5xx", "Duration": "3"}.items():
        page.get_by_role("combobox", name=label).select_option(value)
    command = page.locator(".requests .command code")
    expect(command).to_contain_text("--slower-than")
    check_command(
        command.inner_text(), "route logs --service web --status 5xx --slower-than 3s blog.test"
    )
    query = {"service": "web", "host": "blog.test", "status": "5xx", "slower-than": "3"}
    assert query | {"tail": "500"} in [one.query for one in api.requests]
    expect(page.get_by_role("region", name="Recent requests")).to_contain_text(
        re.compile("w1: it is down.*No matching requests are known")
    )


def test_waiting_requests_are_shown_and_a_partial_sum_is_marked(api, visit):
    found = usage(Latency=None)
    partial = {"Current": {"Rate": 1}, "Series": {"Rate": [2, 1, 2, 1]}, "Missing": [HOSTILE]}
    found["Requests"] |= {"Waiting": 7, "Partial": partial}
    api.answer("GET /swarmd/routes/logs", LOG)
    for name in (WEB.id, "web"):
        api.answer(f"GET /swarmd/usage/services/{name}", found)
    page = visit("view")
    follow(page, "Service web")
    expect(page.locator(".percentiles dd")).to_have_text([*"\N{EN DASH}" * 4, "7"])
    follow(page, "Status")
    requests = page.locator("figure", has_text="Requests")
    expect(requests.locator(".reading")).to_have_text(["1/s", "7 waiting"])
    expect(requests.get_by_role("heading")).to_have_text("Requests (partial)")
    expect(requests.locator("path.line")).to_have_attribute("d", re.compile(r"^M[^M]+$"))
    expect(requests.locator("path.partial")).to_have_attribute("d", re.compile(r"^(M[^M]+){2}$"))
    check_text_stays_text(page)


def test_a_volume_on_a_lost_node_is_not_shown_as_in_use(api, visit):
    volume = {"Name": "data", "NodeID": "w1", "State": "current", "Services": [], "Size": 1}
    volumes = [volume | {"Name": one, "NodeState": one} for one in ("down", "ready")]
    api.answer("GET /swarmd/volumes", {"Volumes": volumes})
    page = visit("deploy")
    follow(page, "Data")
    expect(page.locator("td[data-label=State]")).to_have_text(["Unavailable", "In use"])


def test_what_is_unknown_or_not_allowed_is_not_shown_as_nothing(api, visit):
    """A deploy credential, and a manager of release 0.3.0."""
    api.answer("GET /swarmd/routes", [route("shop.test")])
    api.answer("GET /swarmd/routes/logs", UNKNOWN)
    api.answer(f"GET /swarmd/usage/services/{WEB.id}", usage())
    api.answer("GET /swarmd/usage/services/web", usage())
    page = visit("deploy")
    follow(page, "Routes", "Certificates")
    expect(page.get_by_role("main")).to_contain_text("only the certificates of its own routes")
    assert "/swarmd/routes/certificates" not in [one.path for one in api.requests]

    follow(page, "Service web")
    expect(page.get_by_text("runs a release without")).to_have_count(2)
    follow(page, "Status")
    requests, errors = (page.locator("figure", has_text=one) for one in ("Requests", "Errors"))
    expect(requests.locator("path.line")).to_have_attribute("d", re.compile(r"^(M[\d. ]+h0){2}$"))
    expect(requests.locator(".reading")).to_have_text(["\N{EN DASH}", "\N{EN DASH} waiting"])
    expect(errors.get_by_role("img")).to_have_attribute("aria-label", "Errors, no data")
    expect(errors.locator(".reading .muted")).to_have_text(["4xx", "5xx", "abandoned"])
    network = page.locator("figure", has_text="Network")
    network.get_by_role("img").press("ArrowLeft")
    expect(network).to_contain_text(" at ")
    assert network.evaluate("(one) => one.scrollWidth === one.clientWidth")

    follow(page, "Logs")
    with page.expect_websocket(lambda one: "since=" in one.url) as sent:
        page.get_by_role("button", name="Include removed tasks").click()
    since = int(re.search(r"since=(\d+)", sent.value.url)[1])
    assert round((time.time() - since) / 3600) == 7 * 24
