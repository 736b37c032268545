"""The MTU of routes. Unlike that of a link, it limits only what is sent."""

import socket
from collections.abc import Iterator

from worker.kernel.net.links import RTMSG
from worker.kernel.net.netlink_socket import (
    NLM_F_REPLACE,
    Message,
    NetlinkSocket,
    attribute,
    attributes,
    nested,
    u32,
    u32_of,
)

_RTM_NEWROUTE, _RTM_GETROUTE = 24, 26
_RTA_DST, _RTA_OIF, _RTA_METRICS = 1, 4, 8
_RTAX_LOCK, _RTAX_MTU = 1, 2
_RTPROT_KERNEL, _RTPROT_STATIC, _RTN_UNICAST = 2, 4, 1
_RTNH_F_ONLINK, _RTM_F_CLONED = 4, 0x200


def set_route_mtu(kernel: NetlinkSocket, index: int, mtu: int, *, locks: bool = False) -> None:
    """Limits the routes that the kernel or swarmd has created for a link; 0 removes the limit.

    With ``locks``, the kernel learns no smaller path MTU for them.
    """
    requests = []
    for head, route in _routes(kernel, index):
        if u32_of(attributes(route.pop(_RTA_METRICS, b"")).get(_RTAX_MTU)) != mtu:
            # Without the lock, IPv6 would raise it together with the MTU of the link.
            lock = u32(_RTAX_LOCK, 1 << _RTAX_MTU) if locks or head[0] == socket.AF_INET6 else b""
            body = b"".join(attribute(key, value) for key, value in route.items())
            metrics = nested(_RTA_METRICS, lock, u32(_RTAX_MTU, mtu)) if mtu else b""
            requests.append(Message(_RTM_NEWROUTE, head + body + metrics, NLM_F_REPLACE))
    kernel.run(requests)


def inherited_metrics(kernel: NetlinkSocket, index: int) -> bytes:
    """The attribute that gives a new route the limit of the link's subnet route."""
    subnet = next((route for _, route in _routes(kernel, index) if _RTA_DST in route), {})
    return attribute(_RTA_METRICS, subnet[_RTA_METRICS]) if _RTA_METRICS in subnet else b""


def _routes(kernel: NetlinkSocket, index: int) -> Iterator[tuple[bytes, dict[int, bytes]]]:
    for body in kernel.dump(Message(_RTM_GETROUTE, bytes(RTMSG.size))):
        family, *head, protocol, scope, kind, flags = RTMSG.unpack_from(body)
        route = dict(attributes(body, RTMSG.size))
        if (
            u32_of(route.get(_RTA_OIF)) == index
            and kind == _RTN_UNICAST
            and protocol in (_RTPROT_KERNEL, _RTPROT_STATIC)
            and not flags & _RTM_F_CLONED
            # Every link has this prefix, so the route of another one might be replaced.
            and (family, route.get(_RTA_DST, b"")[:2]) != (socket.AF_INET6, b"\xfe\x80")
        ):
            yield RTMSG.pack(family, *head, protocol, scope, kind, flags & _RTNH_F_ONLINK), route
