"""The API over a leader's loops in virtual time, with simulated agents that copy the volumes of clones."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from typing import Any

from common.events import EventLog
from common.ids import id_source
from common.model.restore import AssignedRestore, RestoreProgress, RestoreStage
from common.model.stack import STACK_LABEL
from common.protocol.volume_messages import VolumeInventory
from manager.cluster.control_loop import run_together
from manager.volumes.assignments import volume_assignments
from tests.support.api_client import api_client
from tests.support.api_swarm import ApiSwarm, Json
from tests.support.fake_disks import FakeVolume
from tests.support.fake_swarm import FakeEngine, FakeManager, FakeNode
from tests.support.restoring import RestoringAgents, Swarm, is_running, names_of
from tests.support.world import World, world


@dataclass
class ClonedVolume(FakeVolume):
    clone_id: str = ""


class CopyingAgents(RestoringAgents):
    """A volume of the node is read at the end of ``fetch_seconds``. It also deletes the volumes of removed clones."""

    def reconcile(self, state, key, now, new_id):
        node = state.nodes.get(key)
        if node is not None and node.status.state.value == "ready":
            for one in volume_assignments(state, key).volumes:
                found = self.world.disks.of(key).get(one.name)
                if one.removed_clone_id and one.removed_clone_id == getattr(found, "clone_id", ""):
                    self.world.disks.remove(key, one.name)
        return super().reconcile(state, key, now, new_id)

    def _step(self, node_id: str, assigned: AssignedRestore, now: float) -> RestoreProgress:
        source, disk = assigned.source, self.world.disks.of(node_id)
        if (assigned.volume_restore_id, node_id) in self.installs:
            return RestoreProgress(stage=RestoreStage.INSTALLED)
        if error := self.errors.get(node_id):
            return RestoreProgress(error=error)
        if now - self._since.setdefault(assigned.id, now) < self.fetch_seconds:
            return RestoreProgress()
        key = source.snapshot_id or assigned.id
        if source.local:
            self.rows.setdefault(key, list(disk[source.volume].rows))
        running = filter(is_running, self.world.state.tasks_of_node(node_id))
        if not assigned.may_install or any(assigned.name in names_of(one) for one in running):
            return RestoreProgress(stage=RestoreStage.STAGED)
        if error := self.install_errors.get(assigned.name):
            return RestoreProgress(error=error)
        volume = ClonedVolume(
            created_at=now,
            rows=list(self.rows[key]),
            restore_id=assigned.volume_restore_id,
            clone_id=source.clone.id,
        )
        self.world.disks.install(node_id, assigned.name, volume)
        self.installs.append((assigned.volume_restore_id, node_id))
        return RestoreProgress(stage=RestoreStage.INSTALLED)


def _report_labels(made: World) -> None:
    plain = made.disks._inventory

    def inventory(node_id: str) -> VolumeInventory:
        disk, found = made.disks.of(node_id), plain(node_id)
        volumes = (
            replace(
                one,
                stack=one.name.rpartition("_")[0],
                clone_id=getattr(disk.get(one.name), "clone_id", ""),
            )
            for one in found.volumes
        )
        return replace(found, volumes=tuple(volumes))

    made.disks._inventory = inventory


class Site(Swarm):
    """Its methods are those of a client."""

    api: ApiSwarm

    async def call(
        self, method: str, path: str, body: Any = None, *, release: str = "", **query: str
    ) -> Any:
        """The body of a success; raises ``RefusedError`` otherwise."""
        headers = {"X-Swarmd-Release": release} if release else {}
        status, answer = await self.api.call(method, path, json=body, params=query, headers=headers)
        if status >= 400:
            raise RefusedError(f"{status} {answer}")
        return answer

    async def write_service(self, stack: str, spec: Json, release: str = "") -> None:
        spec = {**spec, "Name": f"{stack}_{spec['Name']}"}
        old = self.state.service_named(spec["Name"])
        if old is None:
            await self.call("POST", "/services/create", spec, release=release)
        else:
            path = f"/services/{old.id}/update"
            await self.call(
                "POST", path, spec, release=release, version=str(old.version), redeploy="1"
            )

    async def deploy(self, stack: str, *specs: Json, **query: str) -> str:
        """Starts and submits a release; returns its id."""
        release = (await self.call("POST", f"/swarmd/stacks/{stack}/deploy", **query))["ID"]
        for spec in specs:
            await self.write_service(stack, spec, release)
        await self.call("POST", f"/swarmd/releases/{release}/submit")
        return release

    async def clone(self, source: str = "shop", **body: Any) -> Json:
        return await self.call("POST", f"/swarmd/stacks/{source}/clone", body, id=self.new_id())

    async def read(self, clone: Json) -> Json:
        return await self.call("GET", f"/swarmd/clones/{clone['ID']}")

    async def wait(self, seconds: float, *renewed: Json) -> None:
        """Time passes while the clients of these rehearsals live."""
        while seconds > 0:
            await self.clock.advance(min(seconds, 20))
            seconds -= 20
            for clone in renewed:
                await self.call("POST", f"/swarmd/clones/{clone['ID']}/renew")
            for node_id in list(self.state.nodes):
                await self.world.poke_disks(node_id)

    def rows(self, volume: str) -> list[str] | None:
        found = (disk[volume].rows for disk in self.world.disks.disks.values() if volume in disk)
        return next(found, None)

    def parts(self, stack: str) -> set[str]:
        """The names of all that a stack has in the store and on the disks of the swarm's nodes."""
        state = self.state
        tables = (state.services, state.networks, state.secrets, state.configs)
        names = {one.spec.name for table in tables for one in table.values()}
        names |= {one.name for one in (*state.copies.values(), *state.volume_restores.values())}
        names |= {name for node_id in state.nodes for name in self.world.disks.of(node_id)}
        names |= {f"{one}_ record" for one in state.stacks}
        names |= {f"{one.stack}_ release" for one in state.releases.values()}
        return {name.removeprefix(f"{stack}_") for name in names if name.startswith(f"{stack}_")}


class RefusedError(Exception):
    """The status and the message of an error response."""


def service(
    stack: str, name: str, image: str, *, labels: Json | None = None, **container: Any
) -> Json:
    """A spec on the stack's default network; ``Name`` lacks the stack."""
    return {
        "Name": name,
        "Labels": {STACK_LABEL: stack, "swarmd.update.deadline": "60s", **(labels or {})},
        "TaskTemplate": {
            "ContainerSpec": {"Image": image, **container},
            "Networks": [{"Target": f"{stack}_default"}],
        },
    }


@asynccontextmanager
async def site(seed: int = 0) -> AsyncIterator[Site]:
    """A swarm of two nodes with all features."""
    async with world(seed=seed) as made, asyncio.TaskGroup() as group:
        await made.upgrade()
        _report_labels(made)
        found = Site(made)
        found.agents = CopyingAgents(made)
        node = FakeNode(made.clock)
        node.manager = FakeManager(made.store)
        found.api = ApiSwarm(made.clock, node, FakeEngine(), EventLog(made.clock))
        agents = group.create_task(
            run_together([found.agents], made.store, made.clock, id_source(made.rng))
        )
        try:
            async with api_client(found.api.endpoints(seed + 1000)) as found.api.client:
                for name in ("n1", "n2"):
                    await found.join(name)
                yield found
        finally:
            agents.cancel()
