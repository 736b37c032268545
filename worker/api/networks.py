"""Networks that exist on this node only, as the Engine API shows them; the managers' half answers ``/networks``."""

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from common.engine_api.filters import Filters
from common.engine_api.http import moment_of
from common.engine_api.network_request import WireIpam, WireNetwork
from common.error_codes import ErrorCode
from common.errors import (
    ConflictError,
    ForbiddenError,
    InvalidInputError,
    NotFoundError,
)
from common.model.container_spec import Driver
from common.model.engine_json import ZERO_TIME, render, rfc3339
from common.model.network import IpamOptions, Network, NetworkSpec
from common.system.lazy_import import LazyPackage
from worker.api.interfaces import ApiDependencies, NodeNetworks
from worker.api.render.endpoint import render_endpoint
from worker.containers.engine import LocalEngine
from worker.containers.resources import endpoints_of
from worker.network.builtin import BRIDGE, HOST, NONE, builtin_id

if TYPE_CHECKING:
    import worker.api.parse.joins
else:
    worker = LazyPackage("worker")

Json = dict[str, Any]


class OwnNetworks:
    """Implements ``manager.api.interfaces.OwnNetworks``."""

    def __init__(self, network: NodeNetworks, engine: LocalEngine, deps: ApiDependencies) -> None:
        self._network, self._engine = network, engine
        self._clock, self._events, self._new_id = deps.clock, deps.events, deps.new_id

    def all(self) -> list[Json]:
        """All networks of this node."""
        return [render_network(one) for one in self._network.networks()]

    def has_name(self, name: str) -> bool:
        """Whether a network of this node has this name."""
        return self._network.has_name(name)

    def find(self, reference: str) -> Json | None:
        """A network by id, name or unique prefix of an id, with its containers."""
        found = self._network.find(reference)
        if found is None:
            return None
        return {**render_network(found), "Containers": self.containers_on(found.id)}

    def containers_on(self, network_id: str) -> Json:
        """``Containers`` of a network: the running ones of this node."""
        return {
            container.id: render_endpoint(container, place)
            for container in self._engine.on_network(network_id)
            if container.has_process
            for place in endpoints_of(container)
            if place.network_id == network_id
        }

    async def create(self, wire: WireNetwork) -> str:
        """Creates a network; returns its id."""
        spec = own_spec_of(wire)
        if self.has_name(spec.name):
            raise ConflictError(
                f"network with name {spec.name} already exists", code=ErrorCode.NAME_TAKEN
            )
        made = await self._network.create(self._new_id(), spec)
        self._tell(made, "create")
        return made.id

    def overlaps(self, network_id: str) -> Sequence[str]:
        """A warning for each requested subnet of a bridge network that overlaps a route of the host."""
        return self._network.overlaps(network_id)

    async def remove(self, network_id: str) -> None:
        """Removes a network."""
        network = self._network.find(network_id)
        if network is None:
            raise NotFoundError(f"network {network_id} not found")
        await self._network.remove(network.id)
        self._tell(network, "destroy")

    async def prune(self, wanted: Filters) -> list[str]:
        """Removes unused networks that match the filters; returns their names."""
        limits = [moment_of(text, now=self._clock.now()) for text in wanted.get("until")]
        removed = []
        for network in self._network.networks():
            is_old = all(network.created_at < limit for limit in limits)
            if (
                network.id in _BUILTIN
                or network.spec.config_only
                or not is_old
                or not wanted.accepts_labels(network.spec.labels)
            ):
                continue
            if self._engine.on_network(network.id):
                continue
            try:
                await self.remove(network.id)
            except (ForbiddenError, NotFoundError):
                continue  # a container has joined it meanwhile, or it was removed
            removed.append(network.spec.name)
        return removed

    async def connect(self, network_id: str, name: str, body: Json) -> None:
        """Connects a container to a network."""
        reference, endpoint = worker.api.parse.joins.connect_of(body)
        container = self._engine.find(reference)
        own = self._network.find(network_id)
        join = worker.api.parse.joins.join_of(own.id if own else name, endpoint, self._network.find)
        if own is None:
            join = replace(join, network_id=network_id)
        await self._engine.connect(container.id, join)

    async def disconnect(self, network_id: str, name: str, body: Json) -> None:
        """Disconnects a container from a network."""
        wire = worker.api.parse.joins.disconnect_of(body)
        container = self._engine.find(wire.container)
        own = self._network.find(network_id)
        await self._engine.disconnect(container.id, own.spec.name if own else name)

    def _tell(self, network: Network, action: str) -> None:
        known = {"name": network.spec.name, "type": network.spec.driver.name}
        self._events.tell("network", action, network.id, known)


_BUILTIN = frozenset(map(builtin_id, (BRIDGE, HOST, NONE)))


def own_spec_of(wire: WireNetwork) -> NetworkSpec:
    """The specification that this node stores; the driver validates its own options.

    Raises:
        ForbiddenError: there is one such network, and no second one.
        InvalidInputError: it is for a cluster.
        NotFoundError: a driver of addresses that there is not.
    """
    driver = wire.driver or "bridge"
    if driver in (HOST, "null"):
        raise ForbiddenError(f'only one instance of "{driver}" network is allowed')
    config_from = wire.config_from.network if wire.config_from else ""
    if wire.config_only:
        _check_config_only(wire, config_from)
        driver = "null"
    if wire.scope not in ("", "local"):
        raise InvalidInputError(f"invalid scope {wire.scope!r}: must be local or swarm")
    ipam = wire.ipam or WireIpam()
    if ipam.driver not in ("", "default"):
        raise NotFoundError(f"could not find IPAM driver {ipam.driver}")
    return NetworkSpec(
        name=wire.name,
        labels=wire.labels,
        driver=Driver(name=driver, options=wire.options),
        ipv4_enabled=wire.enable_ipv4 is not False,
        ipv6_enabled=bool(wire.enable_ipv6),
        internal=wire.internal,
        attachable=wire.attachable,
        config_only=wire.config_only,
        config_from=config_from,
        ipam=IpamOptions(
            driver=Driver(name="default", options=ipam.options),
            # A client that says nothing of subnets may say so by an empty one.
            configs=tuple(config for config in ipam.config if config != type(config)()),
        ),
    )


def _check_config_only(wire: WireNetwork, config_from: str) -> None:
    if config_from:
        raise ForbiddenError(
            "a configuration network cannot depend on another configuration network"
        )
    if wire.internal or wire.attachable:
        raise ForbiddenError(
            "configuration network can only contain network specific fields. "
            "Network operator fields like [ ingress | internal | attachable | scope ] are not supported."
        )


def render_network(network: Network) -> Json:
    """Engine API ``Network``, without its containers."""
    spec = network.spec
    return {
        "Name": spec.name,
        "Id": network.id,
        "Created": rfc3339(network.created_at) if network.created_at else ZERO_TIME,
        "Scope": "local",
        "Driver": spec.driver.name,
        "EnableIPv4": spec.ipv4_enabled,
        "EnableIPv6": spec.ipv6_enabled,
        "IPAM": {
            "Driver": spec.ipam.driver.name,
            "Options": dict(spec.ipam.driver.options) or None,
            "Config": [render(config) for config in network.subnets or spec.ipam.configs],
        },
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "Ingress": False,
        "ConfigFrom": {"Network": spec.config_from},
        "ConfigOnly": spec.config_only,
        "Containers": {},
        "Options": dict(spec.driver.options),
        "Labels": dict(spec.labels),
    }
