"""Where standbys are and when they are updated, with all control loops in virtual time."""

from dataclasses import replace
from itertools import pairwise

import pytest

from common.model.engine_json import parse
from common.model.node import Availability, NodeState
from common.model.placement import Placement
from common.model.standby import StandbyProgress
from manager.data.standbys import placement
from manager.data.standbys.assignments import standby_assignments
from manager.dispatcher.progress_reports import standby_updates
from manager.images.grants import needs_image
from manager.status.metrics.swarm_series import SwarmSeries
from manager.store.changes import Update
from manager.store.decision import Decision
from tests.manager.data.recovery.test_node_recovery import NEW, OLD
from tests.stories.volume_commands import mount_of
from tests.support.standby_site import FAILOVER, STANDBY, site


async def change_template(one, **fields):
    template = one.state.services["db"].spec.task_template
    await one.world.change_spec("db", task_template=replace(template, **fields))


async def test_a_standby_follows_the_writes_at_its_interval_through_a_change_of_leader():
    async with site() as one:
        assert (one.standbys(), one.reasons()) == ({"w2": OLD}, {})
        await one.made.write("b")
        await one.world.lead()
        await one.advance(180)
        assert one.standbys() == {"w2": NEW}
        assert [round(b - a) for a, b in pairwise(one.agents.freezes)] == [60, 60, 60]


async def test_asking_for_a_standby_restarts_no_task():
    async with site({}) as one:
        tasks = list(one.state.tasks)
        await one.world.change_spec("db", labels=STANDBY)
        await one.advance(6)
        assert (one.standbys(), list(one.state.tasks)) == ({"w2": OLD}, tasks)


@pytest.mark.parametrize("error", ["", "the freeze has expired"])
async def test_long_freezes_extend_the_interval_also_if_syncs_fail(error):
    async with site(FAILOVER, ("w2", "w3")) as one:
        one.agents.frozen_seconds, one.agents.source_error = 3.0, error
        await one.advance(2700)
        intervals = [round(b - a) for a, b in pairwise(one.agents.freezes)]
        assert intervals[3:] == [*range(90, 300, 30), *[300] * 4]
        assert "from 1m to 5m: set --standby 5m or more" in one.reasons()["standby-slow"]
        assert "--failover-max-loss" in one.reasons()["failover-impossible"]


async def test_one_slow_freeze_is_spread_over_ten_intervals():
    async with site() as one:
        one.agents.frozen_seconds = 10.0
        await one.advance(70)
        one.agents.frozen_seconds = 0.0
        await one.advance(200)
        assert one.reasons()["standby-slow"].startswith(
            "earlier freezes of its writers have lengthened the interval from 1m to 1m41s: it shrinks again"
        )
        await one.advance(900)
        intervals = [round(b - a) for a, b in pairwise(one.agents.freezes)]
        assert (intervals, one.reasons()) == ([60, *[100] * 10, 60], {})


async def test_a_late_standby_is_a_problem_and_its_age_a_metric():
    async with site() as one:
        one.agents.unreachable.add(one.ids["w2"])
        await one.advance(200)
        assert "will be retried: w2: no answer" in one.reasons()["standby-late"]
        series = SwarmSeries(one.state, {}, one.made.clock.now())
        list(series.steps())
        name = 'swarmd_volume_standby_age_seconds{node_name="w2",volume="data"} '
        assert 200 < float(series.families.render().decode().partition(name)[2].split()[0]) < 216
        one.agents.unreachable.clear()
        await one.advance(70)
        assert one.reasons() == {}


async def test_a_missing_standby_is_a_problem_with_its_cause():
    async with site(others=()) as one:
        assert one.reasons() == {
            "standby-missing": "no other node can keep one (there is no other node); this also applies to volume wal"
        }
        assert one.deploy_warnings() == (
            "service db has no standby: no other node can keep one (there is no other node)",
        )
        await one.join("w2")
        assert one.deploy_warnings() == ()
    async with site(on="node.hostname==w1") as one:
        assert "w2: the constraints of service db exclude it" in one.reasons()["standby-missing"]


async def test_a_standby_that_is_not_placed_yet_has_a_reason_too(monkeypatch):
    monkeypatch.setattr(placement, "place", lambda *_: Decision())
    async with site() as one:
        assert one.reasons() == {
            "standby-missing": "the first copy has not started yet; this also applies to volume wal"
        }


@pytest.mark.parametrize("host", ["w1", "w2"])
async def test_a_node_of_an_earlier_release_takes_no_part(host):
    async with site({}) as one:
        node = one.state.find_node(host)
        old = replace(node, description=replace(node.description, features=("volumes",)))
        await one.world.store.propose([Update(object=old)])
        await one.world.change_spec("db", labels=STANDBY)
        await one.advance(20)
        assert not one.state.standbys
        assert "runs a release without standbys" in one.reasons()["standby-missing"]


@pytest.mark.parametrize(
    "change", [{"state": NodeState.DOWN}, {"availability": Availability.DRAIN}], ids=str
)
async def test_the_old_standby_stays_until_its_replacement_is_complete(change):
    async with site(others=("w2", "w3")) as one:
        one.agents.send_seconds = 30
        await one.change_node("w2", **change)
        await one.advance(20)
        assert one.standbys() == {"w2": OLD}
        await one.advance(20)
        await one.set_state("w2", NodeState.READY)
        assert (one.standbys(), len(one.state.standbys), one.reasons()) == ({"w3": OLD}, 1, {})
        assert (one.agents.stored[one.ids["w2"]], one.on_disk("w2")) == ({}, {})


async def test_a_node_that_is_back_in_time_keeps_its_standby():
    async with site(others=("w2", "w3")) as one:
        before, one.agents.send_seconds = list(one.state.standbys), 30
        await one.lose("w2")
        await one.set_state("w2", NodeState.READY)
        assert list(one.state.standbys) == before


async def test_the_only_other_node_keeps_it_through_a_drain():
    async with site() as one:
        await one.change_node("w2", availability=Availability.DRAIN)
        await one.made.write("b")
        await one.advance(70)
        assert one.standbys() == {"w2": NEW}
        assert one.reasons()["standby-unusable"].endswith(
            "it is drained; this also applies to volume wal"
        )


@pytest.mark.parametrize("fault", ["full", "unreachable"])
async def test_each_node_is_tried_until_one_can_take_it(fault):
    async with site(others=("w2", "w3", "w4", "w5")) as one:
        getattr(one.agents, fault).update(one.ids[name] for name in ("w2", "w3", "w4"))
        for _ in range(30):
            await one.advance(10)
            assert one.standbys()
            assert len(one.state.standbys) <= 2
        assert (one.standbys(), one.reasons()) == ({"w5": OLD}, {})


async def test_only_a_recent_error_of_the_source_excuses_the_target():
    async with site(others=("w2", "w3")) as one:
        one.agents.source_error = "I/O error"
        await one.advance(200)
        assert [each.target_id for each in one.state.standbys.values()] == [one.ids["w2"]]
        one.agents.source_error = ""
        one.agents.unreachable.add(one.ids["w2"])
        await one.advance(300)
        assert one.standbys() == {"w3": OLD}


async def test_it_goes_to_another_zone():
    async with site(others=("w2", "w3", "w4")) as one:
        for name, zone in (("w1", "a"), ("w2", "a"), ("w4", "b")):
            await one.change_node(name, labels={"zone": zone})
        spread = {"Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.zone"}}]}
        await change_template(one, placement=parse(Placement, spread, "Placement"))
        await one.advance(20)
        assert one.standbys() == {"w4": OLD}


async def test_a_new_volume_joins_the_others():
    async with site() as one:
        container = one.state.services["db"].spec.task_template.container_spec
        mounts = (*container.mounts, mount_of("files"))
        await change_template(one, container_spec=replace(container, mounts=mounts))
        await one.advance(30)
        assert [each.names for each in one.state.standbys.values()] == [("data", "files", "wal")]


@pytest.mark.parametrize("cause", ["label", "off", "constraint"])
@pytest.mark.parametrize("is_lost", [False, True])
async def test_an_unwanted_standby_is_deleted_unless_it_is_the_last_copy(cause, is_lost):
    async with site() as one:
        if is_lost:
            await one.lose()
        if cause == "label":
            await one.world.change_spec("db", labels={})
        elif cause == "off":
            await one.world.change_spec("db", labels=dict.fromkeys(STANDBY, "off"))
        else:
            await change_template(one, placement=Placement(constraints=("node.hostname!=w2",)))
        await one.advance(30)
        assert (bool(one.agents.stored[one.ids["w2"]]), one.kept("w2")) == (is_lost, [])


async def test_a_drain_moves_the_volumes_to_their_standby():
    async with site(others=("w2", "w3")) as one:
        await one.made.create("busy", mode=3, on="node.hostname==w2")
        await one.made.write("b")
        (key,) = one.state.standbys
        await one.change_node("w1", availability=Availability.DRAIN)
        await one.advance(40)
        assert [move.standby_id for move in one.state.moves.values()] == [key]
        assert (one.rows(), one.standbys()) == ({"1@w2": NEW}, {"w3": NEW})


async def test_a_standby_follows_a_move_to_a_third_node():
    async with site(others=("w2", "w3")) as one:
        before = list(one.state.standbys)
        assert (await one.move("w3")).standby_id == ""
        await one.made.write("b")
        await one.advance(70)
        assert (list(one.state.standbys), one.standbys()) == (before, {"w2": NEW})


async def test_only_the_target_gets_the_image():
    async with site(others=("w2", "w3")) as one:
        (task,) = one.state.tasks
        images = {
            name: [
                image.image for each in standby_assignments(one.state, key) for image in each.images
            ]
            for name, key in one.ids.items()
        }
        assert images == {"w1": [], "w2": ["ok:1"], "w3": []}
        assert [name for name, key in one.ids.items() if needs_image(one.state, key, task)] == [
            "w1",
            "w2",
        ]


@pytest.mark.parametrize("host", ["w1", "w2", "w3"])
async def test_no_report_makes_a_standby_newer_than_its_last_sync(host):
    async with site(others=("w2", "w3")) as one:
        one.agents.send_seconds = 1000
        await one.advance(60)
        (standby,) = one.state.standbys.values()
        ended_id = "x" * 10**6 if host == "w2" else standby.sync_id
        report = StandbyProgress(ended_id=ended_id, has_data=True, frozen_seconds=float("nan"))
        updates = standby_updates(one.state, one.ids[host], {standby.id: report, "other": report})
        assert len(updates) == (host != "w3")
        await one.world.store.propose([update.change(one.state) for update in updates])
        assert len(repr(one.state.standbys[standby.id])) < 10_000
        await one.advance(5)
        assert one.state.standbys[standby.id].data_at == standby.data_at
