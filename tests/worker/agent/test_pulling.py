"""How a task comes by its image, from the assignment to the report."""

from pathlib import Path

import pytest

from common.errors import NotFoundError, UnavailableError
from common.labels.table import UPDATE_DEADLINE
from common.model.task import TaskState
from common.services.service_labels import PULL, PullPolicy
from tests.support.agent_world import World
from tests.support.fake_clock import settle
from tests.support.fake_images import Asked
from worker.agent.task_machine import PULL_ATTEMPTS_MAX
from worker.agent.task_runner import PROGRESS_SECONDS, PROGRESS_SECONDS_MAX, WORK_AT_ONCE

REFUSED = UnavailableError("Get https://reg.example:5000/v2/: connection refused")
DIGEST = f"sha256:{'d' * 64}"


@pytest.fixture
def world(tmp_path: Path) -> World:
    return World(tmp_path)


async def test_an_image_is_pulled_as_the_service_says_before_its_container_is_made(
    world: World,
) -> None:
    async with world.running(), world.agent():
        world.images.slow.add("hello:1")
        await world.assign("t1", labels={PULL: "always"}, auth="ann:secret")
        assert world.images.asked == [Asked("hello:1", PullPolicy.ALWAYS, "ann:secret")]
        assert "create t1" not in world.calls
        assert world.state("t1") is TaskState.PREPARING
        world.images.arrived.set()
        await settle()
        assert world.state("t1") is TaskState.RUNNING
        assert world.containers.of("t1").config.spec.registry_auth == ""


async def test_an_agent_goes_on_pulling_with_its_credentials_without_any_manager(
    world: World,
) -> None:
    async with world.running():
        world.images.slow.add("hello:1")
        async with world.agent():
            await world.assign("t1", auth="ann:secret")
        world.reachable = False
        world.images.arrived.set()
        async with world.agent():
            assert world.images.asked == [Asked("hello:1", None, "ann:secret")] * 2
            assert "start t1" in world.calls


async def test_a_task_waits_for_its_registry_and_says_so(world: World) -> None:
    world.images.errors = [REFUSED] * 3
    async with world.running(), world.agent():
        await world.assign("t1")
        assert (world.state("t1"), world.err("t1")) == (TaskState.PREPARING, str(REFUSED))
        await world.clock.advance(1 + 2)
        assert world.state("t1") is TaskState.PREPARING
        await world.clock.advance(4)
        assert (world.state("t1"), world.err("t1")) == (TaskState.RUNNING, "")
        assert len(world.images.asked) == 4


async def test_a_registry_that_stays_away_rejects_the_task_in_the_end(world: World) -> None:
    world.images.errors = [REFUSED] * 100
    async with world.running(), world.agent():
        await world.assign("t1")
        await world.clock.advance(1 + 2 + 4 + 8 + 16 + 30)
        assert (world.state("t1"), world.err("t1")) == (TaskState.REJECTED, str(REFUSED))
        assert len(world.images.asked) == PULL_ATTEMPTS_MAX


async def test_an_image_that_no_registry_has_rejects_the_task_at_once(world: World) -> None:
    world.images.errors = [NotFoundError("No such image: x:1")]
    async with world.running(), world.agent():
        await world.assign("t1", image="x:1")
        assert (world.state("t1"), world.err("t1")) == (TaskState.REJECTED, "No such image: x:1")
        assert world.calls == ["publish"]


async def test_the_status_says_how_far_a_slow_download_is(world: World) -> None:
    async with world.running(), world.agent():
        world.images.slow.add("hello:1")
        world.images.origin = "m1, w2"
        await world.assign("t1")
        world.images.tell("pulling from m1: 0 of 2 layers, 1MB")
        await settle()
        assert world.status("t1").message == "preparing"
        await world.clock.advance(PROGRESS_SECONDS)
        assert world.status("t1").message == "pulling from m1: 0 of 2 layers, 1MB"
        world.images.arrived.set()
        await settle()
        assert world.state("t1") is TaskState.RUNNING
        assert (world.status("t1").message, world.status("t1").image_from) == ("started", "m1, w2")


async def test_the_managers_are_told_more_and_more_rarely_how_far_a_download_is(
    world: World,
) -> None:
    async with world.running(), world.agent():
        world.images.slow.add("hello:1")
        await world.assign("t1")
        said = set()
        for second in range(300):
            world.images.tell(f"second {second}")
            await world.clock.advance(1)
            said.add(world.status("t1").message)
        assert len(said) <= 1 + 4 + 300 / PROGRESS_SECONDS_MAX


async def test_a_download_that_goes_on_is_no_error_any_more(world: World) -> None:
    world.images.errors = [REFUSED]
    async with world.running(), world.agent():
        await world.assign("t1")
        assert world.err("t1") == str(REFUSED)
        world.images.slow.add("hello:1")
        await world.clock.advance(1)
        world.images.tell("pulling: 0 of 1 layers, 1MB")
        await world.clock.advance(PROGRESS_SECONDS)
        assert (world.status("t1").message, world.err("t1")) == ("pulling: 0 of 1 layers, 1MB", "")


async def test_a_pull_ends_when_its_task_is_no_longer_wanted(world: World) -> None:
    async with world.running(), world.agent():
        world.images.slow.add("hello:1")
        await world.assign("t1")
        await world.want("t1", TaskState.SHUTDOWN)
        assert world.state("t1") is TaskState.SHUTDOWN
        assert world.images.given_up == 1


async def test_slow_pulls_hold_up_no_container_whose_image_is_here(world: World) -> None:
    async with world.running(), world.agent():
        world.images.slow.add("hello:1")
        for number in range(WORK_AT_ONCE):
            await world.assign(f"slow{number}")
        await world.assign("quick", image="hello:2")
        assert world.state("slow0") is TaskState.PREPARING
        assert world.state("quick") is TaskState.RUNNING


@pytest.mark.parametrize(
    ("image", "labels", "expected"),
    [
        ("hello:1", {}, f"hello:1@{DIGEST}"),
        ("hello:1", {PULL: "missing"}, "hello:1"),
        (f"hello@sha256:{'e' * 64}", {}, f"hello@sha256:{'e' * 64}"),
    ],
)
async def test_a_task_runs_the_digest_of_its_revision(
    world: World, image: str, labels: dict[str, str], expected: str
) -> None:
    async with world.running(), world.agent():
        world.containers.images.add(expected)
        await world.assign("t1", image, labels=labels, image_digest=DIGEST)
        assert [asked.image for asked in world.images.asked] == [expected]
        assert world.containers.of("t1").config.spec.image == expected


async def test_an_advancing_pull_makes_progress_within_the_deadline_and_a_stalled_one_does_not(
    world: World,
) -> None:
    def idle_seconds() -> float:
        return world.clock.now() - world.store.state.tasks["t1"].progress_at

    async with world.running(), world.agent():
        world.images.slow.add("hello:1")
        await world.assign("t1", labels={UPDATE_DEADLINE.name: "20s"})
        for second in range(100):
            world.images.tell(f"second {second}")
            await world.clock.advance(1)
            assert idle_seconds() <= 10
        for _ in range(30):
            await world.clock.advance(1)
        assert idle_seconds() > 20


async def test_a_task_without_a_digest_runs_the_one_that_the_leader_names(world: World) -> None:
    world.images.digest = DIGEST
    async with world.running(), world.agent():
        world.containers.images.add(f"hello:1@{DIGEST}")
        await world.assign("t1", revision=1)
        assert world.images.asked == [Asked(f"hello:1@{DIGEST}")]
        assert world.containers.of("t1").config.spec.image == f"hello:1@{DIGEST}"


async def test_a_step_back_of_the_clock_delays_no_retry(world: World, monkeypatch) -> None:
    world.images.errors = [REFUSED]
    async with world.running(), world.agent():
        await world.assign("t1")
        monkeypatch.setattr(world.clock, "now", lambda: world.clock.monotonic() - 600)
        await world.clock.advance(2)
        assert world.state("t1") is TaskState.RUNNING
