"""Whether a protected stack would survive, with all control loops in virtual time."""

from contextlib import asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace

from common.model.node import NodeState
from common.model.protection import Protection
from common.operation import OperationState, Status
from manager.api import drills
from manager.cluster.reasons import HIDDEN, Code
from manager.status.metrics.swarm_series import SwarmSeries
from manager.status.problems.drill.drill import Drill
from manager.status.problems.survey import Survey
from manager.status.progress.kind import Query
from manager.store.changes import Update
from manager.store.filtered import FilteredState
from tests.manager.data.protection import test_binds as binds
from tests.manager.data.protection.test_protect import promote, status
from tests.manager.status.test_drill import drilled, managers
from tests.support.fake_swarm import FakeManager
from tests.support.protected import SHOP, protect
from tests.support.standby_site import LEASE, site


@asynccontextmanager
async def shop(others=("w2", "w3"), labels=SHOP, **settings):
    async with site(labels, others[:1]) as swarm:
        await protect(swarm.world, protection=Protection(**settings))
        await swarm.advance(30)
        await swarm.join(*others[1:])
        yield swarm


def answer(swarm, members=None, view=None, **options):
    now = swarm.made.clock.now()
    survey = Survey(view or swarm.state, members or {}, now, **{"has_quorum": True, **options})
    list(survey.steps())
    return survey.survival["shop"]


def node_of(swarm):
    return SimpleNamespace(manager=FakeManager(swarm.world.store))


async def listed(swarm):
    rows = [{"Stack": "shop"}]
    await drills.add_survival(node_of(swarm), swarm.state, rows, swarm.made.clock)
    return rows[0]["Survival"]


async def after_protect(swarm):
    clock, complete = swarm.made.clock, Status("protection", "shop", OperationState.SUCCEEDED)
    query = Query("shop", clock.now() - 60)
    return await drills.SharedDrill(node_of(swarm), clock).judge(swarm.state, query, complete)


async def test_all_show_the_same_answer_and_its_loss_follows_the_syncs():
    async with shop() as swarm:
        found = answer(swarm)
        assert (found["Result"], found["Reasons"], found["Notes"]) == ("yes", [], [])
        assert 10 <= found["LossSeconds"] <= 13
        assert found["PauseLossSeconds"] - found["LossSeconds"] in (5, 6)
        assert found["CutOffLossSeconds"] >= found["LossSeconds"] + 24
        assert await listed(swarm) == found
        said = (await after_protect(swarm)).reason
        assert found["Text"] in said
        assert f"loses up to {found['CutOffLossSeconds']}s (1m" in said
        series = SwarmSeries(swarm.state, {}, swarm.made.clock.now())
        list(series.steps())
        scraped = series.families.render().decode()
        assert 'swarmd_stack_survival{result="yes",stack="shop"} 1' in scraped
        assert f'{{fault="network",stack="shop"}} {found["PauseLossSeconds"]}' in scraped

        swarm.agents.send_seconds = 8
        await swarm.advance(40)
        assert answer(swarm)["LossSeconds"] in (18, 19)


async def test_a_lease_from_a_label_neither_pauses_nor_outlasts_the_quorum():
    async with shop(labels=SHOP | LEASE) as swarm:
        found = answer(swarm)
        assert found["PauseLossSeconds"] == found["CutOffLossSeconds"] > found["LossSeconds"] + 30
        assert (
            drilled(swarm, "w3", managers(swarm, "w3"))["db"].reason.code is Code.STOPPED_BY_LEASE
        )


async def test_a_stack_does_not_survive_a_second_loss_without_a_new_standby():
    async with shop(("w2",)) as swarm:
        swarm.kill()
        await swarm.set_state("w1", NodeState.DOWN)
        assert "on w1 is already unavailable" in answer(swarm)["Text"]
        await swarm.advance(70)
        found = answer(swarm)
        assert (found["Result"], "LossSeconds" in found) == ("no", False)
        assert found["Reasons"][0].startswith("no standby of volumes data and wal on w2")
        await swarm.join("w3")
        await swarm.advance(30)
        assert answer(swarm)["Result"] == "yes"


async def test_a_service_without_volumes_counts_if_it_is_tied_to_a_node():
    async with shop() as swarm:
        assert answer(swarm)["Result"] == "yes"
        await swarm.made.create("web", labels=SHOP, on="node.hostname==w3")
        assert answer(swarm)["Reasons"][0].startswith(
            "service web might not survive the loss of w3"
        )
        assert (await after_protect(swarm)).state == "failed"
        view = FilteredState(swarm.state, lambda item: item.id != "web")
        assert answer(swarm, view=view)["Reasons"] == [HIDDEN]
        await swarm.set_state("w3", NodeState.DOWN)
        await swarm.advance(20)
        assert (
            "not survive the loss of a host now: service web is already down"
            in answer(swarm)["Text"]
        )


async def test_a_failed_pull_on_the_standby_only_warns_and_hides_no_failure():
    async with shop() as swarm:
        [standby] = swarm.state.standbys.values()
        target = replace(standby.target, image_error="the registry is down")
        await swarm.world.store.propose([Update(object=replace(standby, target=target))])
        warning = "the node of its standby lacks an image: the registry is down"
        done = await after_protect(swarm)
        assert (done.state, done.warnings) == ("succeeded", (warning,))
        assert (answer(swarm)["Result"], answer(swarm)["Reasons"]) == ("no", [warning])
        await swarm.made.create("web", labels=SHOP, on="node.hostname==w3")
        done = await after_protect(swarm)
        assert (done.state, "web might not survive" in done.reason) == ("failed", True)


async def test_without_a_quorum_a_task_runs_for_as_long_as_its_standby_renews_it():
    async with shop() as swarm:
        results = [answer(swarm, managers(swarm, host))["Result"] for host in ("w1", "w2", "w3")]
        assert results == ["no", "partly", "yes"]
        assert (
            drilled(swarm, "w2", managers(swarm, "w2"))["db"].reason.code
            is Code.PAUSED_WITHOUT_GRANT
        )
        [standby] = swarm.state.standbys.values()
        pair = replace(standby.pair, status=replace(standby.pair.status, is_linked=False))
        await swarm.world.store.propose([Update(object=replace(standby, pair=pair))])
        found = answer(swarm, managers(swarm, "w3"))
        assert found["Reasons"][0].endswith("so it is paused")
        assert found["Notes"][0].startswith("w1 and its standby on w2 have no direct link")


async def test_autolock_is_noted_for_the_managers_of_a_pair():
    async with shop() as swarm:
        cluster = swarm.state.cluster()
        locking = replace(cluster.spec.encryption_config, auto_lock_managers=True)
        cluster = replace(cluster, spec=replace(cluster.spec, encryption_config=locking))
        await swarm.world.store.propose([Update(object=cluster)])
        assert answer(swarm)["Notes"] == []
        await promote(swarm, "w3", "w2", "w1")
        await swarm.advance(5)
        source, standby = (await after_protect(swarm)).warnings
        assert "w1 can neither renew a lease nor hand over" in source
        assert "w2 can neither renew a lease nor take over" in standby


async def test_a_wait_for_the_host_adds_downtime_but_no_loss():
    async with shop(failover_after_seconds=12 * 3600.0) as swarm:
        found = answer(swarm)
        assert found["Result"] == "yes", found
        assert 0 < found["Seconds"] - 12 * 3600 < 15
        assert found["CutOffLossSeconds"] < 60


async def test_a_stack_that_never_fails_over_needs_only_its_standby():
    async with shop(("w2",), failover_after_seconds=None) as swarm:
        assert answer(swarm, managers(swarm, "w1", "w2"))["Result"] == "manual"
        assert (await after_protect(swarm)).state == "succeeded"
        db = drilled(swarm, "w1")["db"]
        assert (db.is_failure, db.reason.cause.code) == (False, Code.MANUAL_FAILOVER)
        await swarm.set_state("w2", NodeState.DOWN)
        assert answer(swarm)["Result"] == "no"


async def test_the_answer_is_unknown_without_a_drill_of_this_protection(monkeypatch):
    async with shop() as swarm:
        assert answer(swarm)["Result"] == "yes"
        assert answer(swarm, has_quorum=False)["Result"] == "unknown"
        await protect(swarm.world, protection=Protection(max_loss_seconds=120.0))
        assert answer(swarm, drill_steps_max=0)["Result"] == "unknown"
        monkeypatch.setattr(drills, "LIST_SECONDS_MAX", 0)
        assert (await listed(swarm))["Result"] == "unknown"


async def test_a_bind_is_named_and_prevents_the_survival_without_its_files():
    async with binds.shop(binds.DATA, has_volume=False) as swarm:
        assert "has not confirmed path" in status(swarm).rows[-1].text
        await binds.report(swarm, w1=binds.FILES, w2=binds.FILES)
        found = answer(swarm)
        assert (found["Result"], "/files" in found["Text"]) == ("partly", True)
        drill = Drill(swarm.state, {}, swarm.made.clock.now())
        list(drill.steps([swarm.ids["w1"], swarm.ids["w2"]]))
        assert [list(node.notes) for node in drill.results] == [found["Reasons"], []]
        await binds.report(swarm, w2=binds.EMPTY)
        found = answer(swarm)
        assert (found["Result"], "/srv/w2 is empty" in found["Text"]) == ("no", True)


async def test_autolock_does_not_suspend_a_lease_from_a_label():
    async with site(SHOP | LEASE, others=("w2", "w3")) as swarm:
        await protect(swarm.world)
        cluster = swarm.state.cluster()
        locking = replace(cluster.spec.encryption_config, auto_lock_managers=True)
        cluster = replace(cluster, spec=replace(cluster.spec, encryption_config=locking))
        await swarm.world.store.propose([Update(object=cluster)])
        await promote(swarm, "w3", "w2", "w1")
        await swarm.advance(90)
        assert "even after a planned restart, the service stops" in answer(swarm)["Notes"][0]
