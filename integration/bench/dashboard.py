"""How fast the dashboard's overview appears in a large swarm, and what open pages cost.

The manager is a real one without workers, so its nodes report no usage. Each load is a new tab while no other is open:
the manager computes the whole overview, and the browser has nothing cached. The first frame fills the screen; the
cells below it are drawn when they are scrolled to.
What open pages cost is the difference in CPU time with and without them.
"""

import os
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from playwright.sync_api import BrowserContext, Page

from integration.bench import processes
from integration.bench.rows import QUICK_VARIABLE, Row, row
from integration.bench.told import Told
from integration.support.browser import chromium, dashboard

PERCENT = "% of a core"
REPORTS_PER_SECOND = 10
SETTLE_SECONDS_MAX, IDLE_CORES = 4, 0.1
WAIT_MS = 300_000
WATCH = """
window.shown = new Promise((resolve) => {
  const observer = new MutationObserver(() => {
    if (!document.querySelector("a.cell")) return;
    observer.disconnect();
    setTimeout(() => resolve(performance.now())); // the page renders in a frame; this runs after it
  });
  observer.observe(document, { childList: true, subtree: true });
});
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Size:
    """How much is measured."""

    nodes: int
    tasks: int
    pages: int
    loads: int
    seconds: int


FULL = Size(nodes=50, tasks=5000, pages=20, loads=5, seconds=10)
QUICK = Size(nodes=2, tasks=20, pages=1, loads=1, seconds=1)


def measure() -> Iterator[Row]:
    """Every row of the benchmark."""
    size = QUICK if os.environ.get(QUICK_VARIABLE) else FULL
    with tempfile.TemporaryDirectory(prefix="swarmd-bench-") as directory:
        manager = Told("integration.bench.manager_process", [directory], Path(directory, "log"))
        try:
            manager.ask("fill_tasks", size.tasks, size.nodes)
            with dashboard(["-H", f"unix://{directory}/api.sock"]) as served, chromium() as browser:
                context = browser.new_context(viewport={"width": 1440, "height": 900})
                context.set_default_timeout(WAIT_MS)
                context.add_init_script(WATCH)
                _open(context, served.link).close()
                yield from _rows(size, manager, served.process.pid, context, served.address)
        finally:
            manager.kill()


def _rows(
    size: Size, manager: Told, server: int, context: BrowserContext, url: str
) -> Iterator[Row]:
    def browser() -> set[int]:
        return set(processes.with_descendants([os.getpid()])) - {os.getpid(), manager.pid, server}

    def use(reports: int) -> tuple[float, float]:
        """Of manager and swarmctl together, and of the browser."""
        groups = [manager.pid, server], browser()
        before, started = [*map(_cpu_seconds, groups)], time.monotonic()
        for second in range(1, size.seconds + 1):
            manager.ask("report", reports)
            time.sleep(max(0.0, started + second - time.monotonic()))
        scale = 100 / (time.monotonic() - started)
        ours, theirs = (
            scale * (_cpu_seconds(pids) - old) for pids, old in zip(groups, before, strict=True)
        )
        return ours, theirs

    loads, served, rendered = [], [], []
    for _ in range(size.loads):
        with context.new_page() as page:
            session = context.new_cdp_session(page)
            session.send("Performance.enable", {"timeDomain": "threadTicks"})
            _settle(browser(), size)  # the manager also notices that the last page has left
            before = _cpu_seconds([manager.pid, server])
            page.goto(url, wait_until="commit")
            loads.append(page.evaluate("shown"))
            metrics = {
                one["name"]: one["value"]
                for one in session.send("Performance.getMetrics")["metrics"]
            }
            served.append(1000 * (_cpu_seconds([manager.pid, server]) - before))
            rendered.append(1000 * metrics["TaskDuration"])
    yield row("dashboard", f"overview of {size.nodes} nodes, {size.tasks} tasks", "ms", loads)
    yield row("dashboard", "overview, cpu of manager and swarmctl", "ms", served)
    yield row("dashboard", "overview, cpu of the page's thread", "ms", rendered)

    before = _cpu_seconds([server])
    without = {reports: use(reports)[0] for reports in (0, REPORTS_PER_SECOND)}
    idle = 100 * (_cpu_seconds([server]) - before) / (len(without) * size.seconds)
    yield row("dashboard", "cpu of swarmctl, no page", PERCENT, [idle])
    for reports, baseline in without.items():
        name = f"cpu of manager and swarmctl, no page, {reports} changes/s"
        yield row("dashboard", name, PERCENT, [baseline])
    for _ in range(size.pages):
        _open(context, url)
    _settle(browser(), size)
    for reports, baseline in without.items():
        ours, theirs = use(reports)
        name = f"{size.pages} pages, {reports} changes/s"
        yield row(
            "dashboard", f"added cpu of manager and swarmctl, {name}", PERCENT, [ours - baseline]
        )
        yield row(
            "dashboard", f"cpu of the browser per page, {name}", PERCENT, [theirs / size.pages]
        )


def _settle(browser: set[int], size: Size) -> None:
    """Chromium loads its own interface for each new window, which takes more CPU time than the page."""
    for _ in range(min(size.seconds, SETTLE_SECONDS_MAX)):
        before = _cpu_seconds(browser)
        time.sleep(1)
        if _cpu_seconds(browser) - before < IDLE_CORES:
            return


def _open(context: BrowserContext, url: str) -> Page:
    page = context.new_page()
    page.goto(url, wait_until="commit")
    page.locator(".overall").wait_for()
    return page


def _cpu_seconds(pids) -> float:
    """Includes threads that have ended, which ``processes.cpu_seconds`` does not."""
    ticks = 0
    for pid in pids:
        with suppress(FileNotFoundError, ProcessLookupError):  # a helper of the browser has exited
            ticks += sum(
                map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13])
            )
    return ticks / os.sysconf("SC_CLK_TCK")
