"""When a node reports load and queued requests."""

import asyncio
from types import SimpleNamespace

from common.protocol.load_messages import (
    REPORT_SECONDS,
    LoadReport,
    MeasureLoad,
    RequestsHeld,
    TaskCpu,
)
from tests.support.fake_clock import FakeClock
from worker.agent.load_reporter import LoadReporter


async def test_it_is_silent_until_it_is_asked_and_has_no_timer_while_services_sleep():
    clock, sent, queued = FakeClock(), asyncio.Queue(), ["web"]

    async def measure(_wanted):
        return LoadReport()

    async def cpu_of(service_ids):
        return tuple(TaskCpu(task_id=one, cores=1) for one in service_ids)

    async def sent_within(seconds):
        await clock.advance(seconds)
        return [sent.get_nowait() for _ in range(sent.qsize())]

    reporter = LoadReporter(
        SimpleNamespace(measure=measure, queued_services=lambda: queued), cpu_of, clock
    )
    async with asyncio.TaskGroup() as group:
        reporting = group.create_task(reporter.report(SimpleNamespace(send=sent.put)))
        assert (await sent_within(60), clock.next_at) == ([], None)
        reporter.handle(MeasureLoad())
        assert await sent_within(0) == [RequestsHeld(service_ids=("web",))]
        queued.clear()
        reporter.handle(MeasureLoad(cpu=("web",)))
        assert await sent_within(2 * REPORT_SECONDS) == [LoadReport(cpu=await cpu_of(["web"]))] * 2
        reporter.handle(MeasureLoad())
        assert (await sent_within(60), clock.next_at) == ([], None)
        reporting.cancel()
