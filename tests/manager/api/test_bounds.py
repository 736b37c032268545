"""Requests that would block the event loop are refused, or processed beside it."""

import json
import threading
from typing import Any

import pytest
from aiohttp import web

from common.engine_api import http
from common.errors import InvalidInputError
from common.model.engine_json import parse
from common.model.service import ServiceSpec
from common.model.stack import STACK_LABEL
from manager.orchestrator import transitions
from manager.store.changes import Create
from tests.manager.api.test_jobs import settle
from tests.support.api_client import api_client
from tests.support.api_swarm import ApiSwarm, service_body
from tests.support.whole_api import with_field
from worker.api.parse.create import read_create

CONTAINER, PLACEMENT = "TaskTemplate.ContainerSpec", "TaskTemplate.Placement"
LISTS: dict[str, tuple[str, int, Any]] = {
    "mounts": (f"{CONTAINER}.Mounts", 1024, lambda n: {"Type": "tmpfs", "Target": f"/m{n}"}),
    "volumes": (f"{CONTAINER}.Mounts", 256, lambda n: {"Source": f"v{n}", "Target": f"/m{n}"}),
    "placeholders": (f"{CONTAINER}.Args", 10_000, lambda n: f"K{n}={{{{.Task.Slot}}}}"),
    "environment variables": (f"{CONTAINER}.Env", 10_000, lambda n: f"K{n}="),
    "placement constraints": (f"{PLACEMENT}.Constraints", 1024, lambda n: f"node.id!={n}"),
    "placement preferences": (
        f"{PLACEMENT}.Preferences",
        64,
        lambda n: {"Spread": {"SpreadDescriptor": f"node.labels.{n}"}},
    ),
    "platforms": (f"{PLACEMENT}.Platforms", 256, lambda _: {"OS": "linux"}),
    "published ports": ("EndpointSpec.Ports", 4096, lambda n: {"TargetPort": n + 1}),
}


@pytest.mark.parametrize("what", LISTS)
async def test_the_lists_of_a_service_are_bounded(swarm: ApiSwarm, what: str) -> None:
    path, limit, item = LISTS[what]
    most, more = (
        with_field(service_body(), path, [*map(item, range(count))]) for count in (limit, limit + 1)
    )

    refusal = f"a service can have at most {limit} {what}, not {limit + 1}"
    assert await swarm.call("POST", "/services/create", json=more) == (400, refusal)
    assert (await swarm.call("POST", "/services/create", json=most))[0] == 201


async def stored_with(swarm: ApiSwarm, path: str, items: object) -> dict[str, Any]:
    """Stores a service of a stack without validation, as an earlier release would; returns it as the API shows it."""
    body = with_field({**service_body(), "Labels": {STACK_LABEL: "shop"}}, path, items)
    service = transitions.created("old", parse(ServiceSpec, body), 0.0)
    await swarm.store.propose([Create(object=service)])
    shown: dict[str, Any] = (await swarm.call("GET", "/services/old"))[1]
    return shown


async def update(swarm: ApiSwarm, spec: dict[str, Any], query: str = "") -> tuple[int, Any]:
    version = swarm.store.state.services["old"].version
    return await swarm.call("POST", f"/services/old/update?version={version}{query}", json=spec)


@pytest.mark.parametrize("what", LISTS)
async def test_a_stored_list_over_its_limit_may_stay_but_not_grow(
    swarm: ApiSwarm, what: str
) -> None:
    path, limit, item = LISTS[what]
    spec = (await stored_with(swarm, path, [*map(item, range(limit + 1))]))["Spec"]

    assert (await update(swarm, {**spec, "Mode": {"Replicated": {"Replicas": 0}}}))[0] == 200
    refusal = f"a service can have at most {limit} {what}, not {limit + 2}"
    longer = with_field(spec, path, [*map(item, range(limit + 2))])
    assert await update(swarm, longer) == (400, refusal)


@pytest.mark.parametrize(
    ("what", "path"), [("labels", "Labels"), ("container labels", f"{CONTAINER}.Labels")]
)
async def test_labels_are_bounded_but_stored_ones_may_stay(
    swarm: ApiSwarm, what: str, path: str
) -> None:
    def labels(count: int) -> dict[str, str]:
        return {f"k{number}": "" for number in range(count)}

    more, most = (with_field(service_body(), path, labels(count)) for count in (4097, 4096))
    refusal = f"a service can have at most 4096 {what}, not 4097"
    assert await swarm.call("POST", "/services/create", json=more) == (400, refusal)
    assert (await swarm.call("POST", "/services/create", json=most))[0] == 201
    await swarm.call("DELETE", f"/services/{most['Name']}")

    spec = (await stored_with(swarm, path, labels(4097)))["Spec"]
    assert (await update(swarm, {**spec, "Mode": {"Replicated": {"Replicas": 0}}}))[0] == 200
    assert (await update(swarm, with_field(spec, path, labels(4098))))[0] == 400


async def test_a_stored_service_with_too_many_values_can_be_scaled_and_rolled_back(
    swarm: ApiSwarm,
) -> None:
    path = f"{CONTAINER}.Args"
    spec = (await stored_with(swarm, path, ["a"] * (http.VALUES_MAX + 1)))["Spec"]
    scaled = {**spec, "Mode": {"Replicated": {"Replicas": 0}}}

    plan = f"service {json.dumps(scaled)}\n"
    assert await swarm.call("POST", "/swarmd/stacks/shop/check", data=plan) == (200, {"Errors": []})
    assert (await update(swarm, with_field(scaled, f"{CONTAINER}.Env", ["A=1"])))[0] == 200
    assert (await update(swarm, scaled, "&rollback=previous"))[0] == 200
    assert (await update(swarm, with_field(spec, path, ["a"] * 2 * http.VALUES_MAX)))[0] == 413


async def test_tasks_with_a_large_spec_are_created_a_few_at_a_time(swarm: ApiSwarm) -> None:
    body = with_field(service_body(), f"{CONTAINER}.Env", ["K=" + "x" * 100_000])
    await swarm.call(
        "POST", "/services/create", json={**body, "Mode": {"Replicated": {"Replicas": 50}}}
    )

    await settle(swarm)  # proposes each decision as one entry

    assert len(swarm.store.state.tasks) == 50


def test_the_lists_of_a_container_are_bounded() -> None:
    binds = [f"/srv:/m{number}" for number in range(4097)]
    with pytest.raises(InvalidInputError, match="at most 4096 mounts, not 4097"):
        read_create({"Image": "hello", "HostConfig": {"Binds": binds}})


@pytest.mark.parametrize(
    "more",
    [
        {"Options": {f"o{number}": "" for number in range(257)}},
        {"IPAM": {"Config": [{"AuxiliaryAddresses": {str(n): "" for n in range(4097)}}]}},
    ],
    ids=["options", "auxiliary addresses"],
)
async def test_the_maps_of_a_network_are_bounded(swarm: ApiSwarm, more: dict[str, Any]) -> None:
    status, message = await swarm.call("POST", "/networks/create", json={"Name": "n", **more})
    assert (status, message.startswith("more than")) == (400, True)


async def test_only_a_large_body_is_parsed_in_a_thread() -> None:
    async def where(request: web.Request) -> web.Response:
        return http.json_response(await http.parse_body(request, lambda _: threading.get_ident()))

    async with api_client([web.post("/where", where)]) as client:
        small = await client.post("/where", json={})
        large = await client.post("/where", json=['\\",[{' * http.VALUES_MAX])  # one value
        assert await small.json() == threading.get_ident()
        assert large.status == 200
        assert await large.json() != threading.get_ident()


async def test_a_list_of_large_items_is_sent_in_parts() -> None:
    items = ["x" * http.LIST_PART_BYTES] * 3

    async def listed(request: web.Request) -> web.StreamResponse:
        return await http.json_list_response(request, items, str)

    async with api_client([web.get("/list", listed)]) as client:
        answer = await client.get("/list")
        assert answer.headers["Transfer-Encoding"] == "chunked"
        assert json.loads(await answer.read()) == items


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/swarm/init", {"ForceNewCluster": "yes"}),
        ("/swarm/init", {"DefaultAddrPool": [f"10.{number}.0.0/16" for number in range(129)]}),
        ("/swarm/join", {"ListenAddr": "0.0.0.0:2377", "RemoteAddrs": [""]}),
    ],
)
async def test_an_invalid_swarm_request_is_refused(outside: ApiSwarm, path: str, body: Any) -> None:
    assert (await outside.call("POST", path, json=body))[0] == 400
