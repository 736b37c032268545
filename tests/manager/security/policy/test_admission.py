"""Every way of writing passes the admission, and records its author."""

import json
import re
from dataclasses import replace

import pytest

from common.access.grants import GRANTS_MAX
from common.errors import ForbiddenError
from common.events import Event
from common.features import ACCESS
from common.images.registry_auth import Credentials, encode_credentials
from common.model.image_tag import ImageTag
from common.model.node import NodeDescription
from common.model.service import Outcome
from common.model.stack import STACK_LABEL, Stack
from common.model.volume import VolumeGuard
from common.services.revisions import current_revision
from manager.orchestrator.convergence import Convergence
from manager.orchestrator.spec_changes import auth_of
from manager.orchestrator.tasks import new_task
from manager.scheduler.requirements import Requirements
from manager.security.policy.admission import admit
from manager.security.policy.events import is_visible
from manager.security.policy.scope import on_node
from manager.services.stacks import apply, history, releases
from manager.store.changes import Delete, SetDesiredState, Update
from tests.support.api_swarm import NOW, task_of
from tests.support.fake_swarm import NODE_ID
from tests.support.two_stacks import ADMIN, VIEWER, deployer, spec, volume
from worker.agent.container_config import container_of

SOCKET = {"Mounts": [{"Type": "bind", "Source": "/run/swarmd.sock", "Target": "/sock"}]}
NEEDS_BIND = "--allow-bind /run/swarmd.sock"
ADVICE = "; an administrator can run `swarmctl access update ci --allow-bind-add /run/swarmd.sock"
ONE, TWO = "sha256:" + "1" * 64, "sha256:" + "2" * 64
AUTH = encode_credentials(Credentials(username="admin", password="secret"))
SHOP = {STACK_LABEL: "shop"}
PORT = {"Ports": [{"TargetPort": 80, "PublishedPort": 80}]}


def refused(answer, text):
    status, message = answer
    return status == 403 and text in message


async def as_admin(swarm, write, body, **more):
    caller, swarm.caller = swarm.caller, ADMIN
    status, answer = await write(body, **more)
    assert status < 300, answer
    swarm.caller = caller


async def errors_of_check(swarm, *writes):
    lines = "\n".join(f"{kind} {json.dumps(body)}" for kind, body in writes)
    status, answer = await swarm.call("POST", "/swarmd/stacks/shop/check", data=lines)
    assert status == 200, answer
    return [f"{one['Message']} ({one['Hint']})" for one in answer["Errors"]]


def without_command(message):
    """The check has one command for all its errors."""
    return re.sub("; an administrator can run `.*`", "", message)


async def release(swarm, write, body):
    """A good release with one write by an administrator."""
    release_id, store = await swarm.as_root("/swarmd/stacks/shop/deploy"), swarm.root.store
    await as_admin(swarm, write, body, headers={"X-Swarmd-Release": release_id})
    pending, good = store.state.releases[release_id], Convergence(Outcome.SUCCEEDED, "")
    await store.propose(releases.ended(store.state, pending, good, lambda: "unused"))
    return pending.number


@pytest.fixture
async def privileged(swarm):
    """An administrator has given shop_api the API's socket, and an image with a digest."""
    swarm.root.engine.digests["shop-app:1"] = f"@{ONE}"
    await as_admin(swarm, swarm.create, spec(container=SOCKET))
    return swarm


# ---------------------------------------------------------------------------------------- services


async def test_create_update_run_and_check_give_the_same_refusal(swarm):
    body = spec("shop_web", container=SOCKET)
    index = swarm.root.store.state.index
    status, message = await swarm.update(body)
    assert status == 403
    assert message == (
        "credential ci is not allowed to use the host path /run/swarmd.sock (ContainerSpec.Mounts) "
        f"in shop_web (it needs the grant {NEEDS_BIND}{ADVICE}`)"
    )
    assert await errors_of_check(swarm, ("service", body)) == [without_command(message)]
    assert refused(await swarm.create(spec(container=SOCKET)), NEEDS_BIND)
    run = await swarm.call("POST", "/swarmd/services/shop_web/run", {"Spec": body})
    assert refused(run, NEEDS_BIND)
    assert swarm.root.store.state.index == index


async def test_a_privileged_service_can_be_scaled_and_restarted_but_not_changed(privileged):
    swarm = privileged
    scaled = spec(container=SOCKET, Mode={"Replicated": {"Replicas": 3}})
    assert await errors_of_check(swarm, ("service", scaled)) == []
    assert (await swarm.update(scaled))[0] == 200
    assert (await swarm.call("POST", "/swarmd/services/shop_api/restart"))[0] == 200
    assert refused(await swarm.update(spec(container={**SOCKET, "Args": ["sh"]})), NEEDS_BIND)
    assert refused(await swarm.call("POST", "/swarmd/services/shop_api/run", {}), NEEDS_BIND)
    swarm.root.engine.digests["shop-app:1"] = f"@{TWO}"
    assert refused(await swarm.update(scaled, "&redeploy=1"), NEEDS_BIND)


async def test_no_form_of_rollback_returns_to_a_privileged_spec(privileged):
    swarm = privileged
    assert (await swarm.update(spec()))[0] == 200
    by_label = spec(Labels={"swarmd.update.action": "rollback"})
    for answer in (
        await swarm.update(spec(), "&rollback=previous"),
        await swarm.update(by_label),
        await swarm.call("POST", "/swarmd/services/shop_api/rollback"),
        await swarm.call("POST", "/swarmd/services/shop_api/rollback?to=1"),
    ):
        assert refused(answer, NEEDS_BIND)


async def test_a_privileged_service_that_follows_a_tag_of_the_stack_is_not_replaced(swarm):
    await as_admin(swarm, swarm.create, spec(container=SOCKET, Labels={"swarmd.pull": "never"}))
    assert refused(await swarm.update(spec()), NEEDS_BIND)
    assert refused(await swarm.call("DELETE", "/services/shop_api"), NEEDS_BIND)


async def test_a_stack_rollback_is_checked_when_it_is_requested_and_has_an_author(swarm):
    first = await release(swarm, swarm.create, spec(container=SOCKET))
    await release(swarm, swarm.update, spec())
    path, state = f"/swarmd/stacks/shop/rollback?to={first}", swarm.root.store.state
    assert refused(await swarm.call("POST", path), NEEDS_BIND)
    swarm.caller = deployer(NEEDS_BIND)
    assert (await swarm.call("POST", path))[1]["Author"] == "ci"
    decision = apply.advance(state, history.history_of(state, "shop")[-1], NOW, lambda: "new")
    await swarm.root.store.propose(decision.changes)
    assert current_revision(swarm.root.service("shop_api")).author == "ci"


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ({**spec(), "Labels": {}}, f"set the label {STACK_LABEL}=shop"),
        (spec(Labels={STACK_LABEL: "billing"}), "outside of its stacks"),
        ({**spec(), "Name": "billing_api"}, "must begin with shop_"),
        ({**spec(), "Name": ""}, "must begin with shop_"),
        (spec("shop_eu_web"), "the name of a longer stack"),
        (spec("shop_EU_web"), "the name of a longer stack"),
    ],
)
async def test_a_new_service_has_the_label_and_the_name_of_the_stack(swarm, body, text):
    await swarm.root.add(Stack(id="shop_eu"))
    assert refused(await swarm.create(body), text)


@pytest.mark.parametrize("kind", ["secrets", "configs", "networks"])
async def test_a_longer_stack_keeps_its_names_in_any_case(swarm, kind):
    await swarm.root.add(Stack(id="Shop_EU"))
    body = {"Labels": {STACK_LABEL: "shop"}}
    body |= {"Driver": "overlay"} if kind == "networks" else {"Data": "eA=="}
    path = f"/{kind}/create"
    assert refused(await swarm.call("POST", path, body | {"Name": "shop_eu_a"}), "the name of")
    assert (await swarm.call("POST", path, body | {"Name": "shop_Europe_a"}))[0] == 201


async def test_an_object_cannot_be_given_away_or_taken_over(swarm):
    swarm.caller = deployer("--allow-secret billing_secret")
    assert refused(await swarm.update(spec("shop_web", Labels={STACK_LABEL: "billing"})), "outside")
    for name, stack in (("shop_secret", "billing"), ("billing_secret", "shop")):
        path = f"/secrets/{name}/update?version={swarm.root.store.state.find_secret(name).version}"
        body = {"Name": name, "Labels": {STACK_LABEL: stack}}
        assert refused(await swarm.call("POST", path, body), "outside of its stacks")
    assert refused(await swarm.call("DELETE", "/secrets/billing_secret"), "outside of its stacks")


async def test_a_one_off_command_belongs_to_the_stack_of_its_service(swarm):
    for name, body in (("shop_web", {}), ("shop_new", {"Spec": spec("shop_new")})):
        status, job = await swarm.call("POST", f"/swarmd/services/{name}/run", body)
        assert status == 201, job
        assert (await swarm.call("POST", f"/swarmd/services/{job['ID']}/run/start"))[0] == 204
        assert (await swarm.call("DELETE", f"/services/{job['ID']}"))[0] == 200
    foreign = await swarm.as_root("/swarmd/services/billing_web/run", {})
    assert (await swarm.call("GET", f"/services/{foreign}"))[0] == 404


async def test_the_release_of_another_stack_takes_no_writes(swarm):
    release_id, index = swarm.ids["billing_release"], swarm.root.store.state.index
    header = {"headers": {"X-Swarmd-Release": release_id}}
    secret = {"Name": "shop_new", "Data": "eA==", "Labels": SHOP}
    for status, message in (
        await swarm.create(spec(), **header),
        await swarm.update(spec("shop_web"), **header),
        await swarm.call("DELETE", "/services/shop_web", **header),
        await swarm.call("POST", "/secrets/create", secret, **header),
        await swarm.call("POST", f"/swarmd/stacks/shop/deploy?id={release_id}"),
    ):
        assert (status in (400, 409), "billing" in message) == (True, False), message
    assert swarm.root.store.state.index == index


async def test_another_stack_is_restarted_only_because_it_asks_for_it(swarm):
    depends = {"swarmd.depends-on": "shop_web:restart"}
    await as_admin(swarm, swarm.create, spec("billing_api", container=SOCKET, Labels=depends))
    assert (await swarm.update(spec("shop_web")))[0] == 200
    revision = current_revision(swarm.root.service("billing_api"))
    assert (revision.message, revision.author) == ("restart after shop_web", "")


async def test_conflicts_with_another_stack_do_not_name_it(swarm):
    swarm.caller = deployer("--allow-port 80")
    secret = {
        "SecretID": swarm.ids["shop_secret"],
        "SecretName": "shop_secret",
        "File": {"Name": "f"},
    }
    shared = spec(
        "billing_api",
        container={"Secrets": [secret], **volume("shop_data")},
        TaskTemplate={"Networks": [{"Target": "shop_network"}]},
        EndpointSpec=PORT,
    )
    await as_admin(swarm, swarm.create, shared)
    await swarm.call("DELETE", "/services/shop_web")
    messages = [
        (await swarm.create(spec(EndpointSpec=PORT)))[1],
        *await errors_of_check(swarm, ("service", spec(EndpointSpec=PORT))),
        (await swarm.call("DELETE", "/secrets/shop_secret"))[1],
        (await swarm.call("DELETE", "/networks/shop_network"))[1],
        (await swarm.call("DELETE", f"/swarmd/volume-moves/{swarm.ids['shop_move']}"))[1],
    ]
    assert [("another stack" in one, "billing" in one) for one in messages] == [(True, False)] * 5


@pytest.mark.parametrize("target", ["billing_network", "bridge-id", "unknown"])
async def test_a_network_outside_of_the_stack_needs_a_grant(swarm, target):
    body = spec(TaskTemplate={"Networks": [{"Target": target}]})
    status, message = await swarm.create(body)
    assert refused((status, message), f"--allow-network {target}")
    assert await errors_of_check(swarm, ("service", body)) == [without_command(message)]
    swarm.caller = deployer(f"--allow-network {target}")
    assert ((await swarm.create(body))[0] == 201) == (target == "billing_network")


async def test_the_ingress_network_is_visible_but_neither_joined_nor_removed(swarm):
    await swarm.as_root("/networks/create", {"Name": "mesh", "Driver": "overlay", "Ingress": True})
    assert (await swarm.call("GET", "/networks/mesh"))[0] == 200
    assert (await swarm.create(spec(Networks=[{"Target": "mesh"}])))[0] == 400
    assert refused(await swarm.call("DELETE", "/networks/mesh"), "outside of its stacks")


async def test_networks_of_a_node_are_for_administrators(swarm):
    assert refused(await swarm.call("POST", "/networks/create", {"Name": "shop_x"}), "single node")
    await swarm.as_root("/networks/create", {"Name": "shop_local", "Labels": SHOP})
    for method in ("GET", "DELETE"):
        assert (await swarm.call(method, "/networks/shop_local"))[0] == 404


async def test_the_check_accepts_a_whole_new_stack_and_refuses_each_kind(swarm):
    key = {"SecretID": "shop_key", "SecretName": "shop_key", "File": {"Name": "f"}}
    writes = [
        ("network", {"Name": "shop_x", "Driver": "overlay", "Labels": SHOP}),
        ("secret", {"Name": "shop_key", "Data": "eA==", "Labels": SHOP}),
        (
            "service",
            spec(
                container={"Secrets": [key], **volume("shop_new")}, Networks=[{"Target": "shop_x"}]
            ),
        ),
        ("removal", "shop_web"),
    ]
    assert await errors_of_check(swarm, *writes) == []
    assert swarm.root.store.state.volumes.services_mounting("shop_new") == []
    for kind, body in writes[:2]:
        (message,) = await errors_of_check(swarm, (kind, {**body, "Name": "common"}))
        assert f"--allow-{kind} common" in message
        status, text = await swarm.call("POST", f"/{kind}s/create", {**body, "Name": "common"})
        assert (status, without_command(text)) == (403, message)
    assert "outside of its stacks" in (await errors_of_check(swarm, ("removal", "billing_web")))[0]


async def test_other_kinds_of_changes_are_refused(swarm):
    state = swarm.root.store.state
    for caller, change in (
        (deployer(), Update(object=state.cluster())),
        (deployer(), Delete(table="node", id=NODE_ID)),
        (deployer(), SetDesiredState(task_id=swarm.ids["shop_task"], state=0)),
        (deployer(), Delete(table="service", id=swarm.ids["billing_web"])),
        (VIEWER, Delete(table="service", id=swarm.ids["shop_web"])),
    ):
        with pytest.raises(ForbiddenError):
            admit(state, caller, [change])


async def test_tasks_carry_the_rights_to_volumes_to_their_node(swarm):
    swarm.caller = deployer("--allow-volume shared")
    await swarm.create(spec(container=volume("shop_new")))
    task = new_task(swarm.root.service("shop_api"), task_id="t", now=NOW)
    assert task.volume_guard == VolumeGuard(stacks=("shop",), granted=("shared",))
    assert Requirements().of(task).site.features == (ACCESS,)
    assert container_of(task, NODE_ID, NodeDescription()).volume_guard == task.volume_guard
    await as_admin(swarm, swarm.update, spec(container=volume("nfs")))
    assert swarm.root.service("shop_api").volume_guard.granted == ("shared", "nfs")
    await swarm.call("POST", "/swarmd/services/shop_web/restart")
    assert swarm.root.service("shop_web").volume_guard is None


async def test_a_stack_rollback_recreates_a_service_with_its_rights_to_volumes(swarm):
    await swarm.create(spec(container=volume("shop_new")))
    first, state = await release(swarm, swarm.update, spec("shop_web")), swarm.root.store.state
    await swarm.call("DELETE", "/services/shop_api")
    assert (await swarm.call("POST", f"/swarmd/stacks/shop/rollback?to={first}"))[0] == 201
    decision = apply.advance(state, history.history_of(state, "shop")[-1], NOW, lambda: "new")
    await swarm.root.store.propose(decision.changes)
    assert swarm.root.service("shop_api").volume_guard == VolumeGuard(stacks=("shop",))


# ------------------------------------------------------------------------------------------ images

BUILT = {"com.docker.compose.image": TWO}
AFTER_BUILD = {
    "swarmd.pull": "never",
    "com.docker.stack.image": "shop-app:1",
    "swarmd.depends-on": "shop_job:completed",
}
IMAGES = {
    "its own": ("shop-app:1", {}, True),
    "its own with the digest of its tag": (f"shop-app:1@{ONE}", {}, True),
    "its own name with another digest": (f"shop-app:1@{TWO}", {}, False),
    "one that its registry serves": ("public:1", {}, True),
    "the same by digest": (f"public@{ONE}", {"swarmd.pull": "missing"}, True),
    "the same, pulled each time": ("public:1", {"swarmd.pull": "always"}, True),
    "whatever a node has under that name": ("public:1", {"swarmd.pull": "missing"}, False),
    "a public name with another digest": (f"public@{TWO}", {}, False),
    "another stack's build": ("billing-app:1", {}, False),
    "the same, never pulled": ("billing-app:1", {"swarmd.pull": "never"}, False),
    "a longer stack's": ("shop-eu-app:1", {}, False),
    "a cached private image": ("registry.example/private:1", {}, False),
    "a tag that is resolved later": ("unresolved:1", {}, False),
    "an id": (TWO, {}, False),
    "a short id": ("2222", {"swarmd.pull": "always"}, False),
    "an id in a label": ("shop-app:1", AFTER_BUILD, False),
}


@pytest.fixture
async def images(swarm):
    engine = swarm.root.engine
    engine.digests = dict.fromkeys(("shop-app:1", "public:1"), f"@{ONE}")
    engine.digests |= dict.fromkeys(("billing-app:1", "registry.example/private:1"), f"@{TWO}")
    engine.served = {"public:1": "", f"public@{ONE}": "", f"registry.example/private@{TWO}": AUTH}
    built = ImageTag(id="docker.io/library/billing-app:1", digest=TWO, is_from_manager=True)
    await swarm.root.add(built, Stack(id="shop-eu"))
    return swarm


async def test_which_images_need_no_grant(images):
    for number, (case, (image, labels, is_allowed)) in enumerate(IMAGES.items()):
        body = spec(f"shop_{number}", container={"Image": image, "Labels": BUILT}, Labels=labels)
        status, answer = await images.create(body)
        assert status == (201 if is_allowed else 403), (case, answer)


async def test_a_grant_or_credentials_allow_an_image(images):
    private = spec(container={"Image": "registry.example/private:1"})
    assert refused(await images.create(private), "--with-registry-auth")
    assert (await images.create(private, headers={"X-Registry-Auth": AUTH}))[0] == 201
    built = spec("shop_b", container={"Image": "billing-app:1"})
    (message,) = await errors_of_check(images, ("service", built))
    assert "--allow-base-image billing-app" in message
    images.caller = deployer("--allow-base-image billing-app")
    assert (await images.create(built))[0] == 201


async def test_stored_credentials_stay_with_their_repository(images):
    swarm, private = images, {"Image": "registry.example/private:1"}
    await as_admin(swarm, swarm.create, spec(container=private), headers={"X-Registry-Auth": AUTH})
    swarm.root.engine.served.clear()  # an image that the service has needs no registry
    assert (await swarm.update(spec(container={**private, "Args": ["a"]})))[0] == 200
    assert auth_of(swarm.root.service("shop_api").spec) == AUTH
    swarm.root.engine.resolved.clear()
    for source in ("spec", "previous-spec"):
        await swarm.update(
            spec(container={"Image": "evil.example/x:1"}), f"&registryAuthFrom={source}"
        )
    assert swarm.root.engine.resolved == [("evil.example/x:1", "")] * 2


# ------------------------------------------------------------------------------- nodes and authors


async def test_the_scope_on_a_node(privileged):
    swarm = privileged
    task = task_of(swarm.root.service("shop_api"), 1, node_id=NODE_ID)
    await swarm.root.add(task, Stack(id="shop-eu"))
    await as_admin(swarm, swarm.create, spec("billing_x", container={"Image": "shop-tool"}))
    scope = on_node(swarm.root.store.state, deployer(), NODE_ID).scope
    assert scope.tasks == {swarm.ids["shop_task"]: True, task.id: False}
    assert (scope.other_stacks, scope.other_images) == (("shop-eu",), ("shop-app", "shop-tool"))


def test_a_worker_filters_events_by_name():
    def of_task(service):
        swarm = {"com.docker.swarm.service.name": service, "com.docker.swarm.task.id": "t"}
        return "container", "c", {"name": f"{service}.1.t", **swarm}

    visible = [
        of_task("shop_web"),
        ("volume", "shop_db", {}),
        ("image", "i", {"name": "shop-app:1"}),
    ]
    hidden = [
        of_task("billing_web"),
        ("container", "c", {"name": "shop_web"}),
        ("volume", "billing_db", {}),
        ("image", "i", {"name": "billing-app:1"}),
        ("network", "n", {"name": "bridge", "container": "c"}),
        ("daemon", "d", {"name": "shop_host"}),
    ]
    shown = [
        is_visible(None, deployer(), Event(type=kind, action="a", actor_id=key, attributes=more))
        for kind, key, more in (*visible, *hidden)
    ]
    assert shown == [True] * len(visible) + [False] * len(hidden)


async def test_revisions_and_releases_record_who_deployed(swarm):
    header = {"headers": {"X-Swarmd-Commit": "abc1234"}}
    await swarm.update(spec("shop_web", container={"Args": ["1"]}), **header)
    swarm.caller = replace(deployer(), claims={"actor": "alice", "sha": "f" * 40})
    await swarm.update(spec("shop_web", container={"Args": ["2"]}), **header)
    await as_admin(
        swarm, swarm.update, spec("shop_web", container={"Args": ["2"]}, Labels={"a": ""})
    )
    _, revisions = await swarm.call("GET", "/swarmd/services/shop_web/revisions")
    assert [(one["Author"], one["Commit"]) for one in revisions] == [
        ("local", ""),
        ("ci", "abc1234"),
        ("ci (alice)", "f" * 40),
    ]
    _, started = await swarm.call("POST", "/swarmd/stacks/shop/deploy?atomic=1")
    await swarm.call("POST", f"/swarmd/releases/{started['ID']}/fail")
    _, stack = await swarm.call("GET", "/swarmd/stacks/shop")
    assert [(one["Author"], one["Rollback"]) for one in stack["Releases"][-2:]] == [
        ("ci (alice)", False),
        ("", True),
    ]


async def test_an_invalid_commit_is_refused(swarm):
    status, message = await swarm.create(spec(), headers={"X-Swarmd-Commit": "main"})
    assert (status, "X-Swarmd-Commit" in message) == (400, True)


async def test_a_refusal_names_every_missing_grant_once(swarm):
    ports = [{"TargetPort": 80, "PublishedPort": number} for number in (81, 82)]
    container = {**SOCKET, "Sysctls": {"net.core.somaxconn": "1", "net.ipv4.ip_forward": "1"}}
    status, message = await swarm.create(spec(container=container, EndpointSpec={"Ports": ports}))
    assert status == 403
    assert message.endswith(
        f"(it needs the grant {NEEDS_BIND}; "
        "other fields need --allow sysctls --allow-port 81 --allow-port 82"
        f"{ADVICE} --allow-add sysctls --allow-port-add 81 --allow-port-add 82`)"
    )


async def test_a_refusal_names_a_bounded_number_of_grants(swarm):
    ports = [{"TargetPort": 80, "PublishedPort": number} for number in range(100, 400)]
    status, message = await swarm.create(spec(EndpointSpec={"Ports": ports}))
    assert (status, message.count("--allow-port-add")) == (403, GRANTS_MAX)
