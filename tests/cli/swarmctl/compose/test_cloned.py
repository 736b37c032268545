"""swarmctl and the leader derive the same clone, against a real API."""

import asyncio
import json
import random
from dataclasses import replace

import pytest
from aiohttp import web

from cli.swarmctl.client import Client
from cli.swarmctl.compose.cloned import cloned_stack
from cli.swarmctl.compose.cluster import Cluster
from cli.swarmctl.compose.deploy import Deployment
from cli.swarmctl.compose.plan import plan
from cli.swarmctl.compose.run import Options, Planner
from cli.swarmctl.compose.screen import Screen
from cli.swarmctl.compose.service_spec import Placed
from cli.swarmctl.compose.stack import stack_of
from common.engine_api.application import engine_application
from common.errors import InvalidInputError
from common.features import SUPPORTED
from common.model.clone import Clone, ClonePhase
from common.model.engine_json import render
from common.services import clones
from manager.api import services
from manager.security.policy.ownership import owner_of
from manager.store.changes import Update
from tests.support.api_swarm import api_swarm

NAMING = clones.Naming("shop", "shop-rehearsal-1")
LONG = "x" * 50 + ".conf"
KEYS = {
    "networks": [["back"], ["proxy"], ["proxy", "default"], {"named": {"aliases": ["x"]}}],
    "ports": [["80"], ["127.0.0.1::81"]],
    "volumes": [["data:/d"], ["named:/d", "/anonymous"], ["slot:/d"], ["certs:/d:ro"], [f"./{LONG}:/f:ro"]],
    "secrets": [["generated", "shared"], [{"source": "given", "target": "other"}]],
    "configs": [["given"]],
    "labels": [{"traefik.enable": "true", "team": "a"}],
    "logging": [{"driver": "journald"}, {"driver": "local"}],
    "healthcheck": [{"test": ["HTTP", "80/healthz"], "interval": "1500ms"}],
    "restart": ["on-failure:3"],
    "deploy": [
        {"labels": {"swarmd.route": "NAME.test:80", "swarmd.sleep.after": "off"}},
        {"replicas": 3, "update_config": {"failure_action": "rollback"}, "labels": {"swarmd.update.canary": "1"}},
        {"mode": "replicated-job", "labels": {"swarmd.schedule": "@daily"}},
        {"labels": {"swarmd.migration": "true", "swarmd.backup": "false"}},
    ],
}  # fmt: skip
OBJECTS = {
    "x-swarmd": {"ship-files": True},
    "networks": {
        "back": {"ipam": {"config": [{"subnet": "10.7.0.0/24"}]}},
        "named": {"name": "named", "internal": True},
        "proxy": {"external": True},
    },
    "volumes": {
        "data": {},
        "named": {"name": "named"},
        "slot": {"name": "{{.Service.Name}}-{{.Task.Slot}}"},
        "certs": {"external": True},
    },
    "secrets": {
        "generated": {"x-generate": 32},
        "given": {"environment": "SET"},
        "shared": {"external": True},
    },
    "configs": {"given": {"environment": "SET", "name": "given"}},
}


def generated(rng):
    def service(name):
        keys = {key: rng.choice(values) for key, values in KEYS.items() if rng.random() < 0.6}
        return {"image": "a", **json.loads(json.dumps(keys).replace("NAME", name))}

    found = {name: service(name) for name in "abcd"} | {"db": {"image": "db", "networks": ["back"]}}
    found["a"]["depends_on"] = ["db"]
    return json.dumps({"services": found, **OBJECTS})


@pytest.fixture
async def swarm(monkeypatch):
    monkeypatch.setattr(services, "ALLOCATION_WAIT_SECONDS", 0.0)
    async with api_swarm() as made:
        cluster = replace(made.store.state.cluster(), features=SUPPORTED)
        await made.store.propose([Update(object=cluster)])
        await made.call("POST", "/networks/create", json={"Name": "proxy", "Driver": "overlay"})
        await made.call("POST", "/secrets/create", json={"Name": "shared", "Data": "eA=="})
        yield made


@pytest.fixture
async def client(swarm, tmp_path):
    runner = web.AppRunner(engine_application(swarm.endpoints(seed=8), server="swarmd/test"))
    await runner.setup()
    await web.UnixSite(runner, str(tmp_path / "api.sock")).start()
    yield Client(f"unix://{tmp_path}/api.sock", {})
    await runner.cleanup()


def deploy(client, project):
    planner = Planner(client, project, Options(resolve="never"))
    stack, steps = planner.plan()
    Deployment(client, planner.cluster, stack, steps, Screen(is_quiet=True)).run(waits=False)
    return stack


async def clone_stored_specs(swarm):
    """The services go through the API, and so through its validation and the confinement."""
    state = swarm.store.state
    await swarm.add(Clone(id="c", name=NAMING.name, source="shop", phase=ClonePhase.READY))

    async def copied(table, transform):
        own = [one for one in table.values() if owner_of(one) == "shop"]
        made = [replace(one, id=one.id[::-1], version=0, spec=transform(one.spec)) for one in own]
        if made:
            await swarm.add(*made)
        return own

    networks = await copied(
        state.networks, lambda one: clones.cloned_network(one, NAMING, allows_outbound=False)
    )
    if state.network_holding_name(NAMING.default_network) is None:
        spec = clones.default_network(NAMING, allows_outbound=False)
        await swarm.add(replace(networks[0], id="default", version=0, spec=spec))
    secrets = await copied(state.secrets, lambda one: clones.cloned_payload(one, NAMING))
    configs = await copied(state.configs, lambda one: clones.cloned_payload(one, NAMING))
    copies = clones.Copies(
        default_network=state.find_network(NAMING.default_network).id,
        networks={one.id: one.id[::-1] for one in networks},
        secrets={one.spec.name: one.id[::-1] for one in secrets},
        configs={one.spec.name: one.id[::-1] for one in configs},
    )
    for service in list(state.services.values()):
        spec = clones.cloned_spec(service.spec, NAMING, copies, strips=True).spec
        status, answer = await swarm.call("POST", "/services/create", json=render(spec))
        assert status == 201, answer


def planned(client, stack, *, strips):
    cluster, stack = (
        Cluster(client),
        cloned_stack(stack, NAMING, allows_outbound=False, strips=strips),
    )
    return plan(stack, cluster.present(stack), cluster.has_content)


@pytest.mark.parametrize("seed", range(8))
async def test_unchanged_files_change_nothing_on_the_clone(swarm, client, folder, seed):
    (folder.path / LONG).write_text("listen 80")
    text = generated(random.Random(seed))
    await asyncio.to_thread(deploy, client, folder.load(text, environment={"SET": "earlier"}))
    stack = await asyncio.to_thread(deploy, client, folder.load(text))
    await clone_stored_specs(swarm)
    found = await asyncio.to_thread(planned, client, stack, strips=True)
    assert [(one.name, one.differences) for one in found.steps if one.action != "remove"] == []
    assert (len(found.kept), found.warnings) == (5, ())

    own_files = stack_of(folder.load(text, name=NAMING.name), Placed(has_jobs=True))
    found = await asyncio.to_thread(planned, client, own_files, strips=False)
    changed = [one.field for step in found.steps for one in step.differences]
    assert [
        one for one in changed if "Mounts" in one or "Networks" in one or "Secrets" in one
    ] == []
    assert found.warnings == ()


def test_the_order_of_a_deploy_stays(folder):
    stack = stack_of(
        folder.load("services: {a: {image: a, depends_on: [b]}, b: {image: b}}"), Placed()
    )
    found = cloned_stack(stack, clones.Naming("shop", "copy"), allows_outbound=True, strips=True)
    assert {
        name: [one.service for one in needed] for name, needed in found.dependencies.items()
    } == {"copy_a": ["copy_b"]}
    assert not found.networks["copy_default"]["Internal"]


@pytest.mark.parametrize(
    ("text", "refusal"),
    [
        (
            "services: {a: {image: a, privileged: true}, b: {image: b, volumes: ['/srv:/srv']}}",
            r"service shop_a has privileged=true.*\n.*service shop_b can write to the host path /srv",
        ),
        (
            "{services: {a: {image: a, volumes: ['one:/1', 'two:/2']}}, volumes: {one: {}, two: {name: one}}}",
            "volumes shop_one and one would both be named shop-rehearsal-1_one",
        ),
    ],
)
def test_files_that_cannot_be_cloned_are_refused(folder, text, refusal):
    with pytest.raises(InvalidInputError, match=refusal):
        cloned_stack(
            stack_of(folder.load(text), Placed()), NAMING, allows_outbound=True, strips=True
        )
