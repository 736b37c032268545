"""What updates, scaling and rollbacks do to the revisions of a service."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from common.encoding.codec import encode
from common.errors import InvalidInputError
from common.model.endpoint import EndpointSpec, PortConfig
from common.model.placement import Placement
from common.model.policies import UpdateConfig
from common.model.service import Outcome, PinnedImage, Replicated, UpdateState, UpdateStatus
from common.model.task import with_registry_auth
from common.services.revisions import current_revision, last_good_revision, revisions_of
from manager.orchestrator import transitions
from manager.orchestrator.defaults import with_defaults
from manager.orchestrator.history import REVISIONS_MAX
from manager.orchestrator.spec_changes import auth_of, image_of
from manager.orchestrator.tasks import is_dirty, new_task
from manager.raft.log import ENTRY_BYTES_MAX
from manager.store.changes import Create, Update
from tests.support.builders import NOW, applied, node, service, state_of, task, template, updated

SPEC = service(2).spec
A, B = PinnedImage(digest="sha256:a"), PinnedImage(digest="sha256:b")


class Store:
    """One service, written through the store so that its revisions get versions."""

    def __init__(self, spec=SPEC):
        self.state = applied(
            state_of([]), [Create(object=transitions.created("web", spec, NOW, A))]
        )
        self.write(transitions.succeeded(self.service))

    @property
    def service(self):
        return self.state.services["web"]

    def write(self, new):
        applied(self.state, [Update(object=new)])
        return self.service

    def update(self, *, image=A, **fields):
        spec = replace(self.service.spec, **fields)
        image = image if transitions.resolves_image(self.service, spec) else None
        return self.write(transitions.updated(self.service, spec, [task()], NOW, image=image))

    def release(self, name, *, is_good=True):
        started = transitions.started(self.update(task_template=template(name)), NOW)
        if is_good:
            return self.write(transitions.completed(started, NOW))
        return self.write(transitions.failed(started, [], NOW, "due to a test", rolls_back=False))

    def roll_back(self, to=0):
        return self.write(transitions.rolled_back(self.service, [task()], NOW, to=to))


TEMPLATE = SPEC.task_template
CHANGES = {
    "replicas": ({"mode": Replicated(replicas=5)}, 1, A),
    "a label": ({"labels": {"a": "b"}}, 1, A),
    "update settings": ({"update_config": UpdateConfig(parallelism=3)}, 1, A),
    "the same spec": ({}, 2, B),
    "the same spec with its defaults": ({"task_template": with_defaults(SPEC).task_template}, 2, B),
    "placement": ({"task_template": replace(TEMPLATE, placement=Placement(max_replicas=1))}, 2, A),
    "a forced update": ({"task_template": replace(TEMPLATE, force_update=1)}, 2, B),
    "ports": ({"endpoint_spec": EndpointSpec(ports=(PortConfig(target_port=80),))}, 2, B),
}


@pytest.mark.parametrize("case", CHANGES)
def test_what_creates_a_revision_and_takes_a_moved_tag(case):
    fields, number, image = CHANGES[case]
    after = Store().update(image=B, **fields)
    assert (current_revision(after).number, current_revision(after).image) == (number, image)
    assert after.previous_spec == SPEC
    assert image_of(after.spec) == image_of(SPEC)


def test_a_tag_that_cannot_be_resolved_again_keeps_its_image():
    after = Store().update(image=PinnedImage(missing="No such image"))
    assert (current_revision(after).number, current_revision(after).image) == (1, A)


def test_renewed_credentials_are_no_revision_and_reach_the_rollback_target():
    store = Store(replace(SPEC, task_template=with_registry_auth(TEMPLATE, "old")))
    store.update(task_template=with_registry_auth(template("web:2"), "old"))
    after = store.update(task_template=with_registry_auth(template("web:2"), "new"))
    assert current_revision(after).number == 2
    back = store.roll_back()
    assert (image_of(back.spec), auth_of(back.spec)) == (image_of(SPEC), "new")


def test_the_last_good_revision_outlives_any_number_of_failures():
    store = Store()
    for number in range(3 * REVISIONS_MAX):
        store.release(f"bad:{number}", is_good=False)
    assert len(store.service.revisions) == REVISIONS_MAX + 1
    assert store.roll_back().spec == SPEC


def test_a_service_with_large_specs_still_fits_into_an_entry():
    def large(number):
        container = replace(TEMPLATE.container_spec, env=(f"A={number}" + "x" * 900_000,))
        return replace(TEMPLATE, container_spec=container)

    store = Store()
    for number in range(REVISIONS_MAX):
        store.write(transitions.succeeded(store.update(task_template=large(number))))
    assert len(encode(store.update(labels={"a": "b"}))) < ENTRY_BYTES_MAX
    assert last_good_revision(store.service).number == REVISIONS_MAX


def test_two_rollbacks_between_good_releases_toggle_as_in_docker():
    store = Store()
    store.release("web:2")
    store.write(transitions.completed(store.roll_back(), NOW))
    assert image_of(store.roll_back().spec) == "web:2"


def test_a_rollback_to_a_revision_that_is_gone_names_the_others():
    with pytest.raises(InvalidInputError, match=r"has no revision 7 \(its history has 1\)"):
        Store().roll_back(7)


def test_a_rollback_that_fails_is_paused():
    store = Store()
    store.release("web:2")
    after = transitions.failed(store.roll_back(), [], NOW, "due to a test", rolls_back=True)
    assert after.update_status.state is UpdateState.ROLLBACK_PAUSED


@given(st.lists(st.sampled_from(["good", "bad", "scale", "label", "same"]), max_size=25))
def test_a_rollback_after_a_failure_returns_to_the_last_good_release(steps):
    store, good, replicas = Store(), image_of(SPEC), 2
    for number, step in enumerate([*steps, "bad"]):
        if step in ("good", "bad"):
            store.release(f"{step}:{number}", is_good=step == "good")
            good = f"good:{number}" if step == "good" else good
        elif step == "scale":
            replicas = number
            store.update(mode=Replicated(replicas=replicas))
        else:
            store.update(**({"labels": {"n": str(number)}} if step == "label" else {}))
    back = store.roll_back()
    assert (image_of(back.spec), back.spec.mode.replicas) == (good, replicas)


# ----------------------------------------------------------------------- services of release 0.1.0


def test_no_task_of_an_earlier_release_restarts_for_scaling_or_a_late_digest():
    old = service(2, version=10)
    running = task(of=old)
    scaled = transitions.updated(replace(old, spec_version=20), service(3).spec, [running], NOW)
    assert not is_dirty(running, scaled, node())
    assert not is_dirty(running, transitions.pinned(scaled, 1, A), node())


def test_the_same_spec_again_replaces_tasks_whose_image_is_not_known():
    old = service(2, version=10)
    running = task(of=old)
    for before in (old, transitions.pinned(old, 1, A)):
        after = transitions.updated(before, old.spec, [running], NOW, image=A)
        assert is_dirty(running, after, node())


def test_a_late_digest_is_recorded_once_and_new_tasks_get_it():
    late = transitions.pinned(transitions.pinned(service(), 1, A), 1, B)
    assert new_task(late, task_id="t", now=NOW).image_digest == A.digest


def test_a_paused_update_of_an_earlier_release_is_rolled_back_to_its_previous_spec():
    old = service(2)
    paused = replace(updated(old), update_status=UpdateStatus(state=UpdateState.PAUSED))
    assert [one.outcome for one in revisions_of(paused)] == [Outcome.SUPERSEDED, Outcome.FAILED]
    assert transitions.rolled_back(paused, [], NOW).spec == old.spec
