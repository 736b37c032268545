"""What the leader or a node does after a request has been admitted gives the role deploy no more rights."""

import json
from dataclasses import replace

from common.model.service import Outcome
from common.model.stack import STACK_LABEL
from common.services.revisions import last_good_revision
from common.services.task_image import task_image
from common.services.template import Facts, expand_spec
from manager.orchestrator import transitions
from manager.orchestrator.convergence import Convergence
from manager.orchestrator.tasks import new_task, with_revision_of
from manager.services.stacks import releases
from manager.store.changes import Update
from tests.support.api_swarm import NOW
from tests.support.two_stacks import deployer, spec

SOCKET = {"Mounts": [{"Type": "bind", "Source": "/run/swarmd.sock", "Target": "/sock"}]}
NEEDS_BIND = "--allow-bind /run/swarmd.sock"
FOLLOWS_TAG = {"swarmd.pull": "never"}
ONE = "sha256:" + "1" * 64


def bind(source):
    return {"Mounts": [{"Type": "bind", "Source": source, "Target": "/data"}]}


def refused(answer, text):
    status, message = answer
    return status == 403 and text in message


async def update_as_root(swarm, body):
    version = swarm.root.service(body["Name"]).version
    await swarm.as_root(f"/services/{body['Name']}/update?version={version}", body)


async def succeed(swarm):
    service = transitions.succeeded(swarm.root.service("shop_api"))
    await swarm.root.store.propose([Update(object=service)])


async def good_release(swarm):
    """Of the stack as it is."""
    release_id, store = await swarm.as_root("/swarmd/stacks/shop/deploy"), swarm.root.store
    pending, good = store.state.releases[release_id], Convergence(Outcome.SUCCEEDED, "")
    await store.propose(releases.ended(store.state, pending, good, lambda: "unused"))
    return pending.number


async def test_new_labels_do_not_reach_the_tasks_of_a_privileged_revision(swarm):
    swarm.root.engine.digests["shop-app:1"] = f"@{ONE}"
    container = bind("/srv/{{.Service.Labels.site}}")
    await swarm.as_root("/services/create", spec(container=container, Labels={"site": "shop"}))
    running = new_task(swarm.root.service("shop_api"), task_id="old", now=NOW)

    assert (await swarm.update(spec(Labels={**FOLLOWS_TAG, "site": ".."})))[0] == 200

    service = swarm.root.service("shop_api")
    added = new_task(service, task_id="added", now=NOW, revision=last_good_revision(service))
    restarted = with_revision_of(new_task(service, task_id="restarted", now=NOW), running, service)
    for task in (added, restarted):
        expanded = expand_spec(task.spec.container_spec, Facts(service_labels=task.service_labels))
        assert (task_image(task), expanded.mounts[0].source) == (f"shop-app:1@{ONE}", "/srv/shop")


async def test_a_one_off_command_has_no_stack_label_for_its_placeholders(swarm):
    swarm.caller = deployer("--allow-bind /srv/shop")
    stack = f'index .Service.Labels "{STACK_LABEL}"' + "}}"
    path = "/swarmd/services/shop_api/run"

    direct = spec(container=bind("/srv/{{" + stack))
    assert (await swarm.call("POST", path, {"Spec": direct}))[0] == 201
    left_to_the_node = spec(container=bind('/srv/{{"{{"}}' + stack))
    assert refused(await swarm.call("POST", path, {"Spec": left_to_the_node}), "placeholder")


async def test_no_update_can_fall_back_to_a_privileged_revision_that_follows_a_tag(swarm):
    await swarm.as_root("/services/create", spec(container=SOCKET, Labels=FOLLOWS_TAG))
    await succeed(swarm)
    assert (await swarm.call("POST", "/swarmd/services/shop_api/restart"))[0] == 200
    await update_as_root(swarm, spec(Labels=FOLLOWS_TAG))
    failing = spec(container={"Args": ["false"]}, UpdateConfig={"FailureAction": "rollback"})

    assert refused(await swarm.update(failing), NEEDS_BIND)
    await update_as_root(swarm, spec(container={"Args": ["true"]}))
    await succeed(swarm)
    assert (await swarm.update(failing))[0] == 200


async def test_no_deploy_can_fall_back_to_a_privileged_service_that_follows_a_tag(swarm):
    await swarm.as_root("/services/create", spec(container=SOCKET, Labels=FOLLOWS_TAG))
    await good_release(swarm)
    atomic = "/swarmd/stacks/shop/deploy?atomic=1"
    status, started = await swarm.call("POST", atomic)
    assert status == 201
    await swarm.root.call("DELETE", "/services/shop_api")

    assert refused(await swarm.call("POST", f"/swarmd/releases/{started['ID']}/fail"), NEEDS_BIND)
    assert refused(await swarm.call("POST", atomic), NEEDS_BIND)


async def test_a_stack_rollback_does_not_remove_a_privileged_service_that_follows_a_tag(swarm):
    first = await good_release(swarm)
    await swarm.as_root("/services/create", spec(container=SOCKET, Labels=FOLLOWS_TAG))
    await good_release(swarm)

    answer = await swarm.call("POST", f"/swarmd/stacks/shop/rollback?to={first}")

    assert refused(answer, NEEDS_BIND)


async def test_the_anonymous_volumes_that_a_service_keeps_are_guarded(swarm):
    await swarm.create(spec(Labels={"swarmd.volume.keep-anonymous": "true"}))

    assert swarm.root.service("shop_api").volume_guard is not None


async def test_a_subnet_in_use_does_not_name_the_network_of_another_stack(swarm):
    def network(stack):
        ipam = {"Config": [{"Subnet": "10.9.0.0/24"}]}
        labels = {STACK_LABEL: stack}
        return {"Name": f"{stack}_lan", "Driver": "overlay", "IPAM": ipam, "Labels": labels}

    await swarm.as_root("/networks/create", network("billing"))
    swarm.caller = deployer("--allow network-options")
    line = f"network {json.dumps(network('shop'))}"

    for _, answer in (
        await swarm.call("POST", "/networks/create", network("shop")),
        await swarm.call("POST", "/swarmd/stacks/shop/check", data=line),
    ):
        assert ("another stack" in str(answer), "billing" in str(answer)) == (True, False)


async def test_a_refusal_does_not_show_the_digest_of_a_cached_image(swarm):
    swarm.root.engine.digests["registry.example/private:1"] = f"@{ONE}"

    status, message = await swarm.create(spec(container={"Image": "registry.example/private:1"}))

    assert (status, ONE in message) == (403, False)


async def test_a_registry_that_only_the_node_can_use_needs_a_grant(swarm):
    engine, image = swarm.root.engine, f"127.0.0.1:5000/billing/app@{ONE}"
    engine.served[image] = ""
    engine.private_registries.add("127.0.0.1:5000")
    body = spec(container={"Image": image})

    assert refused(await swarm.create(body), "--allow-base-image 127.0.0.1:5000/billing/app")
    swarm.caller = deployer("--allow-base-image 127.0.0.1:5000/billing/*")
    assert (await swarm.create(body))[0] == 201


async def test_a_write_is_checked_again_after_its_registry_has_answered(swarm):
    engine, store = swarm.root.engine, swarm.root.store
    secret = store.state.find_secret("shop_secret")

    async def answer_late(name, *_args, **_more):
        moved = replace(secret.spec, labels={STACK_LABEL: "billing"})
        await store.propose([Update(object=replace(secret, spec=moved))])
        return name.digest, b"{}"

    engine.image_manifest = answer_late
    reference = {"SecretID": secret.id, "SecretName": "shop_secret", "File": {"Name": "f"}}
    body = spec(container={"Image": f"public@{ONE}", "Secrets": [reference]})

    assert refused(await swarm.create(body), "--allow-secret shop_secret")
