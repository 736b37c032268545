"""Connects containers to networks and disconnects them, also while they run (``docker network connect``)."""

import json
from dataclasses import replace

from common.errors import ForbiddenError, InvalidInputError, NotFoundError, SwarmdError
from worker.containers.assembly import Assembler, attachments_of
from worker.containers.defaults import joins_with_hostname, with_known_networks
from worker.containers.interfaces import Networks
from worker.containers.published_ports import reached_at
from worker.containers.record import Container, ContainerConfig, ContainerState
from worker.containers.registry import ContainerRegistry, LiveContainer
from worker.containers.resources import HOST, joined, joins_of
from worker.network.attachment import Join
from worker.network.builtin import BRIDGE_ID, NONE, builtin_id

NETWORKS_MAX = 64
"""Of one container."""


class NetworkConnector:
    """Changes the networks of existing containers."""

    def __init__(
        self, registry: ContainerRegistry, networks: Networks, assembler: Assembler
    ) -> None:
        self._registry, self._networks, self._assembler = registry, networks, assembler
        self._port_publisher = assembler.port_publisher

    async def connect(self, live: LiveContainer, join: Join) -> Container:
        """Connects the container to a network: at once if it runs, else at its next start.

        Raises:
            ForbiddenError: it is on it already, or it is a task's.
            InvalidInputError: it shares another's network, or is to have none; or an address cannot be.
            ConflictError: a port that it publishes there is another's.
            NotFoundError: there is no such network.
            SystemFailureError: the machine refused; all is as it was.
        """
        async with self._registry.locked(live):
            config = _changeable(live.container)
            if config.network == NONE:
                raise InvalidInputError(
                    "cannot connect to multiple networks with one of the networks in private (none) mode",
                    hint=f"disconnect it from the network {NONE} first",
                )
            return await self._change(live, with_join(config, join, runs=live.has_process))

    async def disconnect(self, live: LiveContainer, network: str) -> Container:
        """Disconnects the container from a network; after its last one, or "none", it can be connected to others.

        Raises:
            ForbiddenError: it is not on it, or it is a task's.
            SystemFailureError: the machine refused.
        """
        async with self._registry.locked(live):
            config = _changeable(live.container)
            return await self._change(live, without_join(config, network))

    async def unlink(self, live: LiveContainer, alias: str) -> Container:
        """Removes a legacy link.

        Raises:
            NotFoundError: it has no such link.
            SystemFailureError: the machine refused.
        """
        async with self._registry.locked(live):
            return await self._change(live, without_link(live.container.config, alias))

    async def renamed(self, live: LiveContainer) -> None:
        """Updates the container's name on its networks, and in links to it, after it was renamed.

        Raises:
            SystemFailureError: the machine refused.
        """
        async with self._registry.locked(live):
            if live.has_process and live.container.config.joins:
                await self._change(live, live.container.config)
        for other in self._registry.linking_to(live.container.id):
            async with other.lock:
                if self._registry.is_here(other):
                    config = _with_renamed_target(other.container.config, live.container)
                    self._registry.update(other, replace(other.container, config=config))

    async def _change(self, live: LiveContainer, config: ContainerConfig) -> Container:
        before = live.container
        if not live.has_process:
            changed = replace(before, config=config)
        else:
            changed = await self._moved(before, config)
            if reached_at(changed) != reached_at(before):
                await self._port_publisher.close(before.id)
                try:
                    changed = await self._published(changed)
                except SwarmdError:
                    moved_back = await self._moved(changed, before.config)
                    await self._record(live, await self._published(moved_back))
                    raise
        await self._record(live, changed)
        await self._registry.flush(live)
        return live.container

    async def _record(self, live: LiveContainer, changed: Container) -> None:
        """Records a change of networks without overwriting an exit that was recorded meanwhile."""
        if changed.has_process and not live.has_process:
            self._registry.update(live, replace(live.container, config=changed.config))
            await self._assembler.disconnect(changed.id)
        else:
            self._registry.update(live, changed)

    async def _moved(self, container: Container, config: ContainerConfig) -> Container:
        """Reconnects a running container to the networks of ``config``."""
        sandbox = await self._networks.attach(
            container.id,
            joins_with_hostname(config),
            name=config.name,
            present=attachments_of(container),
        )
        if not self._assembler.is_torn_down(container.id):  # it may have exited meanwhile
            self._assembler.update_etc(container, sandbox)
        return replace(
            container,
            config=with_known_networks(config, sandbox.attachments),
            attachment=sandbox.attachment,
            attachments=sandbox.attachments,
        )

    async def _published(self, container: Container) -> Container:
        return replace(container, ports=await self._port_publisher.open(container))


def with_join(config: ContainerConfig, join: Join, *, runs: bool) -> ContainerConfig:
    """The configuration with one more network; a stopped container may replace its settings for a network. Pure.

    Raises:
        ForbiddenError: it is on it already, and runs.
        InvalidInputError: it is on too many.
    """
    present = joins_of(config)
    others = tuple(one for one in present if not _is_same(one, join))
    if runs and len(others) < len(present):
        raise ForbiddenError(
            f"endpoint with name {config.name} already exists in network {join.network_name}"
        )
    if len(others) >= NETWORKS_MAX:
        raise InvalidInputError(f"a container can be connected to at most {NETWORKS_MAX} networks")
    return replace(config, joins=(*others, join), network=(*others, join)[0].network_name)


def without_join(config: ContainerConfig, network: str) -> ContainerConfig:
    """The configuration without a network, given by id or name. Pure.

    Raises:
        ForbiddenError: it is not on it.
    """
    if config.network == NONE and network in (NONE, builtin_id(NONE)):
        return replace(config, network="")
    present = joins_of(config)
    left = tuple(one for one in present if not is_of(one, network))
    if len(left) == len(present):
        raise ForbiddenError(f"container {config.name} is not connected to network {network}")
    return replace(config, joins=left, network=left[0].network_name if left else "")


def without_link(config: ContainerConfig, alias: str) -> ContainerConfig:
    """The configuration without a legacy link. Pure.

    Raises:
        NotFoundError: there is none.
    """
    bridge = next((join for join in config.joins if join.network_id == BRIDGE_ID), None)
    if bridge is None or alias not in bridge.links:
        raise NotFoundError(f"no such link: /{config.name}/{alias}")
    linked = bridge.links[alias]
    shown: list[str] = json.loads(config.host.extra.get("Links", "[]"))
    kept = [text for text in shown if _alias_of(text) != alias]
    is_linked_still = any(bridge.links.get(_alias_of(text)) == linked for text in kept)
    links = {
        name: other
        for name, other in bridge.links.items()
        if name != alias and (other != linked or is_linked_still)
    }
    extra = {key: value for key, value in config.host.extra.items() if key != "Links"}
    if kept:
        extra["Links"] = json.dumps(kept)
    changed = replace(bridge, links=links)
    joins = tuple(changed if join is bridge else join for join in config.joins)
    return replace(config, joins=joins, host=replace(config.host, extra=extra))


def _with_renamed_target(config: ContainerConfig, target: Container) -> ContainerConfig:
    """The configuration with the target's current name in the links that inspect shows."""
    aliases = {
        alias
        for join in config.joins
        if join.network_id == BRIDGE_ID
        for alias, short_id in join.links.items()
        if target.id.startswith(short_id)
    }
    shown = [
        f"{target.config.name}:{_alias_of(text)}" if _alias_of(text) in aliases else text
        for text in json.loads(config.host.extra.get("Links", "[]"))
    ]
    extra = {**config.host.extra, "Links": json.dumps(shown)} if shown else config.host.extra
    return replace(config, host=replace(config.host, extra=extra))


def _alias_of(link: str) -> str:
    """The alias in ``name:alias``, or a name alone."""
    return link.rpartition(":")[2].rpartition("/")[2]


def is_of(join: Join, network: str) -> bool:
    """Whether a join is about the network of that id or name."""
    return network in (join.network_id, join.network_name)


def _is_same(one: Join, other: Join) -> bool:
    """Whether both are about one network, by id, or by name where the id is unknown."""
    named = {other.network_id, other.network_name} - {""}
    return any(is_of(one, reference) for reference in named)


def _changeable(container: Container) -> ContainerConfig:
    config = container.config
    if container.state is ContainerState.DEAD:
        raise ForbiddenError(
            f"container {container.id} is marked for removal "
            "and cannot be connected or disconnected to the network"
        )
    if config.task_id:
        raise ForbiddenError(
            f"container {config.name} belongs to a task: update its service to change its networks"
        )
    if config.network == HOST or joined(config.network):
        raise InvalidInputError(
            "container sharing network namespace with another container or host "
            "cannot be connected to any other network"
        )
    return config
