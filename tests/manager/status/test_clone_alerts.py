"""A rehearsal's failures reach neither ``status``, the webhook nor the series; a clone's are marked."""

from dataclasses import replace

import pytest

from common.model.clone import Clone, ClonePhase, Rehearsal
from common.model.service import Outcome
from common.model.stack import STACK_LABEL, Release, Stack
from common.model.volume import VolumeCopy, VolumeFacts, VolumeUser, copy_id
from common.model.webhook import ReleaseCursor
from manager.status.metrics.swarm_series import SwarmSeries
from manager.status.problems.clones import REMOVAL_SECONDS_MAX, reported
from manager.status.problems.drill.drill import Drill
from manager.status.problems.problem import ObjectType, Problem, Severity
from manager.status.webhook.releases import ended_since
from tests.manager.status.problems.test_survey import DOWN, RUNNING, crashes, node, survey, task
from tests.support.builders import NOW, service, state_of

NAME = "shop-rehearsal-1"
CLONE = Clone(id="c", name=NAME, source="shop", phase=ClonePhase.READY, updated_at=NOW)
REHEARSAL = replace(CLONE, rehearsal=Rehearsal())
KEPT = replace(CLONE, rehearsal=Rehearsal(outcome=Outcome.FAILED, keeps_failed=True))
REMOVING = replace(REHEARSAL, phase=ClonePhase.REMOVING)
WEB = replace(service(1), spec=replace(service(1).spec, labels={STACK_LABEL: NAME}))
CRASHING = (node("n1"), WEB, *crashes(3, 10, 17, 24))
COPY = VolumeCopy(
    id=copy_id(f"{NAME}_db", "n2"),
    name=f"{NAME}_db",
    node_id="n2",
    users=(VolumeUser(service=WEB.spec.name, slot=1),),
    facts=VolumeFacts(name=f"{NAME}_db", has_data=True, stack=NAME, clone_id="c"),
)


def series(*objects):
    made = SwarmSeries(state_of(objects), {}, NOW)
    list(made.steps())
    return made.families.render().decode()


def announced(*objects):
    release = Release(id="r", stack=NAME, number=1, outcome=Outcome.FAILED, author="ci", version=5)
    state = state_of((*objects, release, Stack(id=NAME, release_ids=("r",))))
    return [one.name for one in ended_since(state, ReleaseCursor(index=0))]


@pytest.mark.parametrize("clone", [REHEARSAL, KEPT, REMOVING], ids=["running", "kept", "removing"])
def test_a_rehearsal_raises_nothing(clone):
    found = survey(*CRASHING, clone)
    assert (found.problems(), found.notes, found.counts.total()) == ([], [], 0)
    assert announced(clone) == []
    assert NAME not in series(*CRASHING, clone)
    assert survey(*CRASHING, clone, only=[WEB]).problems()


def test_a_lasting_clone_or_a_stack_with_such_a_name_is_reported():
    [plain], [marked] = survey(*CRASHING).problems(), survey(*CRASHING, CLONE).problems()
    assert marked == replace(plain, reasons=(*plain.reasons, f"stack {NAME} is a clone of shop"))
    assert announced(CLONE) == announced() == [NAME]
    assert NAME in series(*CRASHING, CLONE)


def test_a_volume_is_a_rehearsals_by_its_label_or_else_its_name():
    def is_reported(name, *copies):
        problem = Problem(
            type=ObjectType.VOLUME,
            id="",
            name=name,
            kind="",
            state="",
            severity=Severity.WARNING,
            command="",
        )
        return bool([*reported(state_of((REHEARSAL, *copies)), [problem], is_asked=False)])

    assert not is_reported(COPY.name, COPY)
    assert not is_reported(COPY.name)
    assert is_reported(COPY.name, replace(COPY, facts=replace(COPY.facts, stack="shop")))
    assert is_reported("shop_db")


def test_only_data_that_cannot_be_removed_is_a_warning():
    def kinds(*objects):
        return [
            (one.kind, one.severity) for one in survey(node("n2", state=DOWN), *objects).problems()
        ]

    late = replace(REMOVING, updated_at=NOW - REMOVAL_SECONDS_MAX)
    assert kinds(REMOVING, COPY) == kinds(late) == kinds() == [("down", "warning")]
    assert kinds(replace(KEPT, updated_at=0.0), COPY, WEB) == kinds()
    assert kinds(late, COPY) == [*kinds(), ("rehearsal-not-removed", "warning")]
    [problem] = survey(node("n2"), late, COPY).problems()
    assert problem.reasons[-1] == "it is deleted once its node is up and no container uses it"


def test_the_drill_loses_no_clone():
    def lost(*clones):
        state = state_of((node("n1"), node("n2"), WEB, task(1, RUNNING, node_id="n1"), *clones))
        drill = Drill(state, {}, NOW)
        list(drill.steps(["n1"]))
        return [one.name for one in drill.results[0].services]

    assert (lost(), lost(CLONE), lost(REHEARSAL)) == ([WEB.spec.name], [], [])
