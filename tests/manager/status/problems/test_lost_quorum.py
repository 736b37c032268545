"""What ``status`` says without a quorum."""

from common.model.node import ManagerStatus, Reachability
from manager.status.problems.nodes import quorum_problems
from manager.status.problems.survey import Survey
from manager.store.filtered import FilteredState
from tests.support.protected import SHOP, protect
from tests.support.standby_site import LEASE, site


async def test_it_says_what_still_runs_and_the_way_out():
    def text(state, *lost):
        managers = {
            key: ManagerStatus(
                reachability=Reachability.UNREACHABLE if name in lost else Reachability.REACHABLE
            )
            for name, key in found.ids.items()
        }
        [problem] = quorum_problems(state, managers, has_quorum=False)
        return "\n".join(problem.reasons)

    async with site(SHOP, ("w2", "w3", "w4")) as found:
        await protect(found.world)
        await found.made.create("queue", labels=LEASE, on="node.hostname==w1")
        await found.advance(60)
        state, [target] = found.state, found.standbys()
        others = sorted({"w2", "w3", "w4"} - {target})
        shown = text(state, *others)
        assert (
            "services that run if they reach their standby, and are paused otherwise: db\n" in shown
        )
        assert "services stopped at the end of their lease: queue\n" in shown
        assert f"start or reconnect managers {others[0]} and {others[1]}\n" in shown
        assert "--force-new-cluster" in shown
        assert "probably paused" in text(state, target, others[0])
        assert "unreachable manager: db and queue\n" in text(state, "w1", target)
        assert "--force-new-cluster" not in text(state, "w1"), "an election needs none"
        assert "--force-new-cluster" not in text(FilteredState(state, lambda _: True), *others)


async def test_it_claims_nothing_that_only_a_leader_knows():
    async with site(SHOP) as found:
        await protect(found.world)
        await found.advance(30)
        for has_quorum in (True, False):
            survey = Survey(found.state, {}, found.made.clock.now() + 200, has_quorum=has_quorum)
            list(survey.steps())
            assert ("standby-late" in {problem.kind for problem in survey.problems()}) is has_quorum
        assert "has no leader" in survey.survival["shop"]["Text"]
