"""Wall clocks that are wrong, are set, and change across reboots."""

import random
from dataclasses import replace

import pytest

from common.labels.table import SCHEDULE
from common.model.backup import CONFIG_ID, BackupConfig, BackupSpec
from common.model.node import Availability, NodeState, Role
from common.model.service import ReplicatedJob, ServiceSpec
from manager.status.problems.clocks import clock_problems
from manager.store.changes import Create, Update
from manager.volumes.upkeep import STALE_SECONDS
from tests.simulation.test_seeds import seeds
from tests.support.builders import secret, template
from tests.support.host_clocks import YEAR, HostClocks
from tests.support.standby_site import FAILOVER, site
from tests.support.world import world

MANAGERS = ("m1", "m2", "m3")


async def own_clocks(made, managers=("m1",)):
    """Adds managers that run no task."""
    await made.upgrade()
    for name in managers:
        await made.add_node(name)
        node = made.state.nodes[name]
        spec = replace(node.spec, role=Role.MANAGER, availability=Availability.PAUSE)
        await made.store.propose([Update(object=replace(node, spec=spec))])
    clocks = HostClocks(made, managers[0])
    await elect(made, managers[0])
    return clocks


async def elect(made, leader):
    made.host_clocks.leader = leader
    await made.lead()
    await made.clock.advance(0)


@pytest.mark.parametrize("error", [-600, YEAR])
async def test_syncs_continue_when_the_clock_is_set_and_set_again(error):
    async with site() as swarm:
        clocks = await own_clocks(swarm.world)
        for row, clocks.errors["m1"] in (("b", error), ("c", 0)):
            await swarm.made.write(row)
            await swarm.advance(70)
            assert f"{row} data 1" in swarm.standbys()["w2"]
            assert swarm.reasons() == {}


@pytest.mark.parametrize("error", [120, -600, YEAR])
@pytest.mark.parametrize(("stalled_seconds", "fails_over"), [(0, True), (330, False)])
async def test_the_next_leader_measures_the_true_loss(error, stalled_seconds, fails_over):
    async with site(FAILOVER) as swarm:
        clocks = await own_clocks(swarm.world, MANAGERS)
        clocks.errors["m1"] = error
        await swarm.advance(70)
        swarm.agents.unreachable.add(swarm.ids["w1"])
        await swarm.advance(stalled_seconds)
        swarm.kill()
        clocks.silent.add("m1")
        await elect(swarm.world, "m2")
        await swarm.change_node("w1", state=NodeState.DOWN)
        await swarm.advance(70)
        assert ("data" in swarm.on_disk("w2")) == fails_over


async def test_clocks_that_keep_stepping_do_not_delay_a_failover():
    async with site(FAILOVER) as swarm:
        clocks = await own_clocks(swarm.world)
        swarm.kill()
        await swarm.change_node("w1", state=NodeState.DOWN)
        for clocks.errors["m1"] in (600, 0, 600, 0):
            await swarm.advance(15)
        assert "data" in swarm.on_disk("w2")


@pytest.mark.parametrize("reboots", [False, True])
async def test_a_clock_that_jumps_a_year_expires_no_copy(reboots):
    async with site({}) as swarm:
        clocks = await own_clocks(swarm.world)
        await swarm.move("w2")
        clocks.errors["m1"] = YEAR
        if reboots:
            clocks.reboot("m1")
        await elect(swarm.world, "m1")
        await swarm.advance(60)
        assert "data" in swarm.on_disk("w1")
        swarm.world.clock.skip(STALE_SECONDS)
        await swarm.advance(60)
        assert "data" not in swarm.on_disk("w1")


@pytest.mark.parametrize("seed", seeds("SWARMD_SEEDS", "0:3"))
async def test_time_never_goes_back_and_no_age_is_overstated(seed):
    rng = random.Random(seed)
    async with world() as made:
        clocks, marks = await own_clocks(made, MANAGERS), []
        for _ in range(20):
            clocks.step_some(rng, MANAGERS)
            for name in rng.sample(MANAGERS, rng.choice((0, 0, 1, 3))):
                clocks.reboot(name)
            await elect(made, rng.choice(MANAGERS))
            await made.clock.advance(20)
            await made.poke_disks("m1")
            time, now, true_now = made.state.time, made.store.now(), made.clock.now()
            for at, true_at in marks:
                assert at < now < time.after_at_least(at, true_now - true_at + 1)
            marks.append((now, true_now))
            median = sorted(clocks.errors[name] for name in MANAGERS)[1]
            assert abs(time.to_calendar(now) - true_now - median) < 2
            assert all(abs(clocks.of(name).now() - now) <= 2 for name in MANAGERS)


async def test_wrong_clocks_cause_no_writes_at_rest_and_are_named():
    async with world(nodes=("w1", "w2")) as made:
        clocks = await own_clocks(made)
        for errors, expected in (
            ({"w1": 10}, []),
            ({"w1": -120}, [("w1", "2m behind", True)]),
            ({"w1": 0, "m1": 3600}, [("m1", "1h ahead", False)]),
            ({"m1": 0}, []),
        ):
            clocks.errors.update(errors)
            await made.clock.advance(15)
            index = made.state.index
            await made.clock.advance(100)
            assert made.state.index == index
            assert expected == [
                (problem.name, " ".join(problem.reasons[0].split()[3:5]), problem.is_note)
                for problem in clock_problems(made.state)
            ]


@pytest.mark.parametrize(
    ("first", "second", "started"),
    [
        (0, 0, [1200, 1800]),
        (100, 100, [1100, 1700]),
        (0, -200, [1200, 2000]),
        (0, 550, [1200, 1300, 1850]),
        (YEAR, 0, [1200, 1800]),
    ],
)
async def test_a_job_keeps_calendar_time(first, second, started):
    async with world(nodes=("w1",)) as made:
        clocks = await own_clocks(made)
        clocks.errors["m1"] = first
        await made.clock.advance(10)
        labels, task = {SCHEDULE.name: "*/10 * * * *"}, template("exit:1")
        spec = ServiceSpec(name="job", labels=labels, mode=ReplicatedJob(), task_template=task)
        await made.create("job", spec)
        await made.clock.advance(290)
        clocks.errors["m1"] = second
        await made.clock.advance(750)
        runs = made.state.services["job"].job_status.runs
        assert [run.started_at for run in runs] == pytest.approx(started, abs=5)


@pytest.mark.parametrize(
    ("error", "started"), [(100, 1100), (-100, 1300), (-600, 1200), (300, 1000), (YEAR, 1200)]
)
async def test_backups_keep_calendar_time(error, started):
    async with world() as made:
        clocks = await own_clocks(made)
        spec = BackupSpec(repository="/r", password_secret_id="key", schedule="*/10 * * * *")
        config = BackupConfig(id=CONFIG_ID, spec=spec, next_run_at=1200)
        await made.store.propose(
            [Create(object=replace(secret(), id="key")), Create(object=config)]
        )
        clocks.errors["m1"] = error
        await made.clock.advance(320)
        [backup] = made.state.backups.values()
        assert backup.started_at == pytest.approx(started, abs=5)
