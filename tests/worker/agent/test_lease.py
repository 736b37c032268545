"""Since when this node has had no manager, and until when its tasks may run."""

from pathlib import Path

import pytest

from common.model.container_spec import ContainerSpec
from common.model.pair import Grantor
from common.model.task import Task, TaskLease, TaskSpec
from common.services.disconnect import KILL_LATE_SECONDS, STOP_AFTER_LABEL
from tests.support.fake_clock import FakeBootClock, FakeClock
from worker.agent.lease import LATE_SECONDS, Lease

GRACE = 4.0
SPEC = TaskSpec(container_spec=ContainerSpec(image="x", stop_grace_period_seconds=GRACE))
LEASED = Task(id="t1", spec=SPEC, service_labels={STOP_AFTER_LABEL: "30s"})
FREE = Task(id="t2", spec=SPEC)


class World:
    def __init__(self, directory: Path) -> None:
        self.clock = FakeClock()
        self.boot = FakeBootClock(self.clock)
        self.file = directory / "last-answer"
        self.lease = self.again()

    def again(self) -> Lease:
        lease = Lease(self.file, self.boot)
        lease.load()
        return lease


@pytest.fixture
def world(tmp_path: Path) -> World:
    return World(tmp_path)


async def test_counts_from_the_sending_of_what_was_answered(world: World) -> None:
    sent = world.lease.now()
    await world.clock.advance(10)
    world.lease.renew(sent)
    assert world.lease.left_seconds(LEASED) == 20.0
    await world.clock.advance(19)
    assert not world.lease.is_over(LEASED)
    await world.clock.advance(1)
    assert world.lease.is_over(LEASED)


async def test_an_answer_that_comes_late_takes_nothing_back(world: World) -> None:
    early = world.lease.now()
    await world.clock.advance(5)
    world.lease.renew(world.lease.now())
    world.lease.renew(early)
    assert world.lease.left_seconds(LEASED) == 30.0


def test_without_any_answer_it_is_over_and_others_have_none(world: World) -> None:
    assert world.lease.is_over(LEASED)
    assert world.lease.grace_seconds(LEASED, GRACE) == 0.0
    assert world.lease.limits(LEASED) is None
    assert not world.lease.is_over(FREE)
    assert not world.lease.is_over(None)
    assert world.lease.limits(FREE) is None


async def test_a_later_agent_knows_it_but_not_after_a_reboot(world: World) -> None:
    world.lease.renew(world.lease.now())
    world.lease.save()
    await world.clock.advance(12)
    assert world.again().left_seconds(LEASED) == 18.0
    world.boot.boots += 1
    assert world.again().is_over(LEASED)


async def test_grants_reach_the_data_root_only_at_the_exit(world: World, tmp_path: Path) -> None:
    def start() -> Lease:
        lease = Lease(world.file, world.boot, tmp_path / "run")
        lease.load()
        return lease

    (tmp_path / "run").mkdir()
    lease, grantor = start(), Grantor(standby_id="s", pair_id="p")
    lease.tasks = lambda: [
        Task(id="t", spec=SPEC, lease=TaskLease(number=1, seconds=20, grantor=grantor))
    ]
    lease.renew(lease.now())
    lease.save()
    await world.clock.advance(5)
    lease.renew(lease.now())
    lease.grant(grantor, lease.now())
    lease.save()
    assert (start().grantor_silence(grantor), world.again().leader_silence()) == (0, 5)
    assert lease.is_volatile
    lease.save(is_last=True)
    assert world.again().leader_silence() == 0
    await world.clock.advance(1)
    lease.grant(grantor, lease.now())
    lease.save()
    lease.give_up_grants("s")
    lease.save()
    assert not lease.is_volatile
    assert start().grantor_silence(grantor) == float("inf")


@pytest.mark.parametrize("is_tmpfs", [False, True])
async def test_a_grant_is_saved_in_place(world: World, tmp_path, monkeypatch, is_tmpfs) -> None:
    monkeypatch.setattr("worker.containers.secret_env.is_in_memory", lambda _: is_tmpfs)
    (run := tmp_path / "run").mkdir()
    lease, later = (Lease(world.file, world.boot, run) for _ in range(2))
    lease.load()
    lease.renew(lease.now())
    assert not lease.saves_to_memory
    inodes = []
    for name in ("long", "long", "s"):
        grantor = Grantor(standby_id=name, pair_id="p")
        terms = TaskLease(seconds=20, grantor=grantor)
        lease.tasks = [Task(id="t", lease=terms)].copy
        await world.clock.advance(1)
        lease.grant(grantor, lease.now())
        lease.save()
        later.load()
        assert (later.grantor_silence(grantor), lease.saves_to_memory) == (0, is_tmpfs)
        inodes.append((run / world.file.name).stat().st_ino)
    assert inodes[0] == inodes[1] != inodes[2]


@pytest.mark.parametrize("exec_root", [None, "missing"])
def test_saving_may_block_without_a_usable_exec_root(world, tmp_path, exec_root):
    lease = Lease(world.file, world.boot, exec_root and tmp_path / exec_root)
    grantor = Grantor(standby_id="s", pair_id="p")
    lease.tasks = [Task(id="t", lease=TaskLease(seconds=20, grantor=grantor))].copy
    lease.grant(grantor, lease.now())
    assert (lease.grantor_silence(grantor), lease.saves_to_memory) == (0, False)


def test_a_moment_that_has_not_come_yet_is_not_believed(world: World) -> None:
    world.lease.renew(world.lease.now() + 100)
    world.lease.save()
    assert world.again().is_over(LEASED)


def test_a_damaged_file_counts_as_none(world: World, caplog: pytest.LogCaptureFixture) -> None:
    world.file.write_bytes(b"\xff")
    assert world.again().is_over(LEASED)
    assert "cannot read the time" in caplog.text


def test_a_disk_that_does_not_take_it_is_told_of_once(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    lease = Lease(world.file / "nowhere" / "x", world.boot)
    lease.load()
    lease.renew(lease.now())
    lease.save()
    lease.save()
    assert len(caplog.records) == 1


async def test_a_late_stop_gets_only_what_is_left_of_its_grace(world: World) -> None:
    world.lease.renew(world.lease.now())
    assert world.lease.grace_seconds(LEASED, GRACE) == GRACE
    await world.clock.advance(31)
    assert world.lease.grace_seconds(LEASED, GRACE) == GRACE - 1
    await world.clock.advance(100)
    assert world.lease.grace_seconds(LEASED, GRACE) == 0.0
    assert world.lease.grace_seconds(FREE, GRACE) == GRACE


def test_the_supervisor_comes_after_the_agent(world: World) -> None:
    at = world.lease.now()
    world.lease.renew(at)
    expected = (at + 30 + LATE_SECONDS, at + 30 + GRACE + KILL_LATE_SECONDS)
    assert world.lease.limits(LEASED) == expected
