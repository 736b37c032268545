"""Detects sysctls that disable IPv6 in a container. As in Docker, its interface then gets no IPv6 address."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from common.network.driver_options import SYSCTLS_OPTION

_INTERFACE_SYSCTL: Final = "net.ipv6.conf.IFNAME.disable_ipv6"
WITHOUT_IPV6: Final[Mapping[str, str]] = MappingProxyType(
    {SYSCTLS_OPTION: f"{_INTERFACE_SYSCTL}=1"}
)
"""The driver options of an endpoint with IPv6 disabled."""


def disables_ipv6(
    sysctls: Mapping[str, str], driver_opts: Mapping[str, str] = MappingProxyType({})
) -> bool:
    """Whether the container's sysctls, or the driver options of one endpoint, disable IPv6."""
    values = [
        sysctls.get(f"net.ipv6.conf.{scope}.disable_ipv6", "0") for scope in ("all", "default")
    ]
    settings = (text.partition("=") for text in driver_opts.get(SYSCTLS_OPTION, "").split(","))
    values += [value for name, _, value in settings if name.lower() == _INTERFACE_SYSCTL.lower()][
        -1:
    ]
    return any(value.strip() != "0" for value in values)
