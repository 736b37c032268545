"""Only a canary that serves is promoted on time."""

from dataclasses import replace

import pytest

from common.model.task import Replacement, ReplaceReason
from manager.orchestrator import replicated, transitions
from manager.orchestrator.slots import ServiceView
from manager.store.changes import Create, Update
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

LABELS = {"swarmd.update.canary": "1", "swarmd.update.promote-after": "1m"}


@pytest.mark.parametrize(("error", "is_promoted"), [("", True), ("unhealthy container", False)])
def test_a_canary_is_promoted_on_time_unless_it_is_being_stopped_as_unhealthy(error, is_promoted):
    start = NOW - 100
    state = applied(
        state_of([]), [Create(object=transitions.created("web", service().spec, start))]
    )
    first = transitions.succeeded(state.services["web"])
    old = task(of=first, name="old", revision=1, at=start - 1)
    spec = replace(first.spec, labels=LABELS, task_template=template("web:2"))
    second = transitions.started(transitions.updated(first, spec, [old], start), start)
    second = replace(second, rollout=replace(second.rollout, canaries_ready_at=start + 10))
    second = applied(state, [Update(object=second)]).services["web"]
    replacement = Replacement(task_id=old.id, reason=ReplaceReason.UPDATE, started_at=start)
    canary = task(of=second, name="canary", revision=2, at=start + 1, replacement=replacement)
    canary = replace(canary, status=replace(canary.status, err=error))

    view = ServiceView(service=second, tasks=[old, canary], nodes={"n1": node()})
    (change,) = replicated.decide(view, NOW, numbered_ids()).changes

    rollout = change.object.rollout
    assert (bool(rollout.canaries_ready_at), bool(rollout.promoted_at)) == (
        is_promoted,
        is_promoted,
    )
