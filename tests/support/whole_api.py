"""Both halves of the Engine API in one application, over fakes, with one object of each kind."""

import base64
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from common.engine_api.endpoints import Endpoint
from tests.support.api_client import Client, api_client
from tests.support.api_swarm import ApiSwarm, api_swarm, task_of
from tests.support.local_node import Node, local_node

DATA = base64.b64encode(b"data").decode()


@dataclass
class WholeApi:
    client: Client
    endpoints: list[Endpoint]
    swarm: ApiSwarm
    node: Node
    references: dict[str, str]
    """An existing object, by the first part of its endpoints' paths."""

    def path(self, template: str) -> str:
        """The path of an endpoint, about the existing object of its kind."""
        reference = self.references.get(template.removeprefix("/swarmd").split("/")[1], "none")
        parts = (reference if part.startswith("{") else part for part in template.split("/"))
        return "/".join(parts)


@asynccontextmanager
async def whole_api(root: Path) -> AsyncIterator[WholeApi]:
    async with api_swarm() as swarm, local_node(root) as node:
        swarm.engine.own_networks = node.networks  # type: ignore[assignment]  # the real ones
        endpoints = [*swarm.endpoints(), *node.endpoints]
        await node.load()
        await swarm.create()
        task = task_of(swarm.service(), 1)
        await swarm.add(task)
        references = {
            "containers": await node.run("web"),
            "images": "hello:1",
            "services": "web",
            "tasks": task.id,
            "nodes": swarm.node.node_id,
        }
        async with api_client(endpoints) as client:
            for kind, more in (
                ("secrets", {"Data": DATA}),
                ("configs", {"Data": DATA}),
                ("networks", {"Driver": "overlay"}),
                ("volumes", {}),
            ):
                answer = await client.post(f"/{kind}/create", json={"Name": "one", **more})
                assert answer.status == 201, await answer.text()
                references[kind] = "one"
            yield WholeApi(client, endpoints, swarm, node, references)


def with_field(body: Any, path: str, value: object) -> Any:
    """A copy of JSON with a value at a path such as ``Ports[].Name``; ``[]`` is the first element."""
    if not path:
        return value
    if path.startswith("[]"):
        return [with_field(body[0] if body else None, path[2:].lstrip("."), value)]
    key = re.split(r"[.\[]", path)[0]
    inner = with_field((body or {}).get(key), path[len(key) :].lstrip("."), value)
    return {**(body or {}), key: inner}


def field_of(body: Any, path: str) -> Any:
    """The value at such a path."""
    for key in re.findall(r"\w+|\[\]", path):
        body = body[0] if key == "[]" else {name.lower(): body[name] for name in body}[key.lower()]
    return body


_LOGS = "follow stdout stderr since timestamps tail"
_ATTACH = "detachKeys logs stream stdin stdout stderr"
QUERY_PARAMETERS = {
    "GET /containers/json": "all limit size filters",
    "POST /containers/create": "name platform",
    "GET /containers/{id}/json": "size",
    "GET /containers/{id}/top": "ps_args",
    "GET /containers/{id}/logs": f"{_LOGS} until",
    "GET /containers/{id}/stats": "stream one-shot",
    "POST /containers/{id}/resize": "h w",
    "POST /containers/{id}/start": "detachKeys checkpoint checkpoint-dir",
    "POST /containers/{id}/stop": "signal t",
    "POST /containers/{id}/restart": "signal t",
    "POST /containers/{id}/kill": "signal",
    "POST /containers/{id}/rename": "name",
    "POST /containers/{id}/attach": _ATTACH,
    "GET /containers/{id}/attach/ws": _ATTACH,
    "POST /containers/{id}/wait": "condition",
    "DELETE /containers/{id}": "v force link",
    "HEAD /containers/{id}/archive": "path",
    "GET /containers/{id}/archive": "path",
    "PUT /containers/{id}/archive": "path noOverwriteDirNonDir copyUIDGID",
    "POST /containers/prune": "filters",
    "GET /images/json": "all filters shared-size digests manifests",
    "POST /build/prune": "keep-storage reserved-space max-used-space min-free-space all filters",
    "POST /images/create": "fromImage fromSrc repo tag message changes platform",
    "GET /images/{name}/json": "manifests platform",
    "GET /images/{name}/history": "platform",
    "POST /images/{name}/push": "tag platform",
    "POST /images/{name}/tag": "repo tag",
    "DELETE /images/{name}": "force noprune platforms",
    "GET /images/search": "term limit filters",
    "POST /images/prune": "filters",
    "POST /commit": "container repo tag comment author pause changes",
    "GET /events": "since until filters",
    "GET /system/df": "type",
    "GET /images/{name}/get": "platform",
    "GET /images/get": "names platform",
    "POST /images/load": "quiet platform",
    "POST /exec/{id}/resize": "h w",
    "GET /volumes": "filters",
    "DELETE /volumes/{name}": "force",
    "POST /volumes/prune": "filters",
    "GET /networks": "filters",
    "GET /networks/{id}": "verbose scope",
    "POST /networks/prune": "filters",
    "GET /nodes": "filters",
    "DELETE /nodes/{id}": "force",
    "POST /nodes/{id}/update": "version",
    "POST /swarm/leave": "force",
    "POST /swarm/update": "version rotateWorkerToken rotateManagerToken rotateManagerUnlockKey",
    "GET /services": "filters status",
    "GET /services/{id}": "insertDefaults",
    "POST /services/{id}/update": "version registryAuthFrom rollback",
    "GET /services/{id}/logs": f"{_LOGS} details",
    "GET /tasks": "filters",
    "GET /tasks/{id}/logs": f"{_LOGS} details",
    "GET /secrets": "filters",
    "POST /secrets/{id}/update": "version",
    "GET /configs": "filters",
    "POST /configs/{id}/update": "version",
    "GET /plugins": "filters",
}
"""Those of the Engine API 1.50, by endpoint; ``POST /build`` has its own tests."""
