"""The drill, and what ``status`` makes of it. ``tests/simulation/test_drill.py`` compares it with real losses."""

from dataclasses import replace

import pytest

from common.model.node import ManagerStatus, NodeState, Reachability
from common.model.resources import ResourceRequirements, Resources
from manager.cluster.reasons import Code, Reason
from manager.control_loops import control_loops
from manager.status.problems.drill import drill as drill_module
from manager.status.problems.drill import forecast
from manager.status.problems.drill.drill import Drill
from manager.status.problems.survey import Survey
from manager.store.changes import Update
from manager.store.decision import Decision
from manager.store.filtered import FilteredState
from tests.simulation.drilled_swarm import Scenario, drilled_swarm
from tests.support.standby_site import FAILOVER, LEASE, STANDBY, site


def managers(one, *hosts, unreachable=""):
    """The first one leads."""
    return {
        one.ids[host]: ManagerStatus(
            leader=host == hosts[0],
            reachability=Reachability.UNREACHABLE
            if host == unreachable
            else Reachability.REACHABLE,
        )
        for host in hosts
    }


def drilled(one, host, members=None):
    drill = Drill(one.state, members or {}, one.made.clock.now())
    list(drill.steps([one.ids[host]]))
    return {service.name: service for service in drill.results[0].services}


def surveyed(one, members=None, state=None):
    survey = Survey(state or one.state, members or {}, one.made.clock.now(), has_quorum=True)
    list(survey.steps())
    found = (*survey.problems(), *survey.notes)
    return [problem for problem in found if problem.kind == "failover-impossible"]


async def test_a_loss_leaves_no_trace_in_the_state_or_in_the_next_loss():
    scenario = Scenario(5)
    async with drilled_swarm(scenario) as hosts:
        state, now = hosts.world.state, hosts.world.clock.now()
        before = state.objects()

        def results(names):
            drill = Drill(state, scenario.statuses(), now, scenario.catalog())
            list(drill.steps(names))
            return drill.results

        alone = [results([host])[0] for host in scenario.hosts]
        assert any(service.fate == "fails-over" for one in alone for service in one.services)
        assert results(scenario.hosts * 2) == alone * 2
        assert state.objects() == before


async def test_the_loss_is_that_just_before_the_next_sync_and_a_new_leader_takes_longer():
    async with site(FAILOVER, ("w2", "w3")) as one:
        db = drilled(one, "w1")["db"]
        assert (db.fate, db.nodes, db.is_failure) == ("fails-over", ("w2",), False)
        assert 60 < db.loss_seconds < 66
        assert db.cut_off_loss_seconds > db.loss_seconds + 30
        later = drilled(one, "w1", managers(one, "w1", "w2", "w3"))["db"]
        assert 0 < later.seconds - db.seconds < 15
        assert drilled(one, "w2") == {}


async def test_a_volume_without_a_failover_is_no_broken_promise():
    async with site(STANDBY) as one:
        db = drilled(one, "w1")["db"]
        assert (db.fate, db.is_failure) == ("stays-down", False)
        assert (
            db.reason.text(one.state) == "there is no automatic failover for volumes data and wal"
        )


async def test_a_node_that_is_down_shows_what_is_still_to_come():
    async with site(FAILOVER) as one:
        await one.set_state("w1", NodeState.DOWN)
        assert drilled(one, "w1")["db"].fate == "fails-over"
        await one.advance(70)
        assert drilled(one, "w1") == {}


async def test_a_node_that_is_down_and_cannot_fail_over_is_to_be_recovered():
    async with site(FAILOVER) as one:
        await one.made.create("other", "data", labels=LEASE)
        await one.set_state("w1", NodeState.DOWN)
        reason = drilled(one, "w1")["db"].reason
        assert reason.command(one.state) == f"swarmctl node recover {one.ids['w1']}"


async def test_status_reports_a_quorum_that_the_data_depends_on():
    async with site(FAILOVER, ("w2", "w3")) as one:
        assert surveyed(one, managers(one, "w1", "w2", "w3")) == []
        [problem] = surveyed(one, managers(one, "w2", "w3"))
        assert not problem.is_note
        assert problem.reasons[0].startswith("service db would stop if node w2 or w3 were lost")
        assert problem.command == f"swarmctl node drill {one.ids['w2']}"
        [problem] = surveyed(one, managers(one, "w1", "w2", "w3", unreachable="w3"))
        assert "the remaining managers would have no quorum" in problem.reasons[0]
        assert [problem.is_note for problem in surveyed(one, managers(one, "w1"))] == [False]
        assert [problem.is_note for problem in surveyed(one, managers(one, "w3"))] == [True]


async def test_status_reports_a_standby_whose_node_has_lost_its_room():
    memory = ResourceRequirements(reservations=Resources(memory_bytes=2**30))
    async with site(FAILOVER) as one:
        for node in list(one.state.nodes.values()):
            described = replace(node.description, resources=memory.reservations)
            await one.world.store.propose([Update(object=replace(node, description=described))])
        template = replace(one.state.services["db"].spec.task_template, resources=memory)
        await one.world.change_spec("db", task_template=template)
        await one.advance(20)
        assert surveyed(one) == []
        await one.made.create("web", resources=memory)
        assert "does not fit" in surveyed(one)[0].reasons[0]


async def test_status_drills_only_after_a_change_that_matters(monkeypatch):
    drills = []
    monkeypatch.setattr(forecast, "Drill", lambda *given: drills.append(1) or Drill(*given))
    async with site(STANDBY) as one:
        assert (surveyed(one), drills) == ([], [])
        await one.world.change_spec("db", labels=FAILOVER)
        await one.advance(20)
        for _ in range(6):
            assert surveyed(one) == []
            await one.advance(23)
        await one.made.create("web", image="crash:3")
        assert (surveyed(one), drills) == ([], [1])
        await one.made.create("other", "data", labels=LEASE)
        assert (len(surveyed(one)), drills) == (1, [1, 1])


async def test_a_survey_completes_the_drill_of_one_that_was_cancelled():
    async with site(FAILOVER) as one:
        await one.made.create("other", "data", labels=LEASE)
        steps = forecast.forecast(one.state, {}, one.made.clock.now())
        next(steps)
        steps.close()
        assert "service other also writes" in surveyed(one)[0].reasons[0]


async def test_a_confined_client_learns_no_name_of_another_stack():
    async with site(FAILOVER) as one:
        await one.made.create("other", "data", labels=LEASE)
        view = FilteredState(one.state, lambda item: item.id != "other")
        [problem] = surveyed(one, state=view)
        assert problem.reasons[0].endswith("a service of another stack prevents it")


async def test_a_confined_client_learns_no_name_of_a_hidden_volume():
    async with site(FAILOVER) as one:
        view = FilteredState(one.state, lambda item: not item.id.startswith("wal@"))
        assert Reason(Code.NO_FAILOVER, volumes=("data",)).text(view).endswith("volume data")
        assert "wal" not in Reason(Code.NO_FAILOVER, volumes=("data", "wal")).text(view)


class Restless:
    """A loop that never settles, or fails."""

    name, kinds, settle_seconds = "restless", (), 0.0

    def __init__(self, is_broken):
        self._is_broken = is_broken

    def keys(self, state):
        return ["key"]

    def reconcile(self, state, key, now, new_id):
        assert not self._is_broken
        return Decision(look_again_at=now)


@pytest.mark.parametrize("is_broken", [False, True])
async def test_a_drill_that_does_not_settle_is_no_success(monkeypatch, is_broken):
    monkeypatch.setattr(drill_module, "STEPS_MAX", 1000)
    monkeypatch.setattr(
        drill_module, "control_loops", lambda *given: [*control_loops(*given), Restless(is_broken)]
    )
    async with site(FAILOVER) as one:
        db = drilled(one, "w1")["db"]
        assert (db.fate, db.is_failure) == ("unknown", True)
        assert len(surveyed(one)) == 1


async def test_a_lease_beyond_the_virtual_time_is_unknown(monkeypatch):
    monkeypatch.setattr(drill_module, "SECONDS_MAX", 10.0)
    async with site(FAILOVER) as one:
        assert drilled(one, "w1")["db"].fate == "unknown"


async def test_a_survey_with_a_limit_reports_the_previous_drill_until_the_next_is_complete():
    def limited(one):
        survey = Survey(one.state, {}, one.made.clock.now(), has_quorum=True, drill_steps_max=0)
        list(survey.steps())
        list(survey.rest_of_drill)
        return survey.unknown_kinds, [problem.kind for problem in survey.problems()]

    async with site(FAILOVER) as one:
        assert [limited(one), limited(one)] == [({"failover-impossible"}, []), (set(), [])]
        await one.made.create("other", "data", labels=LEASE)
        assert [limited(one)[1], limited(one)[1]] == [[], ["failover-impossible"]]


async def test_a_drill_from_before_the_first_sync_is_not_held_against_the_standby():
    async with site(FAILOVER, ()) as one:
        assert drilled(one, "w1")["db"].is_failure
        assert surveyed(one) == []
        await one.join("w2")
        await one.advance(20)
        survey = Survey(one.state, {}, one.made.clock.now(), has_quorum=True, drill_steps_max=0)
        list(survey.steps())
        assert survey.problems() == []
