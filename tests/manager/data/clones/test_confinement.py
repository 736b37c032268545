"""No client, not even an administrator, connects a clone to another stack."""

import io
import json
from dataclasses import replace

import pytest

from common.model.clone import Clone, ClonePhase
from common.model.stack import STACK_LABEL
from common.model.volume import VolumeFacts
from manager.api import services
from manager.store.changes import Update
from tests.support.two_stacks import ADMIN, deployer, spec, two_stacks, volume
from tests.support.volume_builders import copy

OWN = {"Labels": {STACK_LABEL: "copy"}}


def on(*targets):
    return {"Networks": [{"Target": one} for one in targets]}


def of_clone(**more):
    return spec("copy_api", **{"TaskTemplate": on("copy_default"), **more})


@pytest.fixture
async def swarm(monkeypatch):
    """An administrator, and a clone of shop with a network, two volumes and a service."""
    monkeypatch.setattr(services, "ALLOCATION_WAIT_SECONDS", 0.0)
    async with two_stacks() as made:
        made.caller = ADMIN
        await made.as_root("/networks/create", {"Name": "copy_older", "Driver": "overlay", **OWN})
        facts = [
            VolumeFacts(name="copy_data", stack="copy"),
            VolumeFacts(name="copy_files", stack="copy"),
            VolumeFacts(name="copy_eu_data1", stack="copy_eu"),
            VolumeFacts(name="copy_nfs", options_digest="1"),
        ]
        await made.root.add(
            Clone(id="c", name="copy", source="shop", phase=ClonePhase.READY),
            *(replace(copy("n1", name=one.name, facts=one), version=0) for one in facts),
        )
        await made.as_root("/networks/create", {"Name": "copy_default", "Driver": "overlay", **OWN})
        web = spec("copy_web", container=volume("copy_data"), TaskTemplate=on("copy_default"))
        await made.as_root("/services/create", web)
        yield made


async def change_clone(swarm, **fields):
    clone = swarm.root.store.state.clones["c"]
    await swarm.root.store.propose([Update(object=replace(clone, **fields))])


async def check(swarm, stack, *lines):
    body = "".join(f"{kind} {json.dumps(one)}\n" for kind, one in lines).encode()
    status, answer = await swarm.call(
        "POST", f"/swarmd/stacks/{stack}/check", data=io.BytesIO(body)
    )
    assert status == 200, answer
    return [one["Message"] for one in answer["Errors"]]


REFUSED = {
    "joins the network shop_network": of_clone(TaskTemplate=on("copy_default", "shop_network")),
    "joins the network copy_older": of_clone(TaskTemplate=on("copy_older")),
    "joins the network bridge": of_clone(TaskTemplate={}),
    "uses the host network": of_clone(TaskTemplate=on("host")),
    "mounts the volume shop_data": of_clone(
        container={"Mounts": [{"Source": "shop_data", "Target": "/d", "ReadOnly": True}]}
    ),
    "mounts the volume named": of_clone(container=volume("named", **OWN)),
    "mounts the volume copy_eu_data1": of_clone(container=volume("copy_eu_data1")),
    "mounts the volume copy_eu_data{{": of_clone(container=volume("copy_eu_data{{.Task.Slot}}")),
    "mounts the volume copy_nfs": of_clone(container=volume("copy_nfs")),
    "has privileged=true": of_clone(container={"Labels": {"swarmd.run.privileged": "true"}}),
    "another stack's label": of_clone(container=volume("copy_new", Labels={STACK_LABEL: "shop"})),
    "depends on shop_job": of_clone(Labels={"swarmd.depends-on": "shop_job:completed"}),
    "cannot join the network copy_default": spec(TaskTemplate=on("copy_default")),
    "cannot mount the volume copy_data": spec(container=volume("copy_data")),
    "cannot mount the volume copy_files": spec(container=volume("copy_files")),
}


async def test_a_write_and_its_check_are_refused_alike(swarm):
    for cause, body in REFUSED.items():
        status, message = await swarm.create(body)
        assert (status, cause in str(message), body["Name"] in str(message)) == (400, True, True), (
            message
        )
        [checked] = await check(swarm, body["Labels"][STACK_LABEL], ("service", body))
        assert message.startswith(checked)


async def test_a_credential_gets_the_refusal_although_it_has_the_grant(swarm):
    caller = deployer("--allow privileged")
    swarm.caller = replace(caller, rights=replace(caller.rights, stacks=("copy",)))
    body = REFUSED["has privileged=true"]
    [message] = await check(swarm, "copy", ("service", body))
    assert "has privileged=true" in message


async def test_the_clone_may_have_what_is_its_own(swarm):
    body = of_clone(
        container=volume("{{.Service.Name}}-{{.Task.Slot}}"),
        Labels={"swarmd.depends-on": "copy_web,copy_later"},
        EndpointSpec={"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]},
    )
    assert (await swarm.create(body))[0] == 201
    assert (await swarm.update(of_clone(TaskTemplate=on("none"))))[0] == 200
    assert (await swarm.update(of_clone(TaskTemplate=on("shop_network"))))[0] == 400
    assert (await swarm.create(spec(container=volume("copy_eu_data1"))))[0] == 201


async def test_nothing_moves_into_or_out_of_a_clone(swarm):
    for name, labels in (
        ("copy_web", {}),
        ("copy_web", {STACK_LABEL: "shop"}),
        ("shop_web", OWN["Labels"]),
    ):
        status, message = await swarm.update(spec(name) | {"Labels": labels})
        assert (status, "cannot move into or out of the clone copy" in message) == (400, True)
    secret = swarm.root.store.state.find_secret("shop_secret")
    path = f"/secrets/{secret.id}/update?version={secret.version}"
    status, message = await swarm.call("POST", path, {"Name": "shop_secret", **OWN})
    assert (status, "secret shop_secret cannot move" in message) == (400, True), message


async def test_a_one_off_command_is_confined(swarm):
    path = "/swarmd/services/copy_web/run"
    assert (await swarm.call("POST", path, {"Args": ["true"]}))[0] == 201
    status, message = await swarm.call(
        "POST", path, {"Spec": spec("copy_web", TaskTemplate=on("shop_network"))}
    )
    assert (status, "joins the network shop_network" in message) == (400, True), message


@pytest.mark.parametrize("allows_outbound", [False, True])
async def test_a_new_network_is_internal_unless_outbound_traffic_is_allowed(swarm, allows_outbound):
    await change_clone(swarm, allows_outbound=allows_outbound)
    network = {"Name": "copy_back", "Driver": "overlay", **OWN}
    body = of_clone(TaskTemplate=on("copy_back"))
    assert await check(swarm, "copy", ("network", network), ("service", body)) == []
    await swarm.as_root("/networks/create", network)
    assert swarm.root.store.state.find_network("copy_back").spec.internal != allows_outbound
    assert (await swarm.create(body))[0] == 201

    lan = {"Name": "copy_lan", "Driver": "macvlan", "Scope": "swarm", **OWN}
    status, message = await swarm.call("POST", "/networks/create", lan)
    assert (status, "cannot be isolated" in message) == (400, True), message


async def test_only_a_ready_clone_gets_services_and_a_removed_one_confines_nothing(swarm):
    for phase in (ClonePhase.COPYING, ClonePhase.FAILED, ClonePhase.REMOVING):
        await change_clone(swarm, phase=phase)
        assert (await swarm.create(of_clone()))[0] == 409
    await change_clone(swarm, phase=ClonePhase.REMOVED)
    assert (await swarm.create(REFUSED["uses the host network"]))[0] == 201


async def test_a_volume_of_production_gets_one_advice_that_works(swarm):
    [message] = await check(swarm, "copy", ("service", of_clone(container=volume("shop_data"))))
    assert message.splitlines()[1:] == [
        "  service copy_api mounts the volume shop_data: use a plain volume of the clone, named copy_NAME"
    ]
