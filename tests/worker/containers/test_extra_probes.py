"""A starting task is probed between the probes that count, at a bounded cost."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest

from common.model.container_spec import ContainerSpec, HealthConfig
from common.system.lag import Lag
from tests.support.fake_clock import settle
from tests.support.stepped_clock import YEAR, SteppedClock
from worker.containers.defaults import container_of
from worker.containers.health import HealthMonitor, ProbeBackends
from worker.containers.record import ContainerConfig, Health, HealthStatus
from worker.images.config import ResolvedImage
from worker.runtime.bundle import ExecResult

NEVER = 1e9


class Node:
    """Its containers start at the time 0, and pass their checks from ``ready_at`` on."""

    def __init__(self, ready_at=NEVER, probe_seconds=0.0):
        self.clock, self.lag = SteppedClock(0.0), Lag()
        self._ready_at, self._probe_seconds = ready_at, probe_seconds
        self._backends = ProbeBackends(
            runtime=SimpleNamespace(exec=self._answer), network=self._answer, lag=self.lag
        )
        self.probes, self.reports = [], []

    async def _answer(self, *_, **__):
        self.probes.append(now := self.clock.monotonic())
        await self.clock.sleep(self._probe_seconds)
        return ExecResult(code=int(now < self._ready_at), output=b"")

    async def _monitor(self, container):
        def report(status):
            nonlocal container
            container = replace(container, health=status)
            self.reports.append(
                (round(self.clock.monotonic(), 6), status.state, status.failing_streak)
            )

        await HealthMonitor(
            container.healthcheck,
            self._backends,
            self.clock,
            current=lambda: container,
            report=report,
        ).run()

    async def run(self, seconds, *, count=1, task_id="t", of_image=None, **check):
        spec = ContainerSpec(
            command=("sh",), healthcheck=HealthConfig(**{"test": ("CMD", "true"), **check})
        )
        config = ContainerConfig(name="web", spec=spec, task_id=task_id)
        image = ResolvedImage(id="i", layers=(), healthcheck=of_image)
        made = container_of(config, image, container_id="c", now=0.0)
        starting = replace(made, health=HealthStatus(state=Health.STARTING))
        running = [asyncio.ensure_future(self._monitor(starting)) for _ in range(count)]
        await settle()
        await self.clock.advance(seconds)
        assert all(one.cancel() for one in running)
        return self

    @property
    def healthy_at(self):
        return next(at for at, state, _ in self.reports if state is Health.HEALTHY)


@pytest.mark.parametrize("test", [("CMD", "true"), ("TCP", "80")])
@pytest.mark.parametrize(("ready_at", "late"), [(1.1, 0.5), (9, 1), (33, 1.25), (200, 20)])
async def test_a_long_interval_does_not_delay_a_task(test, ready_at, late):
    node = await Node(ready_at).run(ready_at + 100, test=test, interval_seconds=300)

    assert ready_at <= node.healthy_at <= ready_at + late
    assert node.probes[-1] == pytest.approx(node.healthy_at), "then its interval applies"


@pytest.mark.parametrize("check", [{}, {"start_period_seconds": 20}, {"retries": 1}])
async def test_failed_extra_probes_are_neither_counted_nor_logged(check):
    task, plain = await Node().run(200, **check), await Node().run(200, task_id="", **check)

    assert task.reports == plain.reports
    assert task.reports[-1][1] is Health.UNHEALTHY
    assert len(task.probes) > len(plain.probes) == len(plain.reports)


@pytest.mark.parametrize("is_of_image", [False, True])
async def test_an_explicit_start_interval_is_kept(is_of_image):
    check = {"start_period_seconds": 60, "start_interval_seconds": 5}
    node = await Node().run(
        59, **({"of_image": HealthConfig(test=("CMD", "true"), **check)} if is_of_image else check)
    )

    assert [at for at in node.probes if at >= 5] == [*range(5, 60, 5)]


async def test_a_task_that_never_gets_healthy_is_probed_ever_less():
    node = await Node().run(3600, interval_seconds=3600)

    assert len(node.probes) < 140


async def test_a_slow_check_rests():
    task, plain = [await Node(probe_seconds=2).run(29, task_id=one) for one in ("t", "")]

    assert 2 * (len(task.probes) - len(plain.probes)) <= 29 / 4


@pytest.mark.parametrize(("probe_seconds", "extra_max"), [(0, 10 * 8), (0.5, 4 * 2 * 8)])
async def test_the_tasks_of_a_node_share_one_limit(probe_seconds, extra_max):
    node = await Node(probe_seconds=probe_seconds).run(7.9, count=50)

    assert 0 < len(node.probes) - len(node.reports) <= extra_max


async def test_a_starved_host_runs_no_extra_probe():
    node = Node()
    node.lag.allowance_seconds = 1.0
    await node.run(29)

    assert len(node.probes) == len(node.reports)


@pytest.mark.parametrize("error", [YEAR, -YEAR])
async def test_a_step_of_the_clock_neither_ends_nor_extends_the_start_period(error):
    node = Node()

    async def step():
        await node.clock.sleep(7)
        node.clock.error = error

    await asyncio.gather(step(), node.run(200, start_period_seconds=62))
    assert node.reports == (await Node().run(200, start_period_seconds=62)).reports
