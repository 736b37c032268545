"""The row type, lazily loaded handlers, and what holds for both endpoint tables."""

import inspect
from collections import Counter

import pytest
from aiohttp import web

from common.access.audit import quiet
from common.access.permissions import ANY_ROLE
from common.engine_api.endpoints import LOCAL, Endpoint, lazily
from manager.api import endpoints as manager_endpoints
from tests.support.api_client import api_client
from tests.support.api_swarm import api_swarm
from tests.support.confined_node import confined_node
from tests.support.fake_registries import transfers
from tests.support.local_node import local_node
from worker.api import endpoints as worker_endpoints


class Greeter:
    async def greet(self, request):
        return web.Response(text=f"hello {request.match_info['name']}")


ROW = {
    "pattern": "GET /greetings/{name:.+}",
    "handler": Greeter().greet,
    "permission": ANY_ROLE,
    "action": quiet("greeting inspect"),
    "consistency": LOCAL,
}


@pytest.mark.parametrize("omitted", ROW)
def test_no_column_of_a_row_can_be_omitted(omitted):
    with pytest.raises(TypeError, match=omitted):
        Endpoint(**{name: value for name, value in ROW.items() if name != omitted})


@pytest.mark.parametrize(("allow_head", "status"), [(True, 200), (False, 404)])
async def test_head_is_served_only_where_it_is_allowed(allow_head, status):
    async with api_client([Endpoint(**ROW, allow_head=allow_head)]) as client:
        assert (await client.head("/greetings/a")).status == status
        assert await (await client.get("/v1.44/greetings/a/b")).text() == "hello a/b"


async def test_a_lazy_object_is_created_once_by_its_first_request():
    created = []

    @lazily
    def greeter():
        created.append(Greeter())
        return created[-1]

    async with api_client([Endpoint(**{**ROW, "handler": greeter.greet})]) as client:
        assert created == []
        for name in ("a", "b"):
            assert await (await client.get(f"/greetings/{name}")).text() == f"hello {name}"
    assert len(created) == 1


class Checked:
    """Replaces ``lazily``: creates the object at once, and checks each method that a table takes from it."""

    def __init__(self, create):
        self._target = create()

    def __getattr__(self, name):
        method = getattr(self._target, name)
        assert inspect.iscoroutinefunction(method), method
        return method


async def test_every_handler_and_guard_resolves(monkeypatch, tmp_path):
    async with confined_node(tmp_path) as confined, api_swarm() as swarm:
        node = confined.node
        monkeypatch.setattr(manager_endpoints, "lazily", Checked)
        monkeypatch.setattr(worker_endpoints, "lazily", Checked)
        endpoints = [
            *swarm.endpoints(),
            *worker_endpoints.endpoint_table(
                node.parts, node.clock, node.events, transfers(node.images, node.clock)
            ),
        ]
    assert [one.pattern for one in endpoints if not inspect.iscoroutinefunction(one.handler)] == []


async def test_the_router_has_each_endpoint_of_the_tables_once(tmp_path):
    """The audit log and the gate look a request's row up by its endpoint."""
    async with api_swarm() as swarm, local_node(tmp_path) as node:
        endpoints, router = [*swarm.endpoints(), *node.endpoints], web.UrlDispatcher()
    router.add_routes(endpoints)
    registered = Counter((one.method, one.resource.canonical) for one in router.routes())
    assert registered == dict.fromkeys((key for one in endpoints for key in one.method_paths), 1)


async def test_the_endpoints_of_a_worker_claim_no_current_read(tmp_path):
    """A worker has no store, so nothing would enforce it."""
    async with local_node(tmp_path) as node:
        assert {endpoint.consistency for endpoint in node.endpoints} == {LOCAL}
