"""Drills of a simulated swarm, beside loading its snapshot, which reads every object once."""

import asyncio
import os
import time
from dataclasses import replace

from common.model.service import Replicated
from common.model.task import NetworkAttachmentConfig, TaskState
from integration.bench.rows import QUICK_VARIABLE, Peer, row
from manager.status.problems.drill.drill import Drill
from manager.status.problems.drill.report import Fate
from manager.status.problems.survey import Survey
from manager.store.changes import Create
from manager.store.snapshot import unpack_snapshot
from tests.simulation.drilled_swarm import LABELS, Planned
from tests.support.builders import network
from tests.support.fake_standbys import with_standbys
from tests.support.world import world

NODES, QUICK_NODES = 100, 10
TASKS_PER_NODE, REPLICAS, NODES_PER_DATABASE = 50, 10, 5
SAMPLES = 3


def measure():
    nodes = QUICK_NODES if os.environ.get(QUICK_VARIABLE) else NODES
    parts, now = asyncio.run(_snapshot(nodes))
    seconds = {"one node": [], "all nodes": [], "first status": [], "later status": []}
    loads, longest = [], []
    for _ in range(SAMPLES):
        began = time.process_time()
        state = unpack_snapshot(iter(parts)).state
        loads.append(time.process_time() - began)
        ids, drill = list(state.nodes), Drill(state, {}, now)
        seconds["one node"].append(sum(_durations(Drill(state, {}, now).steps(ids[:1]))))
        steps = list(_durations(drill.steps(ids)))
        seconds["all nodes"].append(sum(steps))
        longest.append(1000 * max(steps))
        fates = [service.fate for node in drill.results for service in node.services]
        assert fates.count(Fate.FAILS_OVER) == nodes // NODES_PER_DATABASE, set(fates)
        for name in ("first status", "later status"):
            seconds[name].append(sum(_durations(Survey(state, {}, now, has_quorum=True).steps())))
    for name, samples in seconds.items():
        yield row(
            "drill", f"{name}, of {nodes}", "s", samples, Peer(name="snapshot", samples=loads)
        )
    yield row("drill", "longest step", "ms", longest)


def _durations(steps):
    before = time.process_time()
    for _ in steps:
        after = time.process_time()
        yield after - before
        before = after


async def _snapshot(nodes):
    databases = nodes // NODES_PER_DATABASE
    async with world() as made, with_standbys(made):
        await made.upgrade()
        for number in range(nodes):
            await made.add_node(f"n{number}")
        await made.store.propose([Create(object=network("net", subnets=("10.9.0.0/16",)))])
        for number in range((nodes * TASKS_PER_NODE - databases) // REPLICAS):
            spec = Planned(f"s{number}", mode=Replicated(replicas=REPLICAS)).spec()
            template = replace(
                spec.task_template, networks=(NetworkAttachmentConfig(target="net"),)
            )
            await made.create(spec.name, replace(spec, task_template=template))
        for number in range(databases):
            spec = Planned(f"db{number}", mounts=(f"d{number}",), labels=LABELS).spec()
            await made.create(spec.name, spec)
        for _ in range(60):
            await made.clock.advance(1)
        assert {task.status.state for task in made.store.state.tasks.values()} == {
            TaskState.RUNNING
        }
        return list(made.store.snapshot()), made.clock.now()
