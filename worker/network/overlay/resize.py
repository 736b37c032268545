"""Changes the MTU of running containers.

A link drops received frames above its MTU. So during a switch of the encryption, links keep the larger MTU, and routes
limit what is sent. Open TCP connections follow their route at once.
"""

import logging
from pathlib import Path

from worker.kernel.net import vxlan
from worker.kernel.net.netlink_socket import NetlinkSocket
from worker.kernel.net.netns import NetworkNamespace
from worker.kernel.net.route_mtu import set_route_mtu
from worker.network.bridge_driver import link_name
from worker.network.overlay.plan import Plan

log = logging.getLogger(__name__)


def _resize_pair(inside: NetlinkSocket, port: vxlan.Found, peer: NetlinkSocket, plan: Plan) -> None:
    """Applies the plan to a port of the bridge, and to its other end in the namespace of ``peer``."""
    if plan.route_mtu:
        set_route_mtu(peer, port.peer, plan.route_mtu)
    if port.mtu != plan.mtu:
        vxlan.set_mtu(peer, port.peer, plan.mtu)
        vxlan.set_mtu(inside, port.index, plan.mtu)
    if not plan.route_mtu:
        set_route_mtu(peer, port.peer, 0)


def resize_containers(inside: NetlinkSocket, sandboxes: Path, plan: Plan) -> None:
    """Applies the plan to all containers of a segment."""
    ports = vxlan.links(inside)
    for path in sandboxes.glob("*"):
        if port := ports.get(link_name(path.name)):
            try:
                with NetworkNamespace(path) as sandbox:
                    _resize_pair(inside, port, sandbox.socket, plan)
            except OSError as error:
                # A container with NET_ADMIN can cause this, and must not break the network for others.
                log.warning("cannot change the MTU", extra={"container": path.name, "error": error})
