"""A year of schedules across both clock changes, with failovers at the scheduled instants."""

import asyncio
import random
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

from common.labels.table import SCHEDULE, SCHEDULE_TIMEZONE
from common.model.service import Outcome, ReplicatedJob, Service, ServiceSpec
from common.model.task import Task
from tests.support.builders import template
from tests.support.fake_clock import settle
from tests.support.world import world

START, END = datetime(2027, 1, 1, tzinfo=UTC), datetime(2028, 1, 1, tzinfo=UTC)
BERLIN, NEW_YORK = ZoneInfo("Europe/Berlin"), ZoneInfo("America/New_York")
SCHEDULES = {
    "berlin": ("30 2 * * *", BERLIN),  # skipped in March, repeated in October
    "new-york": ("30 1 * * 0", NEW_YORK),  # repeated in November
    "hourly": ("0 * 28,31 3,10 *", BERLIN),  # on the days of both changes
}


def expected():
    """The instants by schedule, from the calendar alone."""
    found = {name: [] for name in SCHEDULES}
    for step in range(1, int((END - START).total_seconds()) // 1800):
        instant = START + timedelta(minutes=30 * step)
        berlin, new_york = instant.astimezone(BERLIN), instant.astimezone(NEW_YORK)
        is_after_gap = (berlin.month, berlin.day, berlin.hour, berlin.minute) == (3, 28, 3, 0)
        if ((berlin.hour, berlin.minute) == (2, 30) and not berlin.fold) or is_after_gap:
            found["berlin"].append(instant.timestamp())
        if (new_york.weekday(), new_york.hour, new_york.minute, new_york.fold) == (6, 1, 30, 0):
            found["new-york"].append(instant.timestamp())
        if berlin.minute == 0 and berlin.day in (28, 31) and berlin.month in (3, 10):
            found["hourly"].append(instant.timestamp())
    return found


async def create(cluster, name, expression, zone):
    labels = {SCHEDULE.name: expression, SCHEDULE_TIMEZONE.name: zone.key}
    spec = ServiceSpec(
        name=name, labels=labels, mode=ReplicatedJob(), task_template=template("exit:1")
    )
    await cluster.create(name, spec)


async def record(store, runs, tasks):
    async with store.watch() as watch:
        async for committed in watch:
            for change in committed.changed:
                if isinstance(change.new, Service):
                    for run in change.new.job_status.runs:
                        runs[change.new.id, run.number] = run
                elif isinstance(change.new, Task) and change.old is None:
                    tasks.append((change.new.service_id, change.new.run))


async def pass_instant(cluster, instant, rng):
    """The leader is lost shortly before the instant, or at any step after it. The next one's clock may be behind."""
    clock = cluster.clock
    clock.skip(instant - 1 - clock.now())
    await clock.advance(0)
    if rng.random() < 0.3:
        await cluster.abdicate()
    clock.skip(1)
    if rng.random() < 0.7:
        await cluster.lead()
        await settle(rng.randrange(25))
    if rng.random() < 0.3:
        await cluster.change_spec(rng.choice(sorted(SCHEDULES)))
    await cluster.abdicate()
    clock.skip(rng.choice((-3, 0, 20)))
    await cluster.lead()
    await clock.advance(6)


async def a_year():
    runs, tasks, rng = {}, [], random.Random(1)
    async with world(nodes=("n1",)) as cluster:
        recording = asyncio.create_task(record(cluster.store, runs, tasks))
        cluster.clock.skip(START.timestamp() - cluster.clock.now())
        await cluster.upgrade()
        for name, (expression, zone) in SCHEDULES.items():
            await create(cluster, name, expression, zone)
        for instant in sorted({one for each in expected().values() for one in each}):
            await pass_instant(cluster, instant, rng)
        recording.cancel()
    return runs, tasks


def test_no_run_is_doubled_or_lost():
    runs, tasks = asyncio.run(a_year())
    wanted = expected()
    assert [len(each) for each in wanted.values()] == [365, 52, 96]
    for name, instants in wanted.items():
        assert [run.scheduled_at for key, run in runs.items() if key[0] == name] == instants
    assert sorted(tasks) == sorted(runs)
    assert {run.outcome for run in runs.values()} == {Outcome.SUCCEEDED}
    assert all(0 <= run.started_at - run.scheduled_at <= 21 for run in runs.values())


async def after_a_jump(seconds):
    async with world(nodes=("n1",)) as cluster:
        cluster.clock.skip(START.timestamp() + 60 - cluster.clock.now())
        await cluster.upgrade()
        await create(cluster, "job", "@hourly", BERLIN)
        await cluster.abdicate()
        cluster.clock.skip(seconds)
        await cluster.lead()
        await cluster.clock.advance(60)
        status = cluster.state.services["job"].job_status
        return len(status.runs), status.next_run_at - cluster.clock.now()


def test_an_outage_is_followed_by_one_late_run():
    assert asyncio.run(after_a_jump(30 * 86400)) == (1, 3480)


def test_a_clock_that_was_far_ahead_does_not_stall_the_schedule():
    assert asyncio.run(after_a_jump(-30 * 86400)) == (0, 3480)
