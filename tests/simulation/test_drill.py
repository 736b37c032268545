"""Each node of a swarm is drilled and then really lost: the drill's answer must be what happens.

``SWARMD_DRILL_SEEDS=17:18 pytest tests/simulation/test_drill.py`` repeats a seed.
"""

from dataclasses import dataclass

import pytest

from common.model.service import ReplicatedJob
from common.services.disconnect import STOP_AFTER_LABEL, enforced_lease
from manager.status.problems.drill.drill import Drill
from tests.simulation.drilled_swarm import Scenario, drilled_swarm
from tests.simulation.test_seeds import seeds

WATCHED_SECONDS = 70
"""Longer than a new leader takes to fail over with the longest lease of a scenario."""
SLACK_SECONDS = 15
"""How much later than what happens a predicted time may be, without a job whose worst moment adds a lease."""


@dataclass
class Seen:
    """What the clients of a service have seen."""

    outcome: str
    nodes: tuple = ()
    seconds: float = 0.0
    loss: float = 0.0


def check_leases(hosts):
    """The agents obey any lease, so compare theirs with "When there is no lease" in docs/reference/pairs.md."""
    scenario, standbys = hosts.scenario, hosts.world.state.standbys.values()
    for one in scenario.services:
        stack = one.name.partition("_")[0]
        sources = {item.source_id for item in standbys if item.volumes[0].name.startswith(stack)}
        writes = one.is_protected and any(not mount.endswith(":ro") for mount in one.mounts)
        for task in hosts.running(one.name):
            can_fail_over = task.node_id in sources and scenario.has_quorum_without(task.node_id)
            needs_lease = STOP_AFTER_LABEL in one.labels or (writes and can_fail_over)
            assert bool(enforced_lease(task)) == needs_lease, (one.name, task.node_id, task.lease)


async def lose(hosts, host):
    """The outcomes of the services that were affected. Jobs have no clients."""
    scenario, clock = hosts.scenario, hosts.world.clock
    servers = [one for one in scenario.services if not isinstance(one.mode, ReplicatedJob)]
    before = {one.name: hosts.running(one.name) for one in servers}
    rows = {
        name: list(hosts.volumes(task)[0].rows)
        for name, tasks in before.items()
        for task in tasks
        if task.node_id == host and task.spec.container_spec.mounts
    }
    lost_at = clock.now()
    await hosts.kill(host)
    await clock.advance(WATCHED_SECONDS)
    routers = [one for one in scenario.hosts if scenario.router_zone in ("", scenario.zones[one])]
    seen = {}
    for one in servers:
        old, now = {task.id for task in before[one.name]}, hosts.running(one.name)
        gone = {task.slot or task.node_id for task in before[one.name]}
        gone -= {task.slot or task.node_id for task in now if task.id in old}
        new = [task for task in now if task.id not in old and (task.slot or task.node_id) in gone]
        if ("swarmd.route" in one.labels and routers == [host]) or (gone and not now):
            seen[one.name] = Seen("stays-down")
        elif gone:
            found = seen[one.name] = Seen("restarts" if len(new) == len(now) else "keeps-running")
            found.nodes = tuple(sorted({task.node_id for task in new}))
            found.seconds = max((task.running_at - lost_at for task in new), default=0.0)
            if one.name in rows:
                kept = hosts.volumes(new[0])[0].rows
                assert kept or not rows[one.name], f"{one.name} has started without its data"
                missing = set(rows[one.name]) - set(kept)
                found.outcome, found.loss = "fails-over", lost_at - min(missing, default=lost_at)
    return seen


def compare(scenario, predicted, seen):
    has_job = any(isinstance(one.mode, ReplicatedJob) for one in scenario.services)
    for one in scenario.services:
        said, real = predicted.get(one.name), seen.get(one.name)
        assert said is None or said.is_protected == one.is_protected
        if isinstance(one.mode, ReplicatedJob):
            continue
        if real is None:
            assert said is None or (said.fate, said.nodes) == ("keeps-running", ()), said
            continue
        assert said is not None, (one.name, real)
        assert (said.fate, said.nodes) == (real.outcome, real.nodes), (said, real)
        assert real.seconds <= said.seconds, (said, real)
        assert has_job or said.seconds <= real.seconds + SLACK_SECONDS, (said, real)
        assert real.loss <= said.loss_seconds <= real.loss + SLACK_SECONDS, (said, real)
        assert said.reason or real.outcome != "stays-down"


# In seed 91, a writer keeps running on its standby's grants after the only manager is lost.
# In seed 52004, a writer has no lease, because its node is one of two managers.
# In seed 52143, a writer has none, because its stack's only standby copies another node.
@pytest.mark.parametrize("seed", sorted({*seeds("SWARMD_DRILL_SEEDS", "0:3"), 91, 52004, 52143}))
async def test_the_answer_of_the_drill_is_what_happens(seed, caplog, record_property):
    scenario, results = Scenario(seed), {}
    for host in scenario.hosts:
        async with drilled_swarm(scenario) as hosts:
            if not results:
                check_leases(hosts)
                state, now = hosts.world.state, hosts.world.store.now()
                drill = Drill(state, scenario.statuses(), now, scenario.catalog())
                list(drill.steps(scenario.hosts))
                results = {one.id: one for one in drill.results}
            seen = await lose(hosts, host)
        predicted = {one.name: one for one in results[host].services}
        record_property(host, [(one.fate.value, repr(one.reason)) for one in predicted.values()])
        try:
            assert results[host].keeps_quorum == hosts.has_quorum
            hosts.links.check(hosts, predicted, seen)
            compare(scenario, predicted, seen)
        except AssertionError as error:
            error.add_note(f"the loss of {host}; the leader was {scenario.leader}")
            raise
    assert not [record for record in caplog.records if record.exc_info], "a loop has failed"
