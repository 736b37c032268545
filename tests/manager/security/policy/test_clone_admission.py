"""What a credential may do with clones and rehearsals, whatever a handler proposes."""

import json
from dataclasses import replace

import pytest

from common.access.ownership import own_stack_of
from common.errors import ForbiddenError, NotFoundError
from common.model.backup import CONFIG_ID, Backup, BackupConfig, BackupSpec, VolumeBackup
from common.model.clone import CLONE_LABEL, Clone, ClonePhase, Rehearsal
from common.model.restore import CloneTarget, Restore, RestoreSource, VolumeRestore
from common.model.service import Outcome
from common.model.stack import STACK_LABEL
from manager.security.policy.admission import admit
from manager.security.policy.scope import on_node
from manager.store.changes import Create, Delete, Update
from tests.support.fake_swarm import NODE_ID
from tests.support.two_stacks import VIEWER, deployer, spec, volume

TRIAL = "shop-rehearsal-1"
REHEARSAL = Clone(id="r", name=TRIAL, source="shop", restore_id="x", rehearsal=Rehearsal())
STAGING = Clone(id="s", name="staging", source="shop", restore_id="x", phase=ClonePhase.READY)


def having(*stacks, flags=()):
    caller = deployer(*flags)
    return replace(caller, rights=replace(caller.rights, stacks=stacks))


def start(clone, original="shop_data", name="", backup_id=""):
    source = RestoreSource(
        backup_id=backup_id,
        volume=original,
        series="",
        snapshot_id="",
        clone=CloneTarget(id=clone.id, stack=clone.name),
    )
    copy = VolumeRestore(id="v", restore_id="x", name=name or f"{clone.name}_data", source=source)
    restore = Restore(id="x", backup_id=backup_id, repository="")
    return [Create(object=one) for one in (clone, restore, copy)]


def isolated(name, **container):
    """A service without a network, which a clone may run."""
    return spec(name, container=container, TaskTemplate={"Networks": [{"Target": "none"}]})


def refusal(swarm, caller, changes):
    try:
        admit(swarm.root.store.state, caller, changes)
    except (ForbiddenError, NotFoundError) as error:
        return str(error)
    return ""


STARTS = {
    "a rehearsal needs only its stack": (["shop"], start(REHEARSAL), ""),
    "a clone needs both stacks": (["shop", "staging"], start(STAGING), ""),
    "the new name": (["shop"], start(STAGING), "`swarmctl access update ci --stack-add staging`"),
    "the source": (["staging"], start(STAGING), "--stack-add shop"),
    "another stack's rehearsal": (["billing"], start(REHEARSAL), "the stack shop"),
    "a rehearsal under another name": (["shop"], start(replace(REHEARSAL, name="new")), "rehearsal new"),
    "a rehearsal among another stack's names": (
        ["shop"], start(replace(REHEARSAL, name="billing_x-rehearsal-1")), "the rehearsal"
    ),
    "a rehearsal that has succeeded": (
        ["shop"],
        start(replace(REHEARSAL, rehearsal=Rehearsal(outcome=Outcome.SUCCEEDED))),
        "the rehearsal",
    ),
    "another stack's data": (["shop"], start(REHEARSAL, "billing_data"), "--allow-volume billing_data"),
    "onto another stack's volume": (["shop"], start(REHEARSAL, name="billing_data"), "for a clone"),
    "onto its own volume": (["shop"], start(REHEARSAL, name="shop_data"), "for a clone"),
    "a restore without a clone": (["shop"], start(REHEARSAL)[1:], "this kind of change"),
    "a volume without a clone": (["shop"], start(REHEARSAL)[2:], "this kind of change"),
    "a restore of the swarm": (
        ["shop"],
        [Create(object=REHEARSAL), Create(object=Restore(id="x", backup_id="", repository="", is_swarm=True))],
        "this kind of change",
    ),
}  # fmt: skip


@pytest.mark.parametrize(("stacks", "changes", "text"), STARTS.values(), ids=STARTS)
async def test_who_may_start_a_clone(swarm, stacks, changes, text):
    found = refusal(swarm, having(*stacks), changes)
    assert text in found if text else found == ""
    assert "its role is view" in refusal(swarm, VIEWER, changes)


async def test_it_needs_the_grants_of_the_sources_tasks_but_not_of_its_ports(swarm):
    bind = {"Mounts": [{"Type": "bind", "Source": "/srv", "Target": "/srv", "ReadOnly": True}]}
    ports = {"Ports": [{"TargetPort": 80, "PublishedPort": 80}]}
    await swarm.as_root("/services/create", spec(container=bind, EndpointSpec=ports))
    assert "update ci --allow-bind-add /srv:ro`" in refusal(swarm, deployer(), start(REHEARSAL))
    assert refusal(swarm, deployer("--allow-bind /srv:ro"), start(REHEARSAL)) == ""


async def test_a_backup_gives_only_the_volumes_that_were_its_stacks(swarm):
    saved = (
        VolumeBackup(name="shop_data", series="a", labels={STACK_LABEL: "shop"}),
        VolumeBackup(name="shop_eu_data", series="b", labels={STACK_LABEL: "shop_eu"}),
    )
    await swarm.root.add(Backup(id="b", repository="/r", started_at=1.0, volumes=saved))
    assert refusal(swarm, deployer(), start(REHEARSAL, backup_id="b")) == ""
    assert "shop_eu_data" in refusal(swarm, deployer(), start(REHEARSAL, "shop_eu_data", "", "b"))


async def test_a_secret_of_the_backups_is_not_copied(swarm):
    settings = BackupSpec(repository="/r", password_secret_id=swarm.ids["shop_secret"])
    await swarm.root.add(BackupConfig(id=CONFIG_ID, spec=settings))
    assert "which backups use" in refusal(swarm, deployer(), start(REHEARSAL))


async def test_a_rehearsal_is_a_stack_of_its_sources_credentials_while_it_exists(swarm):
    state, body = swarm.root.store.state, isolated(f"{TRIAL}_api", **volume(f"{TRIAL}_data"))
    assert (await swarm.create(body))[0] == 403
    await swarm.root.add(replace(REHEARSAL, phase=ClonePhase.READY))
    assert (await swarm.create(body))[0] == 201
    assert swarm.root.service(f"{TRIAL}_api").volume_guard.stacks == ("shop", TRIAL)
    assert (await swarm.create(spec(container=volume("shop_data"))))[0] == 201
    assert swarm.root.service("shop_api").volume_guard.stacks == ("shop",)
    at_node = on_node(state, deployer(), NODE_ID)
    assert (own_stack_of(at_node, f"{TRIAL}_data"), at_node.lasting_stacks) == (TRIAL, ("shop",))
    for swarm.caller in (having("billing"), having(TRIAL)):
        assert (await swarm.call("GET", f"/services/{TRIAL}_api"))[0] == 404
        assert (await swarm.call("GET", f"/swarmd/stacks/{TRIAL}"))[0] == 403
        assert (await swarm.create(spec(f"{TRIAL}_other")))[0] == 403
    removed = replace(state.clones["r"], phase=ClonePhase.REMOVED)
    await swarm.root.store.propose([Update(object=removed)])
    assert on_node(state, at_node, NODE_ID).rights.stacks == ("shop",)


async def test_the_check_before_a_deploy_knows_the_rehearsal(swarm):
    await swarm.root.add(replace(REHEARSAL, phase=ClonePhase.READY))
    line = f"service {json.dumps(isolated(f'{TRIAL}_api', **volume(f'{TRIAL}_data')))}"
    status, answer = await swarm.call("POST", f"/swarmd/stacks/{TRIAL}/check", data=line)
    assert (status, answer["Errors"]) == (200, [])


@pytest.mark.parametrize("name", [TRIAL, "billing-rehearsal-1"])
async def test_the_names_of_a_future_rehearsal_cannot_be_taken(swarm, name):
    assert (await swarm.create(spec(f"{name}_db", Labels={STACK_LABEL: "shop"})))[0] == 403
    assert (await swarm.create(spec(container=volume(f"{name}_data"))))[0] == 403
    status, message = await swarm.call("POST", f"/swarmd/stacks/{name}/deploy")
    assert (status, "--stack-add" in message) == (403, False)
    assert own_stack_of(deployer(), f"{name}_data") == ""


@pytest.mark.parametrize("length", [16, 64])
async def test_a_volume_cannot_pass_as_a_clones(swarm, length):
    labelled = volume("shop_new", Labels={CLONE_LABEL: "r" * length})
    assert (await swarm.create(spec(container=labelled)))[0] in (400, 403)


async def test_a_credential_for_only_the_clone_cannot_refresh_or_free_it(swarm):
    await swarm.root.add(STAGING)
    stored, caller = swarm.root.store.state.clones["s"], having("staging", "other")
    delete = Delete(table="clone", id="s")
    successor = replace(STAGING, id="t", replaces_id="s", replaced_ids=("s",))
    of_clone = Clone(id="u", name="other", source="staging")
    for changes in (
        [delete],
        start(successor),
        [Create(object=replace(successor, source="other"))],
        [Create(object=replace(of_clone, replaced_ids=("s",)))],
        [Create(object=replace(of_clone, allows_outbound=True))],
        [Update(object=replace(stored, allows_outbound=True))],
        [Update(object=replace(stored, source="other"))],
        [Update(object=replace(stored, phase=ClonePhase.REMOVED))],
    ):
        assert "is not allowed" in refusal(swarm, caller, changes), changes
    assert refusal(swarm, caller, [Create(object=of_clone)]) == ""
    ended = [Update(object=replace(stored, phase=ClonePhase.REMOVING))]
    assert refusal(swarm, caller, ended) == ""
    assert refusal(swarm, having("billing"), ended) == "clone s not found"
    owner = having("shop", "staging")
    assert "this kind of change" in refusal(swarm, owner, [delete])
    assert refusal(swarm, owner, start(successor)) == ""


async def test_a_client_can_fail_a_rehearsal_but_not_make_it_succeed(swarm):
    await swarm.root.add(REHEARSAL)
    stored = swarm.root.store.state.clones["r"]

    def ended(rehearsal):
        return refusal(swarm, deployer(), [Update(object=replace(stored, rehearsal=rehearsal))])

    assert ended(Rehearsal(outcome=Outcome.FAILED, reason="cancelled")) == ""
    assert "this change" in ended(Rehearsal(outcome=Outcome.SUCCEEDED))
    assert "this change" in ended(None)


async def test_a_clone_runs_its_sources_images_and_does_not_stop_their_builds(swarm):
    image = {"Image": "shop-app:1"}
    await swarm.root.add(STAGING)
    await swarm.as_root("/services/create", isolated("staging_web", **image))
    assert on_node(swarm.root.store.state, deployer(), NODE_ID).scope.other_images == ()
    swarm.caller = having("staging")
    assert (await swarm.create(isolated("staging_job", **image)))[0] == 201
    assert (await swarm.create(isolated("staging_new", Image="shop-app:2")))[0] == 403
    assert (await swarm.call("GET", "/services/shop_web"))[0] == 404
    raw = {**image, "OomScoreAdj": -1}
    await swarm.as_root("/services/create", isolated("staging_raw", **raw))
    assert on_node(swarm.root.store.state, deployer(), NODE_ID).scope.other_images == ("shop-app",)
