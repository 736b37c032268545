"""Determines which networks of the cluster a service and its tasks are attached to."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from common.model.endpoint import EndpointMode, EndpointSpec, PublishMode
from common.model.network import Network
from common.model.service import Service, ServiceSpec
from common.model.task import NetworkAttachmentConfig
from common.routes.labels import plain_routes

NO_INGRESS = "no ingress network exists: one is required to publish ports on every node"
_HOST = "host"
_NO_ENDPOINT = EndpointSpec()


class NetworkMissingError(Exception):
    """A network does not exist or has no subnet yet: a sentence for the user."""

    def __init__(self, text: str, network_id: str = "") -> None:
        super().__init__(text)
        self.network_id = network_id
        """The network to wait for; "" if it does not exist."""


@dataclass(frozen=True, slots=True)
class AttachedNetwork:
    """A network that a service is attached to, with the options of the attachment."""

    network: Network
    config: NetworkAttachmentConfig


def networks_of_spec(
    spec: ServiceSpec,
    networks: Mapping[str, Network],
    ingress: Network | None,
    *,
    awaits_ingress: bool = False,
) -> Sequence[AttachedNetwork]:
    """The cluster networks of a service's tasks, the ingress network first.

    While a cluster ``awaits_ingress``, tasks without other networks publish their ports without it.

    Raises:
        NetworkMissingError: one of them cannot be joined yet.
    """
    requested = spec.task_template.networks or spec.networks
    if not uses_ingress(spec):
        return attached_networks(requested, networks)
    if ingress is None:
        if awaits_ingress and not attached_networks(requested, networks):
            return ()
        raise NetworkMissingError(NO_INGRESS)
    first = AttachedNetwork(_ready(ingress), NetworkAttachmentConfig(target=ingress.id))
    return [first, *attached_networks(requested, networks, {ingress.id})]


def attached_networks(
    requested: Sequence[NetworkAttachmentConfig],
    networks: Mapping[str, Network],
    known: set[str] | None = None,
) -> Sequence[AttachedNetwork]:
    """The requested networks that belong to the cluster, each once; the others are node-local.

    Raises:
        NetworkMissingError: one of them has no subnet yet.
    """
    seen = set(known or ())
    found = []
    for config in requested:
        network = networks.get(config.target)
        if network is not None and network.id not in seen:
            seen.add(network.id)
            found.append(AttachedNetwork(_ready(network), config))
    return found


def uses_ingress(spec: ServiceSpec) -> bool:
    """Whether the service has routes, or ports in the routing mesh: not with host networking."""
    requested = spec.endpoint_spec or _NO_ENDPOINT
    has_ports = any(port.publish_mode == PublishMode.INGRESS for port in requested.ports)
    if not has_ports and not plain_routes(spec.labels):
        return False
    return all(config.target != _HOST for config in spec.task_template.networks or spec.networks)


def wants_virtual_ips(spec: ServiceSpec) -> bool:
    """Whether the service has virtual IPs (endpoint mode ``vip``)."""
    return (spec.endpoint_spec or _NO_ENDPOINT).mode == EndpointMode.VIP


def lacks_virtual_ips(
    service: Service, networks: Mapping[str, Network], ingress: Network | None
) -> bool:
    """Whether the service is about to get a virtual IP that it lacks."""
    try:
        attached = networks_of_spec(service.spec, networks, ingress)
    except NetworkMissingError:
        return False
    has = {one.network_id for one in service.endpoint.virtual_ips}
    return wants_virtual_ips(service.spec) and any(
        join.network.is_overlay and join.network.id not in has for join in attached
    )


def _ready(network: Network) -> Network:
    if not network.is_allocated:
        reason = f": {network.err}" if network.err else ""
        text = f"network {network.spec.name} has no subnet yet{reason}"
        raise NetworkMissingError(text, network.id)
    return network
