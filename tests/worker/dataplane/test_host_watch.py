"""What a node reports about its host, in virtual time."""

import pytest

from common.aio.gather import run_alongside
from common.errors import SystemFailureError
from common.model.host import DataPathFault, HostReport
from tests.support.fake_clock import FakeClock
from worker.dataplane.host_watch import RETEST_SECONDS, HostWatch
from worker.dataplane.reconciler import CHECK_SECONDS, LASTING_SECONDS, Dataplane
from worker.kernel.net.failures import NetworksError

NO_MODULE = HostReport(faults=(DataPathFault(cause="no module"),))


class Part:
    error: Exception | None = None

    async def sync(self, records, changed):
        await self.check()

    async def check(self):
        if self.error:
            raise self.error


class Node:
    def __init__(self):
        self.clock, self.lacks, self.tests, self.reports = FakeClock(), [], 0, []
        self.first, self.second = Part(), Part()
        self.dataplane = Dataplane({"first": self.first, "second": self.second}, self.clock)
        self.watch = HostWatch(self.self_test, self.clock)
        self.watch.on_report = lambda: self.reports.append(self.watch.report)
        self.dataplane.on_failures = self.watch.show_failures

    async def self_test(self):
        self.tests += 1
        if isinstance(self.lacks, Exception):
            raise self.lacks
        return self.lacks

    async def run(self, seconds):
        async with run_alongside(self.watch.run()), run_alongside(self.dataplane.run()):
            await self.clock.advance(seconds)

    async def fail(self, error):
        self.first.error = error
        with pytest.raises(SystemFailureError):
            await self.dataplane.apply({}, {"key"})


async def test_the_self_test_is_repeated_only_until_it_passes():
    node = Node()
    node.lacks = ["no module"]
    await node.watch.test()
    await node.run(RETEST_SECONDS + 1)
    node.lacks = []
    await node.run(10 * RETEST_SECONDS)
    assert (node.reports, node.tests) == ([NO_MODULE, HostReport()], 3)


async def test_a_self_test_that_cannot_run_is_no_fault(caplog):
    node = Node()
    node.lacks = OSError("too many open files")
    await node.watch.test()
    assert not node.reports
    assert "cannot run the self-test" in caplog.text


async def test_short_failures_are_not_reported():
    node = Node()
    for _ in range(3):
        await node.fail(OSError("busy"))
        await node.run(LASTING_SECONDS - 1)
        node.first.error = None
        await node.run(2)
    assert not node.reports


async def test_a_lasting_failure_is_reported_once_with_its_first_cause():
    node = Node()
    node.second.error = NetworksError("failed", {"net": "it has no namespace"})
    await node.fail(NetworksError("failed", {"net": "VNI in use\nadd rule"}))
    await node.run(60)
    assert node.reports == [
        HostReport(faults=(DataPathFault(cause="VNI in use", network_id="net"),))
    ]
    node.first.error = node.second.error = None
    await node.run(2)
    assert node.watch.report == HostReport()


async def test_a_failed_repair_that_names_no_network_does_not_prevent_serving():
    node = Node()
    await node.dataplane.apply({}, {"key"})
    node.first.error = OSError("refused")
    await node.run(2 * CHECK_SECONDS + 2)
    assert node.reports == [HostReport(errors=("first: refused",))]


async def test_the_self_test_explains_a_later_failure():
    node = Node()
    node.lacks = ["no module"]
    await node.fail(NetworksError("failed", {"net": "no such file"}))
    await node.run(LASTING_SECONDS + 2)
    assert node.watch.report == NO_MODULE
