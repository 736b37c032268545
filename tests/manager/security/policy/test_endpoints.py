"""Every endpoint of a manager against every role: what is refused, and what no response may contain."""

import re
from base64 import b64encode
from dataclasses import replace
from itertools import product

import pytest

from common.access.permissions import ADMIN_ONLY
from common.model.clone import Clone, Rehearsal
from common.model.routes import ROUTING_ID, Routing
from common.protocol.image_messages import HeldImage, HeldImages
from manager.routes.tls.local_ca import new_ca
from tests.support.acme_world import PRIVATE, own
from tests.support.api_swarm import NOW
from tests.support.fake_swarm import NODE_ID
from tests.support.routes import host, routed
from tests.support.two_stacks import (
    ADMIN,
    CONFIG_BASE64,
    ENV_VALUE,
    PASSWORD,
    TOKEN,
    VIEWER,
    deployer,
    spec,
    volume,
)

LOCAL_CA = new_ca("id", NOW)
HMAC = "hmac-canary"
QUERY = f"?stdout=1&details=1&spec=1&verbose=1&status=1&since=1&until={NOW}&version=1"
OBJECTS = {
    "services": ("web", "job"),
    "operations": ("web",),
    "tasks": ("task",),
    "secrets": ("secret",),
    "configs": ("config",),
    "networks": ("network",),
    "releases": ("release",),
    "volume-moves": ("move",),
    "clones": ("clone",),
}


def requests(swarm, stack):
    """Each endpoint with each of its actions, aimed at the objects of a stack."""
    for endpoint in swarm.root.endpoints():
        kind = endpoint.path.removeprefix("/swarmd").replace("/usage/", "/").split("/")[1]
        ids = [swarm.ids[f"{stack}_{one}"] for one in OBJECTS.get(kind, ())] or [NODE_ID]
        actions = re.search(r"\{action:(.*?)\}", endpoint.path)
        paths = set()
        for key, action in product(ids, actions[1].split("|") if actions else [""]):
            path = re.sub(r"\{action.*?\}", action, re.sub(r"\{id.*?\}", key, endpoint.path))
            path = path.replace("{kind}", "rollout")
            paths.add(path.replace("{name}", stack if kind == "stacks" else f"{stack}_data"))
        yield from ((endpoint, path) for path in sorted(paths))


async def send(swarm, endpoint, path):
    body = {"Node": NODE_ID} if "/volumes/" in path else {}
    if endpoint.path == "/services/{id}/update":
        body = spec("shop_web")
    query = QUERY.replace("status=1", "status=5xx") if path.endswith("/routes/logs") else QUERY
    async with swarm.client.request(endpoint.method, path + query, json=body) as answer:
        return answer.status, (await answer.read()).decode(errors="replace")


@pytest.fixture
async def swarm(swarm):
    """With a password in the options of a volume, a previous spec, an image of each stack, and a local CA."""
    options = volume("billing_nfs", DriverConfig={"Options": {"o": f"password={PASSWORD}"}})
    swarm.caller = ADMIN
    assert (await swarm.update(spec("billing_web", container=options)))[0] == 200
    images = tuple(
        HeldImage(id=f"sha256:{n}", manifest="", names=(f"docker.io/library/{stack}-app:1",))
        for n, stack in enumerate(("shop", "billing"))
    )
    swarm.root.manager.known_images.catalog.take(NODE_ID, HeldImages(images=images))
    acme = replace(PRIVATE, account_key=LOCAL_CA.key, eab_key_id="kid", eab_hmac=HMAC)
    await swarm.root.add(Routing(id=ROUTING_ID, acme=acme, local_ca=LOCAL_CA))
    for stack in ("shop", "billing"):
        key = swarm.ids[f"{stack}_clone"] = stack[::-1]
        await swarm.root.add(
            Clone(id=key, name=f"{stack}-rehearsal-1", source=stack, rehearsal=Rehearsal())
        )
    return swarm


async def test_an_administrator_sees_every_canary(swarm):
    texts = [
        (await send(swarm, endpoint, path))[1]
        for endpoint, path in requests(swarm, "billing")
        if endpoint.method == "GET" and not re.search("snapshot|access|audit|verify", path)
    ]
    for canary in (ENV_VALUE, CONFIG_BASE64, TOKEN, PASSWORD, "billing is up", "billing-app"):
        assert any(canary in text for text in texts), canary


@pytest.mark.parametrize("caller", [ADMIN, VIEWER, deployer()], ids=["admin", "view", "deploy"])
async def test_no_response_but_a_snapshot_has_a_key_of_routes(swarm, caller):
    await swarm.root.add(
        routed("shop_site", "shop.test:80", "shop"),
        host(stack="shop", certificate=LOCAL_CA, acme_certificate=LOCAL_CA),
        replace(own("own", "shop.test"), certificate=LOCAL_CA),
    )
    swarm.caller, key = caller, LOCAL_CA.key
    canaries = (key.splitlines()[2].decode(), b64encode(key).decode(), HMAC)
    for endpoint, path in requests(swarm, "shop"):
        if endpoint.method == "GET" and not re.search("snapshot|access|audit|verify", path):
            _, text = await send(swarm, endpoint, path)
            assert not any(canary in text for canary in canaries), endpoint


async def test_view_reads_everything_but_values_and_changes_nothing(swarm):
    swarm.caller, index = VIEWER, swarm.root.store.state.index
    for endpoint, path in requests(swarm, "billing"):
        permission = endpoint.permission
        if permission.anonymous or "verify" in path:
            continue
        status, text = await send(swarm, endpoint, path)
        assert (status == 403) == (not permission.view), (endpoint, text)
        assert status < 500, (endpoint, text)
        assert endpoint.method == "GET" or status == 403 or path == "/swarmd/dependencies"
        assert not re.search("|".join((ENV_VALUE, CONFIG_BASE64, TOKEN, PASSWORD)), text), endpoint
    assert swarm.root.store.state.index == index
    _, service = await swarm.call("GET", "/services/shop_web")
    assert service["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"] == ["KEY=<redacted>"]


async def test_deploy_neither_sees_nor_changes_another_stack(swarm):
    swarm.caller, index = deployer(), swarm.root.store.state.index
    for endpoint, path in requests(swarm, "billing"):
        status, text = await send(swarm, endpoint, path)
        is_aimed = "{" in endpoint.path and NODE_ID not in path
        is_absent = status in (403, 404)
        assert is_absent if is_aimed else status < 500, (endpoint, status, text)
        unsent = (
            re.sub("billing_data|(the stack|--stack-add) billing", "", text)
            if "billing" in path
            else text
        )
        assert not re.search(f"billing|{TOKEN}", unsent), (endpoint, text)
    assert swarm.root.store.state.index == index


async def test_deploy_reaches_its_own_stack_and_no_endpoint_of_administrators(swarm):
    swarm.caller = deployer()
    in_order = sorted(
        requests(swarm, "shop"), key=lambda one: (one[0].method == "DELETE", one[0].method)
    )
    for endpoint, path in in_order:
        permission = endpoint.permission
        if permission.anonymous or path == "/networks/create":
            continue
        status, text = await send(swarm, endpoint, path)
        assert (status == 403) == (not permission.deploy), (endpoint, text)
        assert not re.search(f"billing|{TOKEN}|internal error", text), (endpoint, text)
        is_absent = re.search("/runs|/self|/dumps", path)  # dumps: see test_dump_readers.py
        if endpoint.method == "GET" and permission.deploy and not is_absent:
            assert status == 200, (endpoint, text)
    table = {endpoint.pattern: endpoint.permission for endpoint in swarm.root.endpoints()}
    assert table["GET /swarm/snapshot"] is table["GET /swarm/unlockkey"] is ADMIN_ONLY


@pytest.mark.parametrize(
    "path", ["/services", "/tasks", "/secrets", "/configs", "/networks", "/swarmd/volumes"]
)
async def test_lists_have_the_own_stack(swarm, path):
    swarm.caller = deployer()
    assert "shop" in str((await swarm.call("GET", path))[1])


async def test_a_prefix_or_a_filter_does_not_find_another_stack(swarm):
    swarm.caller, prefix = deployer(), swarm.ids["billing_web"][:20]
    assert (await swarm.call("GET", f"/services/{prefix}"))[0] == 404
    for wanted in (f'{{"id":["{prefix}"]}}', '{"name":["b"]}'):
        assert await swarm.call("GET", "/services", params={"filters": wanted}) == (200, [])
    assert await swarm.call("POST", "/swarmd/dependencies", {"a": "billing_web"}) == (
        200,
        {"a": "waiting for service billing_web, which does not exist"},
    )
