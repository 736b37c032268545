"""A real rewind on the page of its stack, in Chromium."""

import os
import shlex

import pytest
from playwright.sync_api import expect

from integration.dashboard.pages import PHONE, WAIT_MS, follow, opened
from integration.support.browser import SHELL_FIRST, chromium, dashboard
from integration.support.cluster import lab
from integration.support.releases.gated_stack import gated_stack
from integration.support.releases.migrated_stack import MigratedStack
from integration.support.routes.application import import_image


@pytest.mark.exhaustive
def test_the_page_shows_a_rewind_and_the_command_that_undoes_it():
    expect.set_options(timeout=WAIT_MS)
    with lab(f"swarmd-dr{os.getpid()}", ("m1",)) as cluster:
        cluster.start()
        cluster.form(("m1",))
        import_image(cluster["m1"])
        with (
            gated_stack(cluster) as stack,
            chromium(programs=SHELL_FIRST) as browser,
            dashboard(["-H", stack.manager.socket]) as served,
            opened(browser, served.link) as page,
        ):
            site = MigratedStack(stack)
            site.set_up("--failover-after", "never")
            site.release(2).expect_exit(0)
            present = site.files()
            page.goto(f"{served.address}#/stacks/{stack.name}")
            with stack.holding("stop 2.1"):
                rewind = stack.start("rewind", "--yes", "--before-release", "2")
                expect(page.locator(".heading .badge")).to_have_text("Rewinding")
                expect(page.locator("table .badge").last).to_have_text("Rewinding")
                expect(page.locator(".problems")).to_contain_text("stopped for the rewind")
            rewind.expect_exit(0)
            assert site.files() != present

            expect(page.locator(".heading")).to_contain_text("data rewound")
            follow(page, "History")
            expect(page.locator(".history .tag")).to_have_text(["data rewound", "current"])
            command = page.locator(".history .command code").inner_text()
            page.set_viewport_size(PHONE)
            assert page.evaluate("document.documentElement.scrollWidth") == PHONE["width"]
            stack.manager.ctl(*shlex.split(command)[3:], "--yes")
            assert site.files() == present
