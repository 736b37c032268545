"""The options of the node's network, and the paths of its files."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from common.network.addresses import AddressPool
from worker.network.ipam import DEFAULT_POOLS

SANDBOXES = "netns"


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkOptions:
    """The options of the node's network, and the paths of its files."""

    data_root: Path
    exec_root: Path
    bridge: str = "swarmd0"
    routes_for_others: bool = False
    """Whether a host that was no router before forwards more than what is containers'."""
    changes_firewalls: bool = True
    """Whether other programs' firewalls are made to let containers' packets pass."""
    pools: Sequence[AddressPool] = DEFAULT_POOLS
    resolv_conf: Path = Path("/etc/resolv.conf")

    @property
    def directory(self) -> Path:
        """What survives a reboot."""
        return self.data_root / "network"

    @property
    def namespaces(self) -> Path:
        """Files that stand for containers' namespaces."""
        return self.exec_root / SANDBOXES

    @property
    def sysctls(self) -> Path:
        """The host's settings as they were."""
        return self.directory / "sysctls.json"

    @property
    def sysctls6(self) -> Path:
        """The host's settings of IPv6 as they were."""
        return self.directory / "sysctls6.json"

    @property
    def sysctls_of_tracking(self) -> Path:
        """The host's settings of connection tracking as they were."""
        return self.directory / "sysctls-of-tracking.json"

    @property
    def sysctls_of_queues(self) -> Path:
        """The host's limit for datagram queues as it was."""
        return self.directory / "sysctls-of-queues.json"

    @property
    def sysctls_of_tcp(self) -> Path:
        """The former settings of TCP's MTU probing."""
        return self.directory / "sysctls-of-tcp.json"

    @property
    def networks(self) -> Path:
        """The networks that users have made."""
        return self.directory / "networks"

    @property
    def default_bridge(self) -> Path:
        """The default bridge's subnet."""
        return self.directory / "bridge.json"

    @property
    def default_addresses(self) -> Path:
        """The addresses of containers on the default bridge."""
        return self.directory / "addresses"

    @property
    def gateway_bridge(self) -> Path:
        """The gateway bridge's subnet, once there is one."""
        return self.directory / "gateway.json"

    @property
    def gateway_addresses(self) -> Path:
        """The addresses of containers on the gateway bridge."""
        return self.directory / "gateway"
