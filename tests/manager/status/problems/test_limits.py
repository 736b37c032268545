"""What a limit leaves out is reported."""

import pytest

from common.model.cluster import Cluster
from common.model.routes import ProtectedPath, RouteHost
from manager.routes.closed_paths import PATHS_MAX
from manager.status.problems import limits
from manager.status.problems.survey import Survey
from manager.status.progress.services import volume_warnings
from manager.volumes.claims import CLAIMS_PER_TASK_MAX
from manager.volumes.groups import group_of
from manager.volumes.move_checks import why_cannot_leave
from tests.support.builders import state_of
from tests.support.standby_site import STANDBY, site

NAMES = [f"v{number:02}" for number in range(1, CLAIMS_PER_TASK_MAX + 2)]


def reported(swarm):
    survey = Survey(swarm.state, {}, swarm.made.clock.now(), has_quorum=True)
    list(survey.steps())
    found = (*survey.problems(), *survey.notes)
    return [(problem.name, problem.is_note) for problem in found if problem.kind == "limit-reached"]


@pytest.mark.parametrize(
    ("names", "labels", "problems"),
    [(NAMES[:-1], {}, []), (NAMES, {}, [("big", True)]), (NAMES, STANDBY, [("big", False)])],
)
async def test_a_volume_beyond_the_limit_is_reported_and_not_left_behind(names, labels, problems):
    async with site({}, others=()) as swarm:
        await swarm.made.create("big", *names, labels=labels)
        state = swarm.state
        why = why_cannot_leave(state, group_of(state, *state.volumes.named("v01")))
        assert "leaves out v65" in why if problems else not why
        assert (why in volume_warnings(state, state.services["big"])) == bool(problems)
        assert reported(swarm) == problems


async def test_a_full_inventory_is_noted(monkeypatch):
    monkeypatch.setattr(limits, "INVENTORY_MAX", 2)
    async with site({}, others=()) as swarm:
        assert reported(swarm) == [("", True)]


def test_a_host_that_can_close_no_further_path_is_noted():
    paths = tuple(ProtectedPath(path=f"/{number}", digests=()) for number in range(PATHS_MAX))
    full, other = (
        RouteHost(id="a.test", protected_paths=paths),
        RouteHost(id="b.test", protected_paths=paths[1:]),
    )
    [note] = limits.swarm_limit_notes(state_of([Cluster(id="swarm"), full, other]))
    assert note.reasons == (
        "only 1000 protected paths of a.test stay closed if they lose their route",
    )
