"""A swarm network: its spec, and the subnets and VNI that the allocator assigned."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from common.labels import table
from common.model.container_spec import Driver
from common.model.fields import called
from common.model.meta import Stored

OVERLAY = "overlay"
SWARM = "swarm"
"""The scope of swarm networks."""
NODE_NETWORKS = frozenset({"bridge", "host", "none"})
"""Names of the predefined local networks."""
GATEWAY_NETWORK = "docker_gwbridge"
"""The bridge through which containers on overlay networks reach the outside."""
ENCRYPTED_OPTION = "encrypted"
"""Driver option of an overlay network whose traffic between hosts is encrypted; present with any value but "false"."""
MTU_OPTION = "com.docker.network.driver.mtu"
CHECKSUM_OPTION = table.CHECKSUM_OFFLOAD.name
"""Driver option; "off" where an uplink says that it fills in checksums within VXLAN packets and does it wrong."""


@dataclass(frozen=True, slots=True, kw_only=True)
class IpamConfig:
    """One subnet of a network (Engine API ``IPAMConfig``); texts as in CIDR notation."""

    subnet: str = ""
    """"10.0.1.0/24", "fd00:1::/64"; "" in a request: of the default pools."""
    ip_range: str = called("IPRange", default="")
    """A part of the subnet from which addresses are given by themselves."""
    gateway: str = ""
    """Without a prefix length: "10.0.1.1"."""
    auxiliary_addresses: Mapping[str, str] = field(default_factory=dict)
    """Reserved addresses by name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class IpamOptions:
    """IP address management of a network."""

    driver: Driver = field(default_factory=lambda: Driver(name="default"))
    configs: tuple[IpamConfig, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkSpec:
    """What the user asks for; it never changes."""

    name: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    driver: Driver = field(default_factory=lambda: Driver(name=OVERLAY))
    ipv4_enabled: bool = True
    ipv6_enabled: bool = False
    internal: bool = False
    """Without external access: containers are not connected to the gateway bridge for it."""
    attachable: bool = False
    """Containers that are not tasks may join it."""
    ingress: bool = False
    """It is the routing mesh's network, of which a cluster has at most one."""
    ipam: IpamOptions = field(default_factory=IpamOptions)
    config_only: bool = False
    """A configuration-only network of one node, from which others take their settings."""
    config_from: str = ""
    """The configuration-only network on each node that defines subnets and options."""
    scope: str = ""
    """As asked for. Overlay networks are the cluster's in any case, others where it is "swarm"."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Network(Stored):
    """A network of the cluster. A network of one node (bridge, macvlan of local scope) is kept by that node alone.

    One of the cluster that is no overlay is made by each node for itself; the managers keep what it is to be.
    """

    spec: NetworkSpec
    """Written by the API."""
    subnets: tuple[IpamConfig, ...] = ()
    """Written by the allocator: every subnet and gateway filled in; () until then, and where nodes say them."""
    vni: int = 0
    """VXLAN id (RFC 7348), as requested or from 4096; written by the allocator, 0 until then or without one."""
    err: str = ""
    """Why the allocator could not assign a subnet yet; "" once it has."""
    retired_subnets: tuple[str, ...] = ()
    """Subnets of ``ingress`` that overlapped a node's route, and are used last. Stored with the feature ``hosts``."""

    @property
    def is_allocated(self) -> bool:
        """Whether tasks may join it."""
        return bool(self.subnets) or bool(self.spec.config_from)

    @property
    def is_overlay(self) -> bool:
        """Whether it spans the nodes by itself, with virtual addresses for services."""
        return self.spec.driver.name == OVERLAY

    @property
    def is_of_the_cluster(self) -> bool:
        """Whether the managers keep it."""
        return self.is_overlay or self.spec.scope == SWARM

    @property
    def is_encrypted(self) -> bool:
        """Whether its traffic between hosts is encrypted."""
        options = self.spec.driver.options
        return options.get(ENCRYPTED_OPTION, "false").lower() != "false"
