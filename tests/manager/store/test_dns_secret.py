"""The DNS provider's secret never reaches a worker, in whatever order the entries arrive."""

from dataclasses import replace

import pytest

from common.errors import InvalidInputError
from common.model.backup import CONFIG_ID, BackupConfig, BackupSpec
from common.model.routes import ROUTING_ID, Routing
from common.model.service import Revision
from common.model.stack import Member, Release
from manager.data.restores.rolled_back_state import rolled_back_objects
from manager.dispatcher.assignments.dependencies import find_in
from manager.store.changes import Create, Delete, Update
from tests.support.builders import NOW, applied, secret, service, task, template_with, updated
from tests.support.dns_world import SECRET, SETTINGS
from tests.support.routes import swarm_of

ON = Routing(id=ROUTING_ID, dns=SETTINGS)
USER = service(spec=template_with(SECRET))
BACKUPS = BackupConfig(id=CONFIG_ID, spec=BackupSpec(env_secret_id=SECRET.id))
MEMBER = Member(name="web", service_id="web", revision=1, spec=USER.spec)


@pytest.mark.parametrize(
    ("user", "named"),
    [
        (USER, "service web"),
        (updated(USER), "an earlier revision of service web"),
        (service(revisions=(Revision(number=1, spec=USER.spec),)), "an earlier revision"),
        (Release(id="r", stack="shop", number=2, members=(MEMBER,)), "release 2 of stack shop"),
        (task(of=USER), "a task of service web"),
        (BACKUPS, "the backup settings"),
    ],
)
def test_a_secret_that_workers_can_get_cannot_be_set(user, named):
    with pytest.raises(InvalidInputError, match=f"is used by {named}"):
        applied(swarm_of(SECRET, user, Routing(id=ROUTING_ID)), [Update(object=ON)])


@pytest.mark.parametrize("user", [USER, BACKUPS])
@pytest.mark.parametrize("step", [1, -1])
def test_one_entry_cannot_do_both(user, step):
    with pytest.raises(InvalidInputError, match="dns-token"):
        applied(swarm_of(SECRET), [Create(object=ON), Create(object=user)][::step])


def test_no_update_leads_to_it_not_even_a_rollback():
    with pytest.raises(InvalidInputError, match="must stay on the managers"):
        applied(swarm_of(SECRET, ON, updated(USER)), [Update(object=replace(USER, version=20))])


def test_it_exists_for_as_long_as_it_is_set():
    with pytest.raises(InvalidInputError, match="secret not found"):
        applied(swarm_of(), [Create(object=ON)])
    state, removal = swarm_of(SECRET, ON), Delete(table="secret", id=SECRET.id)
    with pytest.raises(InvalidInputError, match="in use by the DNS provider"):
        applied(state, [removal])
    assert not applied(state, [Update(object=Routing(id=ROUTING_ID)), removal]).secrets


def test_the_dispatcher_withholds_it_from_any_task():
    find = find_in(swarm_of(SECRET, other := secret(), ON), "n1")
    assert (find(("secret", SECRET.id)), find(("secret", other.id))) == (None, other)


def test_a_rollback_to_a_snapshot_returns_the_secret_with_its_setting():
    rotated = replace(ON, dns=replace(SETTINGS, secret_id="next"))
    objects = rolled_back_objects(swarm_of(SECRET, ON), swarm_of(secret("next"), rotated), NOW)
    assert [one.dns.secret_id for one in objects["routing"]] == [SECRET.id]
    assert objects["secret"] == [SECRET]
