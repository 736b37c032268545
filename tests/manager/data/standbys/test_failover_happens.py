"""With a clean status a failover happens as soon as the old writers have stopped. All loops run in virtual time."""

from dataclasses import replace

import pytest

from common.model.endpoint import EndpointSpec, PortConfig, PublishMode
from common.model.node import NodeState
from common.model.resources import ResourceRequirements, Resources
from common.model.service import Global, Outcome, Replicated, ReplicatedJob
from common.model.task import may_run
from common.operation import OperationState
from common.services.disconnect import silence_seconds_until_stopped
from manager.data.moves import requests
from manager.data.recovery.plan import recovery_of
from manager.services.one_off.job import Command, one_off_job
from manager.status.progress.kind import Status
from manager.status.progress.last_syncs import after_last_syncs
from manager.store.changes import Create, Delete, Update
from manager.volumes.losses import awaited_text
from tests.manager.data.recovery.test_node_recovery import MIGRATION, OLD
from tests.manager.data.standbys.test_one_instant import deploy, shop
from tests.stories.volume_commands import mount_of
from tests.support.protected import SHOP, protect
from tests.support.standby_site import FAILOVER, site

JOB = ReplicatedJob(max_concurrent=1, total_completions=1)
SCHEDULE = {"swarmd.schedule": "*/10 * * * * *"}
MEMORY = 1 << 30
SWITCH_SECONDS = 3
"""The simulated agent installs one volume a second."""


def fence(one):
    return silence_seconds_until_stopped(next(iter(one.state.tasks_of_service("db"))))


async def fails_over(one, seconds):
    """Loses w1, and checks that the database runs on w2 just after that lease has expired."""
    await one.lose()
    await one.advance(seconds + SWITCH_SECONDS)
    assert one.rows() == {"1@w2": OLD}


def hosts(one, service):
    return sorted(key.partition("@")[2] for key in one.rows(service))


def reserving(share):
    return ResourceRequirements(reservations=Resources(memory_bytes=int(MEMORY * share)))


async def add_memory(one):
    for node in list(one.state.nodes.values()):
        description = replace(node.description, resources=Resources(memory_bytes=MEMORY))
        await one.world.store.propose([Update(object=replace(node, description=description))])


async def change_template(one, service, **fields):
    template = one.state.services[service].spec.task_template
    await one.world.change_spec(service, task_template=replace(template, **fields))


async def reserve(one, service, share):
    await add_memory(one)
    await change_template(one, service, resources=reserving(share))
    await one.advance(20)


# ---------------------------------------------------------------------------------------------- jobs


@pytest.mark.parametrize("image", ["exit:1", "ok:1"], ids=["never reported", "running"])
async def test_a_run_without_a_lease_of_its_own_is_fenced_and_the_schedule_continues(image):
    async with site(FAILOVER) as one:
        await one.made.create("cron", "data", mode=JOB, image=image, labels=SCHEDULE)
        await one.advance(10)
        seconds = fence(one)
        one.kill()
        await one.advance(10)
        (lost,) = filter(may_run, one.state.tasks_of_service("cron"))
        assert (silence_seconds_until_stopped(lost), one.reasons()) == (seconds, {})
        await fails_over(one, seconds)
        await one.advance(15)
        started = [task for task in one.state.tasks_of_service("cron") if task.running_at]
        assert max(started, key=lambda task: task.running_at).node_id == one.ids["w2"]


async def test_a_migration_that_is_lost_with_its_host_ends():
    async with site(FAILOVER) as one:
        seconds = fence(one)
        one.kill()
        await one.made.create("migrate", "data", image="exit:1", labels=MIGRATION)
        await fails_over(one, seconds)
        assert Outcome.PENDING not in one.runs()


@pytest.mark.parametrize("mount", ["data:ro", "other"])
async def test_other_jobs_get_no_lease(mount):
    async with site(FAILOVER) as one:
        await one.made.create("job", mount, mode=JOB)
        assert list(map(silence_seconds_until_stopped, one.state.tasks_of_service("job"))) == [None]


async def test_a_move_that_has_stopped_the_writers_ends_with_its_source():
    async with site(FAILOVER, others=("w2", "w3")) as one:
        seconds, copy = fence(one), requests.source_of_move(one.state, "data", None)
        await one.world.store.propose(
            requests.move(one.state, copy, one.state.find_node("w3"), "m")
        )
        while not one.state.moves["m"].stops_users:
            await one.advance(0.1)
        one.kill()
        await fails_over(one, seconds + 2)


# ------------------------------------------------------------------------------------------- readers


@pytest.mark.parametrize("mode", [Global(), Replicated(replicas=2)], ids=["global", "replicated"])
async def test_a_reader_on_the_node_of_the_standby_stops_in_time_and_gets_the_data(mode):
    async with site(FAILOVER) as one:
        await one.made.create("agent", "data:ro", mode=mode)
        await one.advance(20)
        seconds = fence(one)
        assert (hosts(one, "agent"), one.reasons()) == (["w1", "w2"], {})
        await one.lose()
        await one.advance(seconds - 10)
        assert hosts(one, "agent") == []
        assert "volume data is being replaced by the standby of node w1" in one.made.reasons(
            "agent"
        )
        await one.advance(10 + SWITCH_SECONDS)
        assert one.rows() == {"1@w2": OLD}
        assert set(map(tuple, one.rows("agent").values())) == {("a data 1",)}
        assert await one.finish() == ""


async def test_such_a_reader_runs_again_if_the_host_returns():
    async with site(FAILOVER) as one:
        await one.made.create("agent", "data:ro", mode=Global())
        await one.lose()
        await one.advance(fence(one) - 10)
        await one.set_state("w1", NodeState.READY)
        await one.advance(2)
        assert hosts(one, "agent") == ["w1", "w2"]


async def test_a_recovery_by_hand_stops_such_a_reader_too():
    async with site() as one:
        await one.made.create("agent", "data:ro", mode=Global())
        await one.lose()
        await one.start()
        await one.advance(0.5)
        assert hosts(one, "agent") == []
        assert (await one.finish(), one.rows("agent")) == ("", {"0@w2": ["a data 1"]})


@pytest.mark.parametrize("obstacle", ["constraint", "reservation"])
async def test_a_reader_that_cannot_follow_waits_alone(obstacle):
    async with site(FAILOVER) as one:
        if obstacle == "constraint":
            await one.made.create("agent", "data:ro", on="node.hostname==w1")
        else:
            await add_memory(one)
            await one.made.create("big", on="node.hostname==w2", resources=reserving(0.6))
            await one.made.create("agent", "data:ro", resources=reserving(0.6))
        await one.advance(30)
        assert (list(one.standbys()), one.reasons()) == (["w2"], {})
        one.agents.unreachable.add(one.ids["w2"])  # so the standby lacks the migration
        await one.migrate()
        await fails_over(one, fence(one))
        assert (await one.finish(), one.runs()) == ("", [Outcome.SUCCEEDED] * 2)
        assert one.made.reasons("agent").pop().startswith("volume data is ")


async def test_a_node_to_which_the_readers_can_follow_gets_the_standby():
    async with site({}, others=("w2", "w3")) as one:
        await one.made.create("agent", "data:ro", on="node.hostname!=w2")
        await one.world.change_spec("db", labels=FAILOVER)
        await one.advance(30)
        assert list(one.standbys()) == ["w3"]


# ---------------------------------------------------------------------------------------------- room

RESERVED = "w2 reserves room for the failover of service db"


async def crowded(one):
    """Each node has one of two replicas, and room for the database or for the other replica."""
    await reserve(one, "db", 0.4)
    await one.made.create("web", mode=2, resources=reserving(0.4))
    assert (hosts(one, "web"), one.reasons()) == (["w1", "w2"], {})


async def test_a_stateless_replacement_does_not_take_the_room():
    async with site(FAILOVER) as one:
        await crowded(one)
        seconds = fence(one)
        await one.lose()
        await one.world.abdicate()  # a new leader reserves the room too
        await one.world.lead()
        await one.advance(1)
        assert RESERVED in one.made.reasons("web").pop()
        await one.advance(seconds + SWITCH_SECONDS)
        assert (one.rows(), hosts(one, "web")) == ({"1@w2": OLD}, ["w2"])
        await one.advance(10)
        assert RESERVED not in one.made.reasons("web").pop()


async def test_a_waiting_task_names_no_service_of_another_stack():
    async with site(FAILOVER) as swarm:
        await crowded(swarm)
        await swarm.world.change_spec("web", labels={"com.docker.stack.namespace": "blog"})
        await swarm.lose()
        await swarm.advance(1)
        [reason] = swarm.made.reasons("web")
        assert "w2 reserves room for the failover of a service of another stack" in reason


async def test_nor_its_host_port():
    ports = EndpointSpec(
        ports=(PortConfig(target_port=1, published_port=80, publish_mode=PublishMode.HOST),)
    )
    async with site(FAILOVER) as one:
        await one.made.create("web", mode=0)
        await one.world.change_spec("db", endpoint_spec=ports)
        await one.advance(20)
        await one.set_state("w1", NodeState.DISCONNECTED)
        await one.world.change_spec("web", endpoint_spec=ports, mode=Replicated(replicas=1))
        await fails_over(one, fence(one))
        assert hosts(one, "web") == []


@pytest.mark.parametrize("cause", ["failing", "scaled to 0"])
async def test_the_room_is_released_if_no_failover_is_coming(cause):
    async with site(FAILOVER) as one:
        await crowded(one)
        one.agents.activation_error = "I/O error"
        await one.lose()
        if cause == "scaled to 0":
            await one.world.change_spec("db", mode=Replicated(replicas=0))
        await one.advance(200 if cause == "failing" else 8)
        assert hosts(one, "web") == ["w2", "w2"]


@pytest.mark.parametrize(("share", "queue"), [(0.3, ["w2"]), (0.6, [])])
async def test_two_groups_do_not_count_on_the_same_room(share, queue):
    async with site(FAILOVER) as one:
        await reserve(one, "db", 0.3)
        await one.made.create(
            "queue", "jobs", on="node.hostname==w1", labels=FAILOVER, resources=reserving(0.3)
        )
        await change_template(one, "queue", placement=None)
        await one.made.create("big", on="node.hostname==w2", resources=reserving(share))
        await one.made.create("web", on="node.hostname==w1", resources=reserving(0.3))
        await change_template(one, "web", placement=None)
        await one.advance(30)
        await fails_over(one, fence(one))
        assert (hosts(one, "queue"), hosts(one, "web"), await one.finish()) == (queue, [], "")
        assert len(recovery_of(one.state, one.ids["w1"]).groups) == 1 + len(queue)


# --------------------------------------------------------------------------- what else was going on


async def update(one):
    await change_template(one, "db", force_update=1)


async def add_volume(one):
    container = one.state.services["db"].spec.task_template.container_spec
    mounts = (mount_of("cache"), *container.mounts)
    await change_template(one, "db", container_spec=replace(container, mounts=mounts))


@pytest.mark.parametrize("change", [update, add_volume])
async def test_a_deploy_to_a_host_that_has_died_unnoticed(change):
    async with site(FAILOVER) as one:
        seconds = fence(one)
        one.kill()
        await change(one)
        await one.advance(3)
        await fails_over(one, seconds)


async def test_a_service_that_keeps_crashing():
    async with site(FAILOVER) as one:
        seconds = fence(one)
        await one.made.create("other", "data", image="crash:1", labels=FAILOVER)
        await fails_over(one, seconds)


# ------------------------------------------------------------------------------- under protection

PROTECTED_FENCE_SECONDS = 27.1


async def stop(one, name, *, removes):
    if removes:
        await one.world.store.propose([Delete(table="service", id=name)])
    else:
        await one.world.change_spec(name, mode=Replicated(replicas=0))


@pytest.mark.parametrize(("stopped", "removes"), [(["app"], False), (["app", "db"], True)])
async def test_the_stop_of_one_service_does_not_keep_a_protected_stack_down(stopped, removes):
    async with shop() as one:
        one.kill()
        for name in stopped:
            await stop(one, name, removes=removes)
        await one.lose()
        await one.advance(PROTECTED_FENCE_SECONDS + SWITCH_SECONDS + 1)
        assert bool(one.state.recoveries) == bool(one.rows()) == ("db" not in stopped)


async def test_a_protected_service_that_is_renamed_after_the_loss_fails_over():
    async with site(SHOP) as one:
        await protect(one.world)
        await one.advance(20)
        await one.lose()
        await stop(one, "db", removes=True)
        await one.made.create("store", "data", "wal", labels=SHOP)
        copy = one.state.volumes.copy("data", one.ids["w1"])
        assert "waits for its failover" in awaited_text(one.state, copy)
        await one.advance(PROTECTED_FENCE_SECONDS - 10 + SWITCH_SECONDS)
        assert one.rows("store") == {"1@w2": OLD}


async def test_a_removed_stack_fails_over_as_a_deploy_creates_one_service_after_another():
    async with shop() as one:
        await one.advance(20)
        one.kill()
        for name in ("app", "db"):
            await stop(one, name, removes=True)
        await one.lose()
        await one.made.create("store", "data", "wal", labels=SHOP)
        await one.advance(90)
        assert one.rows("store") == {"1@w2": OLD}
        await deploy(one, web="files")
        left = one.state.volumes.copy("files", one.ids["w1"])
        data = one.state.volumes.copy("data", one.ids["w1"])
        assert (hosts(one, "web"), left.stale.failover) == (["w2"], data.stale.failover)


@pytest.mark.parametrize("has_client", [True, False])
async def test_a_one_off_command_neither_prevents_a_failover_nor_hangs(has_client):
    async with site(FAILOVER) as one:
        now, seconds = one.made.clock.now(), fence(one)
        job = one_off_job(one.state, one.state.services["db"], Command(), "job", now)
        attached = replace(job.job_status.one_off, is_attached=True)
        job = replace(job, job_status=replace(job.job_status, one_off=attached))
        await one.world.store.propose([Create(object=job)])
        await one.advance(5)
        assert (hosts(one, "job"), one.reasons()) == (["w1"], {})
        await one.lose()
        for _ in range(int(seconds + SWITCH_SECONDS) + 1):
            if has_client:
                await one.world.store.propose([Update(object=one.state.services["job"])])
            await one.advance(1)
        assert one.rows() == {"1@w2": OLD}
        job = one.state.services.get("job")
        assert job.job_status.runs[-1].outcome is Outcome.FAILED if has_client else job is None


async def test_the_stop_of_a_protected_service_warns_that_the_rest_may_fail_over():
    async with shop() as one:
        await one.lose()
        await stop(one, "app", removes=False)
        await one.advance(1)
        succeeded, now = (
            Status("rollout", "app", state=OperationState.SUCCEEDED),
            one.made.clock.now(),
        )
        (warning,) = after_last_syncs(
            one.state, succeeded, one.state.standbys.values(), now, now
        ).warnings
        assert warning.endswith("a failover of the rest of its stack would lose them")
