"""A swarm with the stacks shop and billing, and clients with credentials of each role."""

import base64
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from typing import Any

from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer
from aiohttp.typedefs import Handler

from common.access.caller import Caller
from common.access.grants import checked_rights
from common.access.permissions import CALLER
from common.engine_api.application import engine_application
from common.engine_api.endpoints import restricted
from common.features import SUPPORTED
from common.model.access import AccessRole, Rights
from common.model.stack import STACK_LABEL
from common.model.volume import VolumeCopy, VolumeFacts, VolumeMove, VolumeUser, copy_id
from common.protocol.messages import LogLine
from manager.security.policy.scope import on_node
from manager.store.changes import Update
from tests.support.api_client import Client
from tests.support.api_swarm import NOW, ApiSwarm, Json, api_swarm, task_of
from tests.support.fake_swarm import NODE_ID

ENV_VALUE, CONFIG_DATA, TOKEN, PASSWORD = "env-canary", "data-canary", "SWMTKN-canary", "nfs-canary"
CONFIG_BASE64 = base64.b64encode(CONFIG_DATA.encode()).decode()
VIEWER = Caller(name="viewer", rights=Rights(role=AccessRole.VIEW))
ADMIN = Caller(name="boss", rights=Rights(role=AccessRole.ADMIN))


def deployer(*flags: str) -> Caller:
    """A credential for the stack shop, with grants written as flags: "--allow-port 80"."""
    grants: dict[str, tuple[str, ...]] = {}
    for flag, value in (one.split() for one in flags):
        kind = flag.removeprefix("--allow").removeprefix("-") or "privilege"
        grants[kind] = (*grants.get(kind, ()), value.strip("'"))
    rights = Rights(role=AccessRole.DEPLOY, stacks=("shop",), grants=grants)
    return Caller(name="ci", rights=checked_rights(rights))


def spec(name: str = "shop_api", *, container: Mapping[str, Any] = {}, **more: Any) -> Json:
    """A service of the stack that its name begins with; ``Labels`` and ``TaskTemplate`` are merged."""
    stack = name.partition("_")[0]
    template = {"ContainerSpec": {"Image": f"{stack}-app:1", **container}}
    return {
        **more,
        "Name": name,
        "Labels": {STACK_LABEL: stack, **more.get("Labels", {})},
        "TaskTemplate": {**template, **more.get("TaskTemplate", {})},
    }


def volume(source: str, **options: Any) -> Json:
    """A container that mounts a volume."""
    return {"Mounts": [{"Source": source, "Target": "/data", "VolumeOptions": options or None}]}


@dataclass
class TwoStacks:
    """``root`` talks to the socket; ``call`` is made by ``caller``."""

    root: ApiSwarm
    caller: Caller = field(default_factory=deployer)
    ids: dict[str, str] = field(default_factory=dict)
    """Of the objects, by name."""
    client: Client = field(init=False)

    async def call(
        self, method: str, path: str, json: object = None, **more: Any
    ) -> tuple[int, Any]:
        remote = replace(self.root)
        remote.client = self.client
        return await remote.call(method, path, json=json, **more)

    async def create(self, body: Json, **more: Any) -> tuple[int, Any]:
        return await self.call("POST", "/services/create", body, **more)

    async def update(self, body: Json, query: str = "", **more: Any) -> tuple[int, Any]:
        version = self.root.service(body["Name"]).version
        path = f"/services/{body['Name']}/update?version={version}{query}"
        return await self.call("POST", path, body, **more)

    async def as_root(self, path: str, body: object = None, **more: Any) -> str:
        status, answer = await self.root.call("POST", path, json=body, **more)
        assert status < 300, answer
        return str(answer.get("ID") or answer.get("Id"))

    async def populate(self, stack: str) -> None:
        """A release with a service, its task, a job, and a network, secret, config and volume."""
        ids, labels = self.ids, {"Labels": {STACK_LABEL: stack}}
        ids[f"{stack}_release"] = await self.as_root(f"/swarmd/stacks/{stack}/deploy")
        for kind, body in (
            ("network", {"Driver": "overlay"}),
            ("secret", {"Data": "eA=="}),
            ("config", {"Data": CONFIG_BASE64}),
        ):
            name = f"{stack}_{kind}"
            ids[name] = await self.as_root(f"/{kind}s/create", {"Name": name, **labels, **body})
        container = {"Env": [f"KEY={ENV_VALUE}"], **volume(f"{stack}_data")}
        networks = {"Networks": [{"Target": f"{stack}_network"}]}
        web_spec = spec(f"{stack}_web", container=container, TaskTemplate=networks)
        job = spec(f"{stack}_job", container=container, Mode={"ReplicatedJob": {}})
        for body in (web_spec, job):
            release = {"X-Swarmd-Release": ids[f"{stack}_release"]}
            ids[body["Name"]] = await self.as_root("/services/create", body, headers=release)
        service, name = self.root.service(f"{stack}_web"), f"{stack}_data"
        task = replace(task_of(service, 1, node_id=NODE_ID), id=stack[::-1].ljust(25, "0"))
        copy = VolumeCopy(
            id=copy_id(name, NODE_ID),
            name=name,
            node_id=NODE_ID,
            users=(VolumeUser(service=service.spec.name, slot=1),),
            facts=VolumeFacts(name=name, has_data=True),
            is_created=True,
        )
        move = VolumeMove(id=stack[::-1], volumes=(name,), source_id=NODE_ID, target_id="gone")
        await self.root.add(task, copy, move)
        ids[f"{stack}_task"], ids[f"{stack}_move"] = task.id, move.id
        line = LogLine(
            task_id=task.id,
            stream="stdout",
            at=NOW,
            data=f"{stack} is up\n".encode(),
            attributes={"KEY": ENV_VALUE},
        )
        self.root.manager.logs.lines.append(line)
        self.root.events.tell("service", "create", service.id, {"name": service.spec.name})


@asynccontextmanager
async def two_stacks() -> AsyncIterator[TwoStacks]:
    """All features are enabled."""

    @web.middleware
    async def identify(request: web.Request, handler: Handler) -> web.StreamResponse:
        request[CALLER] = on_node(root.store.state, swarm.caller, NODE_ID)
        return await handler(request)

    async with api_swarm() as root:
        cluster = root.store.state.cluster()
        assert cluster is not None
        root_ca = replace(cluster.root_ca, worker_token=TOKEN, manager_token=TOKEN)
        cluster = replace(cluster, features=SUPPORTED, root_ca=root_ca, unlock_key=TOKEN)
        await root.store.propose([Update(object=cluster)])
        swarm = TwoStacks(root)
        for stack in ("shop", "billing"):
            await swarm.populate(stack)
        guarded = restricted(root.endpoints(seed=8))
        application = engine_application(guarded, server="test", middlewares=[identify])
        async with TestClient(TestServer(application)) as swarm.client:
            yield swarm
