"""Every query parameter of the Engine API is read by its endpoint, and invalid filters and times are refused."""

import json
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from multidict import MultiDict, MultiDictProxy

from manager.api import services
from tests.support.api_swarm import service_body
from tests.support.privileges import needs_root
from tests.support.whole_api import QUERY_PARAMETERS, whole_api
from worker.build.interfaces import CacheRecord

pytestmark = needs_root

UNREAD = {
    "POST /containers/{id}/start": {"detachKeys"},  # only attach uses it, as in Docker
    "GET /images/json": {"digests"},  # always included, as in Docker
    "POST /images/load": {"quiet"},  # there is no progress to suppress
}
LOGS = [{"stdout": "1"}]
QUERIES: dict[str, list[dict[str, str]]] = {
    "GET /containers/{id}/logs": LOGS,
    "GET /services/{id}/logs": LOGS,
    "GET /tasks/{id}/logs": LOGS,
    "GET /containers/{id}/stats": [{"stream": "0", "one-shot": "1"}],
    "POST /containers/{id}/resize": [{"h": "1", "w": "1"}],
    "POST /exec/{id}/resize": [{"h": "1", "w": "1"}],
    "PUT /containers/{id}/archive": [{"path": "/"}],
    "POST /images/create": [{"fromSrc": "-"}, {"fromImage": "localhost:1/none"}],
    "POST /commit": [{"container": "web"}],
    "GET /images/get": [{"names": "hello:1"}],
    "DELETE /volumes/{name}": [{}, {}],  # force matters once it is gone
}
"""What an endpoint needs before it reads its other parameters."""
BODIES: dict[str, Any] = {
    "POST /containers/create": {"Image": "hello:1"},
    "POST /services/{id}/update": service_body(),
}
CACHED = CacheRecord(
    id="one", type="regular", description="", size_bytes=1, created_at=0, last_used_at=0,
    use_count=1, in_use=False, is_shared=False,
)  # fmt: skip


class Recording(MultiDictProxy[str]):
    """A query that records which names are looked up."""

    names: set[str]

    def get(self, key: str, default: Any = None) -> Any:  # type: ignore[override]
        self.names.add(key)
        return super().get(key, default)

    def getall(self, key: str, *default: Any) -> Any:  # type: ignore[override]
        self.names.add(key)
        return super().getall(key, *default)


async def test_every_endpoint_reads_its_parameters(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(services, "ALLOCATION_WAIT_SECONDS", 0.0)
    names: set[str] = set()
    unread: dict[str, set[str]] = {}

    def query(request: web.BaseRequest) -> Recording:
        recording = Recording(MultiDict(request.rel_url.query))
        recording.names = names
        return recording

    async with whole_api(tmp_path) as api:
        api.node.builder.records = [CACHED]
        monkeypatch.setattr(web.BaseRequest, "query", property(query))
        for endpoint in sorted(QUERY_PARAMETERS, key=_destructiveness):
            method, path = endpoint.split()
            version = {"version": str((await api.swarm.get("/swarm"))["Version"]["Index"])}
            names.clear()
            for params in QUERIES.get(endpoint, [{}]):
                async with api.client.request(
                    method, api.path(path), params=params | version, json=BODIES.get(endpoint, {})
                ):
                    pass
            if missing := set(QUERY_PARAMETERS[endpoint].split()) - names:
                unread[endpoint] = missing

    assert unread == UNREAD


def _destructiveness(endpoint: str) -> tuple[bool, ...]:
    return tuple(word in endpoint for word in ("leave", "prune", "DELETE", "stop", "kill"))


def filtered(path: str, **filters: list[str]) -> str:
    return f"{path}?filters={json.dumps(filters)}"


INVALID = [
    ("GET", "/events?since=yesterday"),
    ("GET", "/events?since=20&until=10"),
    ("GET", filtered("/events", colour=["red"])),
    ("GET", filtered("/networks", dangling=["maybe"])),
    ("GET", filtered("/networks", dangling=["true", "false"])),
    ("GET", filtered("/networks", type=["mine"])),
    ("GET", filtered("/networks", driver=[str(number) for number in range(129)])),
    ("POST", filtered("/networks/prune", until=["soon"])),
    ("POST", filtered("/networks/prune", until=["1" * 6000])),
    ("GET", filtered("/services", mode=["some"])),
    ("GET", filtered("/tasks", **{"desired-state": ["asleep"]})),
    ("GET", filtered("/nodes", role=["boss"])),
    ("GET", filtered("/plugins", enabled=["maybe"])),
    ("GET", "/secrets?filters=" + "[" * 2000),
    ("GET", "/services/web/logs?stdout=1&since=soon"),
]


async def test_invalid_filters_and_times_are_refused(tmp_path: Path) -> None:
    async with whole_api(tmp_path) as api:
        for method, target in INVALID:
            answer = await api.client.request(method, target)
            assert answer.status == 400, target[:100]
            assert "message" in await answer.json()
        answer = await api.client.post("/containers/web/start?checkpoint=one")
        assert answer.status == 501


async def test_paths_that_docker_answers_too(tmp_path: Path) -> None:
    async with whole_api(tmp_path) as api:
        for path in ("/", "/containers/json", "/v1.50/anything"):
            assert (await api.client.options(path)).status == 200
        listed = await api.client.get("/v1.50/networks/")
        assert await listed.json() == await (await api.client.get("/networks")).json()
        info = await (await api.client.get("/info")).json()
        assert info["FirewallBackend"] == {"Driver": "nftables"}
