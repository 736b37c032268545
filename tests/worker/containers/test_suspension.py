"""A suspension is a fence: only its release lets a container run again."""

import asyncio
import errno
from unittest.mock import patch

import pytest

from common.errors import ConflictError, SystemFailureError
from tests.support.fake_clock import settle
from tests.worker.containers.test_freeze import Holder, start_checked, start_exec
from worker.containers.record import ContainerState, Health
from worker.containers.store import ContainerStore, disk_errors


@pytest.fixture
async def web(engine):
    return await start_checked(engine)


def disk_is_full(*_):
    with disk_errors():
        raise OSError(errno.ENOSPC, "No space left on device")


@pytest.mark.parametrize("is_paused", [False, True])
@pytest.mark.parametrize("write", [ContainerStore.write, disk_is_full])
async def test_a_suspension_outlasts_swarmd_and_keeps_a_users_pause(machine, is_paused, write):
    async with machine.engine() as engine:
        web = await start_checked(engine)
        if is_paused:
            await engine.pause(web)
    with patch.object(ContainerStore, "write", write):
        async with machine.engine() as engine:
            for _ in range(2):
                await engine.suspend(web)
        async with machine.engine() as engine:
            assert engine.is_suspended(web)
            assert (engine.get(web).state, machine.runtime.frozen) == (ContainerState.PAUSED, {web})
            for _ in range(2):
                await engine.release(web)
        async with machine.engine() as engine:
            assert not engine.is_suspended(web)
            assert (web in machine.runtime.frozen) == is_paused


async def test_nothing_runs_in_a_suspended_container(machine, engine, web):
    await engine.suspend(web)
    with pytest.raises(ConflictError, match="neither a leader nor its standby"):
        await engine.unpause(web)
    with pytest.raises(ConflictError, match="neither a leader nor its standby"):
        start_exec(engine, web)
    async with engine.files.freezer.frozen([web], 10, holder := Holder()):
        await engine.suspend(web)
    await machine.clock.advance(100)
    assert (holder.ids, machine.runtime.frozen, machine.runtime.probes) == ([], {web}, [])
    await engine.release(web)
    await machine.clock.advance(3)
    assert engine.get(web).health.state is Health.HEALTHY


@pytest.mark.parametrize("words", ["stop", "remove", "kill", "kill SIGTERM"])
async def test_a_suspended_container_is_killed_without_a_thaw(machine, engine, web, words):
    verb, *arguments = words.split()
    await engine.suspend(web)
    with patch.object(machine.runtime, "resume") as resume:
        await getattr(engine, verb)(web, *arguments)
        await settle()
    assert machine.runtime.signals[-1] == (web, 9)
    assert not resume.called
    assert not engine.is_suspended(web)


async def test_a_commit_that_ends_during_a_suspension_leaves_the_thaw_to_it(machine, engine, web):
    async with engine.files.standing_still(web):
        await engine.suspend(web)
    assert machine.runtime.frozen == {web}
    await engine.release(web)
    assert not machine.runtime.frozen


async def test_a_container_that_cannot_be_frozen_is_never_reported_as_suspended(
    machine, engine, web
):
    async def time_out(_):
        await machine.clock.sleep(10)
        raise SystemFailureError("timed out")

    machine.runtime.pause = time_out
    holding = asyncio.create_task(engine.suspend(web))
    await settle()
    assert not engine.is_suspended(web)
    await machine.clock.advance(10)
    with pytest.raises(SystemFailureError):
        await holding
    assert (engine.is_suspended(web), engine.get(web).state) == (False, ContainerState.RUNNING)
