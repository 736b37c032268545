"""The slots of an update move in steps, and a slow task delays the others only briefly."""

import random
from collections import Counter, defaultdict
from dataclasses import replace
from math import inf

import pytest

from common.model.policies import UpdateConfig, UpdateOrder
from common.model.task import NetworkAttachment, Replacement, ReplaceReason, TaskState, TaskStatus
from manager.orchestrator import replicated, transitions
from manager.orchestrator.lockstep import WAIT_SECONDS_MAX, replaced_in_step
from manager.orchestrator.slots import ServiceView
from manager.store.changes import Create, ObserveTask, Update
from tests.support.builders import (
    NOW,
    applied,
    node,
    numbered_ids,
    service,
    state_of,
    task,
    template,
)

START_FIRST, STOP_FIRST = UpdateOrder.START_FIRST, UpdateOrder.STOP_FIRST
NETWORKS = (NetworkAttachment(network_id="app"),)
PARALLELISM = 3


class Rollout:
    """Updates one slot for each start time. It decides only after a change, or when a decision asks for it."""

    def __init__(
        self, starts, order=START_FIRST, *, pulls=(), nodes=20, networks=NETWORKS, delay=0
    ):
        config = UpdateConfig(parallelism=PARALLELISM, order=order, delay_seconds=delay)
        spec = service(len(starts), update=config).spec
        self.state = state_of(node(f"n{number + 1}") for number in range(nodes))
        applied(self.state, [Create(object=transitions.created("web", spec, NOW - 200))])
        first = transitions.succeeded(self.state.services["web"])
        self.old = [task(slot + 1, of=first, revision=1) for slot in range(len(starts))]
        applied(self.state, [Create(object=one) for one in self.old], NOW - 100)
        spec = replace(spec, task_template=template("web:2"))
        applied(self.state, [Update(object=transitions.updated(first, spec, self.old, NOW))])
        self.starts, self.pulls, self.networks = starts, pulls or [0] * len(starts), networks
        self.created, self.stopped, self.running = {}, {}, {}
        self._run()

    def _run(self):
        now, new_id = NOW, numbered_ids()
        while now < NOW + 60:
            tasks = list(self.state.tasks.values())
            view = ServiceView(
                service=self.state.services["web"], tasks=tasks, nodes=self.state.nodes
            )
            decision, due = replicated.decide(view, now, new_id), defaultdict(list)
            for at, change in filter(None, (self._next_change(one, now) for one in tasks)):
                due[max(at, now)].append(change)
            if changes := due.get(now) or decision.changes:
                applied(self.state, changes, now)
                continue
            before, now = now, min([decision.look_again_at or inf, *due])
            assert now > before

    def _next_change(self, one, now):
        state, since, elapsed = one.status.state, one.status.applied_at, round(now - NOW, 3)

        def reaches(at, state):
            return at, ObserveTask(task_id=one.id, node_id="n1", status=TaskStatus(state=state))

        if state is TaskState.NEW:
            self.created[one.slot] = elapsed
            status = TaskStatus(state=TaskState.ASSIGNED)
            return now, Update(
                object=replace(one, node_id="n1", networks=self.networks, status=status)
            )
        if state is TaskState.ASSIGNED:
            return reaches(one.created_at + self.pulls[one.slot - 1], TaskState.READY)
        if state is TaskState.READY and one.desired_state is TaskState.RUNNING:
            return reaches(now, TaskState.STARTING)
        if state is TaskState.STARTING:
            self.running[one.slot] = since + self.starts[one.slot - 1] - NOW
            return reaches(since + self.starts[one.slot - 1], TaskState.RUNNING)
        if state is TaskState.RUNNING and one.desired_state > TaskState.RUNNING:
            self.stopped[one.slot] = elapsed
            return reaches(now, TaskState.SHUTDOWN)
        return None


UNEVEN = [2, 2.25, 2.5] * 2
CASES = {
    "old tasks stop when the whole step runs": (UNEVEN, {}, {0: 3, 2.5: 3}, {2.5: 3, 5: 3}),
    "with stop-first, when the whole step is prepared": (
        UNEVEN,
        {"order": STOP_FIRST, "pulls": [0.25, 0.5, 0] * 2},
        {0: 3, 3: 3},
        {0.5: 3, 3.5: 3},
    ),
    "the delay ends for the whole step": (UNEVEN, {"delay": 10}, {0: 3, 12.5: 3}, {2.5: 3, 15: 3}),
    "a task that hangs is waited for once": (
        [2, 2, inf, 2, 2, 2],
        {},
        {0: 3, 3: 2, 5: 1},
        {3: 2, 5: 2, 7: 1},
    ),
    "a late task joins the next step": (
        [2, 2, 4.5, 2, 2, 2, 2, 2],
        {},
        {0: 3, 3: 2, 5: 3},
        {3: 2, 5: 3, 7: 3},
    ),
    "a single task waits for nothing": ([2], {}, {0: 1}, {2: 1}),
    "a small swarm waits less": ([2, 3], {"nodes": 3}, {0: 2}, {2.2: 1, 3: 1}),
    "a single node does not wait": ([2, 2.5], {"nodes": 1}, {0: 2}, {2: 1, 2.5: 1}),
    "nor do tasks without a network": ([2, 2.5], {"networks": ()}, {0: 2}, {2: 1, 2.5: 1}),
}


@pytest.mark.parametrize(("starts", "options", "created", "stopped"), CASES.values(), ids=CASES)
def test_when_tasks_are_created_and_stopped(starts, options, created, stopped):
    rollout = Rollout(starts, **options)
    assert Counter(rollout.created.values()) == created
    assert Counter(rollout.stopped.values()) == stopped


@pytest.mark.parametrize("order", [START_FIRST, STOP_FIRST])
@pytest.mark.parametrize("seed", range(10))
def test_no_slot_waits_longer_than_the_limit_or_exceeds_the_parallelism(seed, order):
    rng = random.Random(seed)
    starts, pulls = ([rng.randint(1, 24) / 8 for _ in range(10)] for _ in range(2))
    delay = rng.choice([0, 0.5, 3])
    rollout = Rollout(starts, order, pulls=pulls, delay=delay)
    for slot, pull in enumerate(pulls, 1):
        due = rollout.running[slot] if order is START_FIRST else rollout.created[slot] + pull
        assert 0 <= rollout.stopped[slot] - due <= WAIT_SECONDS_MAX
    freed, created = sorted(rollout.running.values()), sorted(rollout.created.values())
    for free_at, created_at in zip(freed, created[PARALLELISM:], strict=False):
        assert 0 <= created_at - (free_at + delay) <= WAIT_SECONDS_MAX


@pytest.mark.parametrize(
    ("reason", "labels", "expected"),
    [
        (ReplaceReason.UPDATE, {}, "old"),
        (ReplaceReason.DRAIN, {}, ""),
        (ReplaceReason.UPDATE, {"swarmd.update.canary": "1"}, ""),
        (ReplaceReason.UPDATE, {"swarmd.update.max-error-rate": "5%"}, ""),
    ],
)
def test_tasks_that_are_judged_beside_the_old_ones_do_not_wait_for_a_step(reason, labels, expected):
    first = transitions.succeeded(transitions.created("web", service().spec, NOW))
    spec = replace(first.spec, labels=labels, task_template=template("web:2"))
    second = transitions.started(transitions.updated(first, spec, [task(of=first)], NOW), NOW)
    new = task(of=second, replacement=Replacement(task_id="old", reason=reason))
    assert replaced_in_step(new, second) == expected
