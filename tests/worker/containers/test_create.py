"""Names of containers: given, taken, changed; and taking away what does not run."""

import asyncio
from dataclasses import replace

import pytest

from common.errors import (
    ConflictError,
    InvalidInputError,
    NotFoundError,
    SwarmdError,
    SystemFailureError,
)
from tests.support.machine import IMAGE, Machine, plain
from worker.containers.create import random_name
from worker.containers.engine import LocalEngine
from worker.containers.record import ContainerState
from worker.containers.wait import WaitCondition


async def test_one_without_a_name_is_given_one(engine: LocalEngine) -> None:
    names = {(await engine.create(plain(""))).config.name for _ in range(5)}

    assert len(names) == 5
    assert all("_" in name for name in names)


def test_a_given_name_is_free() -> None:
    first = random_name("0f" * 32, lambda _: False)

    assert random_name("0f" * 32, lambda name: name == first) != first
    assert random_name("0f" * 32, lambda _: True) == "0f" * 32


@pytest.mark.parametrize("name", ["a", "-web", "web/1", "web one", "wéb"])
async def test_a_name_that_cannot_be(engine: LocalEngine, name: str) -> None:
    with pytest.raises(InvalidInputError, match=r"Invalid container name \(.*\), only"):
        await engine.create(plain(name))


async def test_a_new_name_is_kept_over_a_restart(machine: Machine) -> None:
    async with machine.engine() as engine:
        container = await engine.create(plain("web"))
        await engine.rename(container.id, "/shop")
        await engine.create(plain("web"))  # the old one is free
    async with machine.engine() as engine:
        assert engine.find("shop").id == container.id

    (renamed,) = [event for event in machine.events.past(0, 10**12) if event.action == "rename"]
    assert (renamed.attributes["name"], renamed.attributes["oldName"]) == ("shop", "/web")


async def test_a_name_is_free_as_soon_as_the_end_of_one_to_be_removed_is_told(
    machine: Machine, engine: LocalEngine
) -> None:
    for _ in range(3):
        one = await engine.create(plain("job", auto_remove=True))
        ended = engine.wait(one.id, WaitCondition.NEXT_EXIT)
        await engine.start(one.id)
        await machine.runtime.end(one.id, 0)
        await ended
    other = await engine.create(plain("other"))
    await engine.rename(other.id, "job")
    assert engine.find("job").id == other.id
    assert len(machine.directories()) == 1


async def test_a_name_is_free_after_a_start_that_failed(
    machine: Machine, engine: LocalEngine
) -> None:
    machine.runtime.refusal = InvalidInputError("no such program")
    one = await engine.create(plain("job", auto_remove=True))
    with pytest.raises(InvalidInputError):
        await engine.start(one.id)
    two = await engine.create(plain("job", auto_remove=True))
    machine.images.images.clear()  # it fails before it has begun
    with pytest.raises(NotFoundError):
        await engine.start(two.id)
    machine.images.images["web:1"] = IMAGE
    assert (await engine.create(plain("job"))).id not in (one.id, two.id)


async def test_a_name_is_free_after_a_removal_that_is_under_way(engine: LocalEngine) -> None:
    one = await engine.start((await engine.create(plain("job"))).id)
    removing = asyncio.ensure_future(engine.remove(one.id))
    await asyncio.sleep(0)
    assert (await engine.create(plain("job"))).id != one.id
    await removing


async def test_the_name_of_one_that_cannot_be_removed_stays_taken(
    machine: Machine, engine: LocalEngine
) -> None:
    one = await engine.start((await engine.create(plain("job", auto_remove=True))).id)
    removed = engine.wait(one.id, WaitCondition.REMOVED)
    machine.networks.refusal = SystemFailureError("the disk is gone")
    await machine.runtime.end(one.id, 0)
    with pytest.raises(ConflictError, match='name "/job" is already in use'):
        await engine.create(plain("job"))
    assert (await removed).error == "the disk is gone"


RENAMES: dict[str, tuple[str, str, type[SwarmdError], str]] = {
    "to nothing": ("web", "", InvalidInputError, "Neither old nor new names may be empty"),
    "to itself": ("web", "web", InvalidInputError, "with the same name as its current name"),
    "to what cannot be": ("web", "a b", InvalidInputError, "Invalid container name"),
    "to another's": ("web", "taken", ConflictError, 'name "/taken" is already in use by container'),
    "a task's": ("web.1.t1", "shop", ConflictError, "belongs to a task and cannot be renamed"),
}


@pytest.mark.parametrize("name", RENAMES)
async def test_a_renaming_is_refused(engine: LocalEngine, name: str) -> None:
    before, wanted, kind, words = RENAMES[name]
    await engine.create(plain("taken"))
    task_id = "t1" if before == "web.1.t1" else ""
    container = await engine.create(replace(plain(before), task_id=task_id))

    with pytest.raises(kind, match=words):
        await engine.rename(container.id, wanted)

    assert engine.find(before).id == container.id


async def test_prune_removes_what_does_not_run_and_is_wanted(
    machine: Machine, engine: LocalEngine
) -> None:
    ids = {}
    for name in ("running", "paused", "ended", "unwanted", "created"):
        ids[name] = (await engine.create(plain(name))).id
        if name != "created":
            await engine.start(ids[name])
    task = await engine.create(replace(plain("task"), task_id="t1"))
    for name in ("ended", "unwanted"):
        await engine.stop(ids[name])
    await engine.pause(ids["paused"])
    (machine.directory(engine.find("ended")) / "upper/file").write_bytes(b"x" * 10_000)

    pruned = await engine.prune(lambda container: container.config.name != "unwanted")

    assert set(pruned.ids) == {ids["ended"], ids["created"]}
    assert pruned.bytes_freed >= 10_000
    left = {container.config.name for container in engine.all()}
    assert left == {"running", "paused", "unwanted", "task"}
    assert engine.find(task.id).state is ContainerState.CREATED
    assert machine.told()[-1] == "prune"


async def test_one_that_runs_is_removed_by_force_only(engine: LocalEngine) -> None:
    container = await engine.start((await engine.create(plain())).id)
    with pytest.raises(ConflictError, match='cannot remove container "/web": container is running'):
        await engine.remove(container.id, force=False)
    await engine.pause(container.id)
    with pytest.raises(ConflictError, match="is paused and must be unpaused first"):
        await engine.remove(container.id, force=False)

    await engine.remove(container.id, force=True)

    assert engine.all() == []
