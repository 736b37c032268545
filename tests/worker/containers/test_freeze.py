"""The engine's side of a backup's freeze; integration/backups/test_consistency.py has real cgroups."""

import asyncio
from contextlib import nullcontext
from dataclasses import replace

import pytest

from common.errors import ConflictError
from common.model.container_spec import HealthConfig
from tests.support.fake_clock import settle
from tests.support.machine import Machine, plain
from worker.containers.engine import LocalEngine
from worker.containers.execs import ExecConfig
from worker.containers.record import ContainerState, Health
from worker.runtime.bundle import ExecResult, FurtherProcess
from worker.volumes.standbys.instant import FREEZE_LIMITS

CHECK = HealthConfig(test=("CMD", "probe"), interval_seconds=10, retries=1, timeout_seconds=5)


class Holder:
    """Stands in for the launcher and for the process that holds a freeze."""

    def __init__(self) -> None:
        self.process, self.ended = self, asyncio.Event()

    async def start(self, ids, paused, _seconds):
        self.ids, self.paused = ids, paused
        return self

    async def expect(self, _word):
        return True

    def thaw(self):
        self.ended.set()

    async def release(self):
        self.ended.set()
        return True

    async def wait(self):
        await self.ended.wait()


async def start_checked(engine: LocalEngine, check: HealthConfig = CHECK) -> str:
    config = replace(plain(), spec=replace(plain().spec, healthcheck=check))
    return (await engine.start((await engine.create(config)).id)).id


@pytest.fixture
async def one(engine: LocalEngine) -> str:
    return await start_checked(engine)


async def test_the_reported_freeze_ends_at_the_thaw(machine, engine, one):
    class SlowToExit(Holder):
        async def release(self):
            await machine.clock.advance(3)
            return await super().release()

    reported = []
    async with engine.files.freezer.frozen([one], 10, SlowToExit(), reported.append):
        await machine.clock.advance(1)
    assert reported == [1]


async def test_a_freeze_extends_the_start_period(machine, engine):
    machine.runtime.probe = ExecResult(code=1, output=b"")
    web = await start_checked(engine, replace(CHECK, start_period_seconds=30))
    assert engine.files.freezer.why_cannot_freeze(web, 600) == ""
    async with engine.files.freezer.frozen([web], 600, Holder()):
        await machine.clock.advance(100)
    await machine.clock.advance(29)
    assert engine.get(web).health.state is Health.STARTING
    await machine.clock.advance(11)
    assert engine.get(web).health.state is Health.UNHEALTHY


@pytest.mark.parametrize(
    ("period", "frozen_seconds", "health"),
    [(30, 0.4, Health.HEALTHY), (2, 0.4, Health.STARTING), (2, 0.1, Health.HEALTHY)],
)
async def test_a_freeze_delays_only_a_probe_whose_failure_would_count(
    machine, engine, period, frozen_seconds, health
):
    machine.runtime.probe = ExecResult(code=1, output=b"")
    check = replace(CHECK, interval_seconds=1, start_interval_seconds=1, retries=9)
    web = await start_checked(engine, replace(check, start_period_seconds=period))
    await machine.clock.advance(3.5)
    async with engine.files.freezer.frozen([web], 10, Holder()):
        await machine.clock.advance(frozen_seconds)
    machine.runtime.probe = ExecResult(code=0, output=b"")
    await machine.clock.advance(1)
    assert engine.get(web).health.state is health


@pytest.mark.parametrize(
    ("code", "frozen_seconds", "health"),
    [(0, 5, Health.HEALTHY), (1, 0.1, Health.UNHEALTHY), (1, 5, Health.STARTING)],
)
async def test_a_slow_probe_outlasts_freezes_and_fails_only_if_they_were_short(
    machine, engine, one, code, frozen_seconds, health
):
    async def probe(*_, **__):
        await machine.clock.sleep(20)
        return ExecResult(code=code, output=b"")

    machine.runtime.exec = probe
    for _ in range(7):
        async with engine.files.freezer.frozen([one], 10, Holder()):
            await machine.clock.advance(frozen_seconds)
        await machine.clock.advance(10)
    assert engine.get(one).health.state is health


async def test_a_sync_freezes_a_slowly_stopping_container_and_extends_its_grace(
    machine, engine, one
):
    machine.runtime.ignored_signals, freezer = {15}, engine.files.freezer
    stopping = asyncio.create_task(engine.stop(one, grace_seconds=30))
    await settle()
    assert freezer.why_cannot_freeze(one, FREEZE_LIMITS.seconds) == "is stopping"
    await machine.clock.advance(27)
    assert freezer.why_cannot_freeze(one, FREEZE_LIMITS.seconds) == ""
    assert freezer.why_cannot_freeze(one, 600) == "is stopping"
    async with freezer.frozen([one], 10, Holder()):
        await machine.clock.advance(5)
    await machine.clock.advance(3)
    assert not stopping.done()
    await machine.clock.advance(2)
    assert (await stopping).exit_code == 137


async def test_no_probe_runs_during_a_freeze(
    machine: Machine, engine: LocalEngine, one: str
) -> None:
    await machine.clock.advance(1)
    probes = len(machine.runtime.probes)
    async with engine.files.freezer.frozen([one], 600, Holder()):
        await machine.clock.advance(100)
        assert len(machine.runtime.probes) == probes
        assert engine.find(one).state is ContainerState.RUNNING
    await machine.clock.advance(11)
    assert len(machine.runtime.probes) == probes + 1
    assert engine.find(one).health.state is Health.HEALTHY


async def test_regular_freezes_do_not_prevent_probes(
    machine: Machine, engine: LocalEngine, one: str
) -> None:
    await machine.clock.advance(1)
    probes, durations = len(machine.runtime.probes), []
    for _ in range(5):
        async with engine.files.freezer.frozen([one], 600, Holder(), durations.append):
            await machine.clock.advance(1)
        await machine.clock.advance(4)
    assert (len(machine.runtime.probes), durations) == (probes + 2, [1] * 5)


async def test_a_container_is_in_one_freeze_at_a_time(engine: LocalEngine, one: str) -> None:
    async with engine.files.freezer.frozen([one], 600, Holder()):
        assert (
            engine.files.freezer.why_cannot_freeze(one, 10)
            == "is frozen for another backup or standby"
        )


@pytest.mark.parametrize("request_name", ["stop", "pause", "unpause", "remove", "suspend"])
async def test_a_request_ends_the_freeze_and_fails_it(
    engine: LocalEngine, one: str, request_name: str
) -> None:
    holder = Holder()
    if request_name == "unpause":
        await engine.pause(one)

    async def back_up() -> None:
        async with engine.files.freezer.frozen([one], 600, holder):
            await asyncio.Event().wait()

    backup = asyncio.create_task(back_up())
    await settle()
    assert (holder.ids, holder.paused) == (
        ([], [one]) if request_name == "unpause" else ([one], [])
    )
    await getattr(engine, request_name)(one)
    assert holder.ended.is_set()
    with pytest.raises(ConflictError, match="was stopped, paused or unpaused"):
        await backup


def start_exec(engine, one):
    created = engine.execs.create(one, ExecConfig(process=FurtherProcess(argv=("psql",))))
    return asyncio.create_task(engine.execs.start(created.id, detach=True))


async def test_an_exec_waits_for_the_end_of_a_freeze(machine, engine, one):
    async with engine.files.freezer.frozen([one], 600, Holder()):
        starting = start_exec(engine, one)
        await settle()
        assert machine.runtime.spawned == []
    await starting
    assert len(machine.runtime.spawned) == 1


@pytest.mark.parametrize("is_overtaken", [True, False])
async def test_a_refused_exec_is_repeated_only_if_a_freeze_overtook_it(
    machine, engine, one, is_overtaken
):
    async def refuse_once(*_):
        del machine.runtime.spawn
        if is_overtaken:
            async with engine.files.freezer.frozen([one], 600, Holder()):
                pass
        raise ConflictError("it is paused")

    machine.runtime.spawn = refuse_once
    with nullcontext() if is_overtaken else pytest.raises(ConflictError):
        await start_exec(engine, one)
    assert len(machine.runtime.spawned) == int(is_overtaken)
