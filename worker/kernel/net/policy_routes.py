"""Policy routing: packets with a mark use a routing table of their own."""

import errno
import ipaddress
import socket
import struct

from worker.kernel.net.netlink_socket import (
    NLM_F_CREATE,
    NLM_F_EXCL,
    NLM_F_REPLACE,
    Message,
    NetlinkSocket,
    attribute,
    u32,
)
from worker.kernel.net.route_mtu import inherited_metrics

_RTM_NEWROUTE, _RTM_NEWRULE = 24, 32
_RULE = struct.Struct("=BBBBBBBBI")
"""struct fib_rule_hdr: family, two prefix lengths, TOS, table, two reserved, action, flags."""
_ROUTE = struct.Struct("=BBBBBBBBI")
"""struct rtmsg: family, two prefix lengths, TOS, table, protocol, scope, type, flags."""
_FRA_PRIORITY, _FRA_FWMARK, _FRA_TABLE, _FRA_FWMASK = 6, 10, 15, 16
_TO_TABLE = 1
_RTA_OIF, _RTA_GATEWAY, _RTA_TABLE = 4, 5, 15
_PROTO_STATIC, _SCOPE_UNIVERSE, _UNICAST, _ONLINK = 4, 0, 1, 4


def lead_marked(inside: NetlinkSocket, *, mark: int, mask: int, table: int, priority: int) -> None:
    """Packets of IPv4 with that mark are routed by that table; the rule is made once."""
    body = (
        _RULE.pack(socket.AF_INET, 0, 0, 0, 0, 0, 0, _TO_TABLE, 0)
        + u32(_FRA_PRIORITY, priority)
        + u32(_FRA_FWMARK, mark)
        + u32(_FRA_FWMASK, mask)
        + u32(_FRA_TABLE, table)
    )
    inside.run([Message(_RTM_NEWRULE, body, NLM_F_CREATE | NLM_F_EXCL)], ignored=(errno.EEXIST,))


def default_route(
    inside: NetlinkSocket, index: int, gateway: ipaddress.IPv4Address, table: int
) -> None:
    """Sets the table's default route. The gateway is treated as on-link."""
    body = (
        _ROUTE.pack(socket.AF_INET, 0, 0, 0, 0, _PROTO_STATIC, _SCOPE_UNIVERSE, _UNICAST, _ONLINK)
        + u32(_RTA_TABLE, table)
        + u32(_RTA_OIF, index)
        + attribute(_RTA_GATEWAY, gateway.packed)
        + inherited_metrics(inside, index)
    )
    inside.run([Message(_RTM_NEWROUTE, body, NLM_F_CREATE | NLM_F_REPLACE)])
