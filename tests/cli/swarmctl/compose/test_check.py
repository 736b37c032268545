"""``stack plan`` accepts exactly what the manager's endpoints accept, against a real API."""

import asyncio
import io
import json
import random
from dataclasses import replace

import pytest
from aiohttp import web

from cli.swarmctl.client import Client
from cli.swarmctl.compose.deploy import Deployment
from cli.swarmctl.compose.faults import FaultyFileError
from cli.swarmctl.compose.run import Options, Planner
from cli.swarmctl.compose.screen import Screen
from cli.swarmctl.errors import FailureError
from common.engine_api.application import engine_application
from common.features import RELEASES, SUPPORTED
from manager.api import services
from manager.store.changes import Update
from tests.support.api_swarm import api_swarm, service_body

OPTIONS = Options(resolve="never", prunes=True)
NAMES = (["a", "b", "c"], ["A", "app.test", "x" * 60, "_a_", "taken"])
KEYS = (
    [
        {"ports": ["80:80"]},
        {"ports": ["81:80"]},
        {"ports": ["127.0.0.1:80:80"]},
        {"ports": [{"target": 80, "published": 81, "mode": "host"}]},
        {"networks": ["n"]},
        {"networks": ["n", "m"]},
        {"secrets": ["s"]},
        {"configs": ["s"]},
        {"volumes": ["v:/v"]},
        {"deploy": {"mode": "global"}},
        {"hostname": "{{.Service.Name}}"},
    ],
    [
        {"ports": ["9000:80"]},
        {"ports": ["82:80", "82:81"]},
        {"ports": ["83:80"], "deploy": {"endpoint_mode": "dnsrr"}},
        {"network_mode": "nowhere"},
        {"networks": {"n": {"aliases": ["a b"]}}},
        {"secrets": [{"source": "s", "uid": "me"}]},
        {"secrets": ["s"], "volumes": ["v:/run/secrets/s"]},
        {"volumes": ["v:relative"]},
        {"mem_limit": "1k"},
        {"stop_signal": "SIGNONE"},
        {"pid": "other"},
        {"deploy": {"replicas": -1}},
        {"deploy": {"labels": {"swarmd.typo": "1"}}},
        {"deploy": {"labels": {"swarmd.schedule": "never"}}},
        {"deploy": {"placement": {"constraints": ["nonsense"]}}},
        {"healthcheck": {"test": ["curl"]}},
        {"environment": {"A": "x" * 600_000, "B": "x" * 600_000}},
    ],
)
NETWORKS = (
    [{}, {"name": ""}, {"ipam": {"config": [{"subnet": "10.7.0.0/24"}]}}],
    [
        {"name": "a b"},
        {"name": "host"},
        {"name": "SHOP_default"},
        {"driver": "ipvlan"},
        {"driver_opts": {"encrpyted": ""}},
        {"ipam": {"config": [{"subnet": "10.9.0.0/16"}]}},
    ],
)
PAYLOADS = (
    [{"environment": "SET"}, {"environment": "HOME"}, {"environment": "SET", "name": ""}],
    [
        {"file": "empty"},
        {"file": "large"},
        {"environment": "SET", "name": "a/b"},
        {"environment": "SET", "template_driver": "jinja"},
    ],
)


def generated(rng):
    def pick(choices):
        return rng.choice(choices[rng.random() < 0.12])

    return {
        "services": {pick(NAMES): {"image": "a", **pick(KEYS)} for _ in range(3)},
        "networks": {"n": pick(NETWORKS), "m": pick(NETWORKS)},
        "secrets": {"s": pick(PAYLOADS)},
        "configs": {"s": pick(PAYLOADS)},
        "volumes": {"v": {}},
    }


@pytest.fixture
async def swarm(monkeypatch):
    monkeypatch.setattr(services, "ALLOCATION_WAIT_SECONDS", 0.0)
    async with api_swarm() as made:
        yield made


@pytest.fixture
async def client(swarm, tmp_path):
    """Of a manager with the service shop_taken on port 9000, and a network in 10.9.0.0/16."""
    runner = web.AppRunner(engine_application(swarm.endpoints(), server="swarmd/test"))
    await runner.setup()
    await web.UnixSite(runner, str(tmp_path / "api.sock")).start()
    client = Client(f"unix://{tmp_path}/api.sock", {})
    network = {
        "Name": "other",
        "Driver": "overlay",
        "IPAM": {"Config": [{"Subnet": "10.9.1.0/24"}]},
    }
    await asyncio.to_thread(client.post, "/networks/create", network)
    await asyncio.to_thread(client.post, "/services/create", service_body("shop_taken", port=9000))
    yield client
    await runner.cleanup()


def refusal_of_plan(client, project):
    try:
        Planner(client, project, OPTIONS).checked_plan()
    except FaultyFileError as error:
        return str(error)
    return ""


def refusal_of_writes(client, project):
    planner = Planner(client, project, OPTIONS)
    try:
        Deployment(client, planner.cluster, *planner.plan(), Screen(is_quiet=True)).run(waits=False)
    except FailureError as error:
        return error.message
    return ""


@pytest.mark.parametrize("seed", range(2))
async def test_what_a_plan_accepts_can_be_deployed(swarm, client, folder, seed):
    (folder.path / "empty").touch()
    (folder.path / "large").write_bytes(b"x" * 1024 * 1000)
    rng, outcomes = random.Random(seed), set()
    for _ in range(15):
        text = json.dumps(generated(rng))
        project, index = folder.load(text), swarm.store.state.index
        planned = await asyncio.to_thread(refusal_of_plan, client, project)
        assert swarm.store.state.index == index
        written = await asyncio.to_thread(refusal_of_writes, client, project)
        assert bool(planned) == bool(written), (planned, written, text[:2000])
        outcomes.add(bool(planned))
    assert outcomes == {True, False}


REFUSALS = {
    "app.: {image: a}": "1.yaml:1: services.app.: name must be valid as a DNS name component (use",
    "a: {image: a, ports: ['80:80']}, b: {image: a, ports: ['80:81']}": "services.b: port '80' is already in use",
    "a: {image: a, logging: {driver: loki}}": "services.a: unknown log driver loki",
    "a: {image: a, environment: ['A={{.Nothing}}']}": "services.a: ",
}


@pytest.mark.parametrize("text", REFUSALS)
async def test_a_refusal_names_the_place_in_the_file(client, folder, text):
    project = folder.load(f"services: {{{text}}}")
    assert REFUSALS[text] in await asyncio.to_thread(refusal_of_plan, client, project)


@pytest.mark.parametrize(
    ("body", "status"),
    [(b"volume {}", 400), (b"service " + b" " * 5_000_000, 413), (b'removal "a"\n' * 50_001, 413)],
    ids=["an unknown kind", "a long line", "many lines"],
)
async def test_the_request_is_bounded(swarm, body, status):
    assert (await swarm.call("POST", "/swarmd/stacks/shop/check", data=io.BytesIO(body)))[
        0
    ] == status


def with_ports(folder, a, b):
    return folder.load(f"services: {{a: {{image: a, {a}}}, b: {{image: a, {b}}}}}")


INGRESS, OTHER = "ports: ['80:80']", "ports: ['81:80']"
HOST = "ports: [{target: 80, published: 80, mode: host}]"
CYCLE = "services wait for each other to release published ports"
PORT_MOVES = {
    "to a later service": ((INGRESS, ""), (OTHER, INGRESS), ""),
    "to an earlier service": (("", INGRESS), (INGRESS, ""), ""),
    "to an address": (("", INGRESS), ("ports: ['127.0.0.1:80:80']", ""), ""),
    "from the host": (("", HOST), (INGRESS, ""), ""),
    "not given up": ((INGRESS, ""), (f"{INGRESS}, user: me", INGRESS), "is already in use"),
    "a swap": ((INGRESS, OTHER), (OTHER, INGRESS), CYCLE),
    "to a dependency": ((INGRESS, ""), ("depends_on: [b]", INGRESS), CYCLE),
}


@pytest.mark.parametrize("case", PORT_MOVES)
async def test_a_plan_can_move_a_port_to_another_service(client, folder, case):
    before, after, expected = PORT_MOVES[case]
    assert not await asyncio.to_thread(refusal_of_writes, client, with_ports(folder, *before))
    refusal = await asyncio.to_thread(refusal_of_plan, client, with_ports(folder, *after))
    assert expected in refusal if expected else not refusal


def routed(route, more=""):
    return f"deploy: {{labels: {{swarmd.route: '{route}:80'}}, {more}}}"


@pytest.fixture
async def routing(swarm, client):
    """The client, in a swarm that can have routes."""
    cluster = replace(swarm.store.state.cluster(), features=SUPPORTED)
    await swarm.store.propose([Update(object=cluster)])
    return client


SHOP, BLOG = routed("shop.test"), routed("blog.test")
ROUTE_MOVES = {
    "to a later service": ((SHOP, ""), (BLOG, SHOP), ""),
    "to an earlier service": (("", SHOP), (SHOP, ""), ""),
    "not given up": ((SHOP, ""), (SHOP, SHOP), "is already in use by service shop_a"),
    "a swap": ((SHOP, BLOG), (BLOG, SHOP), "services wait for each other to release routes"),
}


@pytest.mark.parametrize("case", ROUTE_MOVES)
async def test_a_deploy_can_move_a_route_to_another_service(swarm, routing, folder, case):
    """With managers that apply no releases."""
    older = replace(swarm.store.state.cluster(), features=SUPPORTED[: SUPPORTED.index(RELEASES)])
    await swarm.store.propose([Update(object=older)])
    before, after, expected = ROUTE_MOVES[case]
    assert not await asyncio.to_thread(refusal_of_writes, routing, with_ports(folder, *before))
    refusal = await asyncio.to_thread(refusal_of_plan, routing, with_ports(folder, *after))
    assert expected in refusal if expected else not refusal
    if not expected:
        assert not await asyncio.to_thread(refusal_of_writes, routing, with_ports(folder, *after))


async def test_the_leader_can_swap_routes_but_not_give_one_to_two_services(routing, folder):
    assert not await asyncio.to_thread(refusal_of_writes, routing, with_ports(folder, SHOP, BLOG))
    assert not await asyncio.to_thread(refusal_of_plan, routing, with_ports(folder, BLOG, SHOP))
    for routes in ((SHOP, SHOP), (BLOG, BLOG), (routed("new.test"),) * 2):
        refusal = await asyncio.to_thread(refusal_of_plan, routing, with_ports(folder, *routes))
        assert "is already in use by service" in refusal


async def test_a_service_with_a_route_can_be_renamed(routing, folder):
    for name in ("old", "new"):
        project = folder.load(f"services: {{{name}: {{image: a, {SHOP}}}}}")
        assert not await asyncio.to_thread(refusal_of_plan, routing, project)
        assert not await asyncio.to_thread(refusal_of_writes, routing, project)


@pytest.mark.parametrize(
    ("config", "order"),
    [
        ("", "start-first"),
        ("update_config: {delay: 1s}", "start-first"),
        ("update_config: {order: stop-first}", "stop-first"),
    ],
)
async def test_a_route_sets_the_default_order_and_a_redeploy_is_unchanged(
    swarm, routing, folder, config, order
):
    project = with_ports(folder, routed("shop.test", config), "")
    assert not await asyncio.to_thread(refusal_of_writes, routing, project)
    spec = swarm.store.state.service_named("shop_a").spec
    assert (spec.update_config.order.value, spec.update_config.parallelism) == (order, 1)
    assert spec.rollback_config.order.value == "start-first"
    _, again = await asyncio.to_thread(lambda: Planner(routing, project, OPTIONS).plan())
    assert again.steps == ()


async def test_a_routed_service_with_data_stops_first(swarm, routing, folder):
    project = with_ports(folder, f"volumes: ['/srv:/data'], {routed('shop.test')}", "")
    assert not await asyncio.to_thread(refusal_of_writes, routing, project)
    spec = swarm.store.state.service_named("shop_a").spec
    assert (spec.update_config, spec.rollback_config) == (None, None)


async def test_what_only_tasks_need_is_not_checked_without_replicas(client, folder):
    keys = "scale: 0, logging: {driver: loki}, environment: ['A={{.Nothing}}']"
    assert not await asyncio.to_thread(refusal_of_plan, client, with_ports(folder, keys, ""))
