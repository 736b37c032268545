"""Clones and rehearsals in Chromium. A stand-in for the manager gives the prepared responses."""

import json
import threading
import time
from dataclasses import replace

from playwright.sync_api import expect

from common.model.clone import Clone, Rehearsal
from common.model.engine_json import rfc3339
from common.model.stack import STACK_LABEL
from integration.dashboard.pages import HOSTILE, PHONE, WAIT_MS, follow, opened
from integration.support.browser import SHELL_FIRST, chromium, dashboard
from manager.api.overview.records import clone_record, service_record
from tests.support.builders import service, state_of
from tests.support.unix_api import Answer, unix_api

TRIAL = "shop-rehearsal-2"


def record(stack, condition):
    one = service(1)
    spec = replace(one.spec, name=f"{stack}_web", labels={STACK_LABEL: stack})
    one = replace(one, id=stack, spec=spec)
    return service_record(state_of([one]), one, (), ()) | {"Condition": condition}


def release(number, at):
    times = {"Release": number, "CreatedAt": rfc3339(at), "Current": number == 2}
    return times | {"Outcome": "succeeded", "Author": "ci", "Services": []}


def rehearsal(name, at, phase, **more):
    plain = {"ID": name, "Name": name, "Phase": phase, "CreatedAt": rfc3339(at), "Author": "ci"}
    return plain | {"Rehearsal": {"Reason": "", "Message": "", "DeployedAs": 0, **more}}


def test_the_history_has_rehearsals_and_clones_are_marked(tmp_path):
    now, ended = time.time(), threading.Event()
    clones = (
        Clone(id="a", name="staging", source="shop", data_at=now - 7300),
        Clone(id="b", name=TRIAL, source="shop", rehearsal=Rehearsal()),
    )
    status = {
        "HasQuorum": True,
        "Managers": 1,
        "RunningTasks": 0,
        "Problems": [],
        "ProblemCount": 0,
    }
    conditions = {"shop": "healthy", "staging": "healthy", TRIAL: "paused"}
    overview = {
        "Client": {"Role": "view", "Name": "", "Via": "m1"},
        "Swarm": {"Status": status | {"Clones": [*map(clone_record, clones)]}},
        "Services": {stack: record(stack, word) for stack, word in conditions.items()},
    }
    timed = [{"Service": "shop_migrate", "Seconds": 12.4, "Check": False}]
    history = {
        "Releases": [release(1, now - 400), release(2, now - 200)],
        "Rehearsals": [
            rehearsal(
                "first", now - 300, "removed", Outcome="succeeded", Migrations=timed, DeployedAs=2
            ),
            rehearsal(TRIAL, now - 100, "ready", Outcome="failed", Reason=HOSTILE, Migrations=[]),
        ],
    }

    def lines():
        first = overview
        while not ended.wait(0 if first else 1):
            yield json.dumps(first | {"Time": time.time()}).encode() + b"\n"
            first = {}

    expect.set_options(timeout=WAIT_MS)
    with unix_api(tmp_path) as api, chromium(programs=SHELL_FIRST) as browser:
        api.answer("GET /swarmd/overview", {}, Answer(chunks=lines()))
        api.answer("GET /swarmd/stacks/shop", history)
        try:
            with dashboard(["-H", api.host]) as served, opened(browser, served.link) as page:
                page.set_viewport_size(PHONE)
                expect(page.locator(".activity")).to_contain_text("staging_web")
                expect(page.locator(".activity")).not_to_contain_text(TRIAL)
                follow(page, "Services")
                cards = page.locator(".card.stack")
                expect(cards.locator(".badge")).to_have_text(["Healthy", "Rehearsal", "Healthy"])
                expect(cards.last).to_contain_text("Clone of shop · data from 2 h ago")
                page.goto(f"{served.address}#/stacks/shop/history")
                entries = page.locator(".history > li")
                titles = ["Rehearsal", "Release 2", "Rehearsal", "Release 1"]
                expect(entries.locator("h3")).to_have_text(titles)
                expect(entries.nth(2)).to_contain_text("shop_migrate migration took 12 s")
                expect(entries.nth(2)).to_contain_text("Followed by release 2")
                expect(entries.first).to_contain_text(HOSTILE)
                assert page.locator("main img, main script").count() == 0
                assert page.evaluate("document.documentElement.scrollWidth") == PHONE["width"]
                follow(page, TRIAL)
                expect(page.locator(".heading")).to_contain_text("Rehearsal of shop")
        finally:
            ended.set()
