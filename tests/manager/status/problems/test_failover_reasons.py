"""What ``status`` tells each client about a failover that waits, and about volumes that are lost."""

import pytest

from common.model.recovery import RecoveredGroup, RecoveredVolume, Recovery, SourceKind
from manager.cluster.reasons import HIDDEN, HIDDEN_QUOTE
from manager.status.problems.survey import Survey
from manager.store.changes import Create
from manager.store.filtered import FilteredState
from tests.support.standby_site import FAILOVER, LEASE, STANDBY, site


def surveyed(swarm, hidden=None):
    def shows(item):
        return hidden not in (item.id, getattr(item, "service_id", ""))

    view = FilteredState(swarm.state, shows) if hidden else swarm.state
    survey = Survey(view, {}, swarm.made.clock.now(), has_quorum=True)
    list(survey.steps())
    return survey


def why_waiting(swarm, hidden=None):
    problems = surveyed(swarm, hidden).problems()
    return next(problem.reasons[0] for problem in problems if problem.kind == "failover-waiting")


async def test_a_hidden_writer_is_reported_without_its_name():
    async with site(FAILOVER) as swarm:
        await swarm.made.create("bank", "data", labels=LEASE)
        await swarm.lose()
        assert why_waiting(swarm).startswith("service bank also writes to volume data")
        assert why_waiting(swarm, "bank") == HIDDEN
        assert "bank" not in repr(surveyed(swarm, "bank").incidents)


async def test_a_stored_error_is_shown_unless_it_could_name_a_hidden_service():
    error, retried = "a task of service bank has not stopped", "it has failed and will be retried"
    async with site(FAILOVER) as swarm:
        await swarm.made.create("bank", "data:ro")
        await swarm.made.create("blog")
        volume = RecoveredVolume(name="data", users=(), source=SourceKind.STANDBY)
        failed = Recovery(
            id="failed",
            node_id=swarm.ids["w1"],
            node_name="w1",
            groups=(RecoveredGroup(volumes=(volume,), target_id=swarm.ids["w2"], error=error),),
            ended_at=swarm.made.clock.now() + 100,
        )
        await swarm.world.store.propose([Create(object=failed)])
        await swarm.lose()
        await swarm.advance(60)
        assert why_waiting(swarm) == why_waiting(swarm, "blog") == f"{retried}: {error}"
        assert why_waiting(swarm, "bank") == f"{retried}: {HIDDEN_QUOTE}"


@pytest.mark.parametrize(
    ("labels", "end"),
    [
        (STANDBY, "; with --empty VOLUME it gives the data up"),
        ({}, "`swarmctl node recover w1 --empty VOLUME` continues without its data"),
    ],
)
async def test_volumes_with_the_same_advice_share_a_line(labels, end):
    async with site(labels) as swarm:
        await swarm.lose()
        [incident] = surveyed(swarm).incidents
        [line] = (line for line in incident.reasons if line.startswith("volumes data and wal"))
        assert line.endswith(end)
        assert incident.command == "swarmctl node recover w1"
