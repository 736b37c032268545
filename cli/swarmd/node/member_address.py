"""The addresses of a new member: advertised, listening and data path; and its Raft member ID."""

import errno
import ipaddress
import random  # noqa: TID251 - only named as a type
import socket
from collections.abc import Mapping, Sequence
from dataclasses import replace

from cli.swarmd.node.address_history import HostAddresses, has_address
from cli.swarmd.node.addresses import advertised, listening, port_of, without_port
from cli.swarmd.node.member import MemberDependencies
from cli.swarmd.node.state_directory import Membership
from common.errors import ConflictError, InvalidInputError
from common.network.addresses import DEFAULT_LISTEN_ADDR
from manager.api.interfaces import AddressRequest, InitRequest, JoinRequest
from manager.raft.membership import MEMBER_ID_DIGITS


async def new_membership(
    deps: MemberDependencies, request: InitRequest | JoinRequest, cluster_id: str, node_id: str
) -> Membership:
    """A membership with the addresses of the request and a new Raft member ID.

    Raises:
        InvalidInputError: an invalid address, or several to choose from.
    """
    own = await deps.addresses()
    host, port = listening(request.listen_addr, own)
    membership = Membership(
        node_id=node_id,
        cluster_id=cluster_id,
        member_id=new_member_id(deps.rng),
        address=advertised(request.advertise_addr, own),
        port=port_of(request.advertise_addr, port),
        listen_host=host,
        listen_port=port,
        data_path_address=_data_path_address(request, own),
    )
    return _with_ipv6_listener(membership)


def _with_ipv6_listener(membership: Membership) -> Membership:
    """As with Docker, the default listen address covers an advertised IPv6 address. ``::`` accepts both families."""
    if ":" in membership.address and membership.listen_host == without_port(DEFAULT_LISTEN_ADDR):
        return replace(membership, listen_host="::")
    return membership


def _data_path_address(request: InitRequest | JoinRequest, own: Mapping[str, Sequence[str]]) -> str:
    """``--data-path-addr``, otherwise ``--advertise-addr``, as with Docker."""
    asked = request.data_path_addr or request.advertise_addr
    return advertised(asked, own) if asked else ""


def readdressed(before: Membership, request: AddressRequest, own: HostAddresses) -> Membership:
    """The membership after ``swarm set-address``. Addresses that were the advertised one change with it.

    Raises:
        InvalidInputError: an invalid address, or a listen address that this machine does not have.
    """
    after = before
    if request.advertise_addr:
        address = advertised(request.advertise_addr, own)
        after = replace(after, address=address)
        if before.data_path_address in {"", before.address}:
            after = replace(after, data_path_address=address)
        if before.listen_host == before.address and has_address(own, address):
            after = replace(after, listen_host=address)
    if request.data_path_addr:
        after = replace(after, data_path_address=advertised(request.data_path_addr, own))
    if request.listen_addr:
        host, _ = listening(request.listen_addr, own)
        parsed = ipaddress.ip_address(host)
        if not (parsed.is_unspecified or parsed.is_loopback or has_address(own, host)):
            raise InvalidInputError(f"listen address {host} is not an address of this machine")
        port = port_of(request.listen_addr, before.listen_port)
        after = replace(after, listen_host=host, listen_port=port)
        if before.port == before.listen_port:
            after = replace(after, port=port)
    return _with_ipv6_listener(replace(after, port=port_of(request.advertise_addr, after.port)))


def refuse_taken_port(port: int) -> None:
    """Refuses a data path port that is in use: VXLAN needs it, and firewall rules would break its present user.

    Raises:
        ConflictError: another program or VXLAN device uses the port on this host.
    """
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.setsockopt(
            socket.SOL_SOCKET, socket.SO_REUSEADDR, 1
        )  # a concurrent probe is no conflict
        try:
            probe.bind(("", port))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            raise ConflictError(
                f"UDP port {port}, needed for overlay networks, is already in use on this "
                "host, possibly by Docker Swarm",
                hint=f"choose another port: --data-path-port {port + 1}",
            ) from None


def new_member_id(rng: random.Random) -> str:
    """A Raft member ID that was never used before."""
    return f"{rng.getrandbits(4 * MEMBER_ID_DIGITS):0{MEMBER_ID_DIGITS}x}"


async def with_new_address(
    deps: MemberDependencies, before: Membership, request: InitRequest
) -> Membership:
    """The membership with the request's addresses, if it has any.

    Raises:
        InvalidInputError: an invalid address.
    """
    has_listen_addr = request.listen_addr != DEFAULT_LISTEN_ADDR
    if not (request.advertise_addr or request.data_path_addr or has_listen_addr):
        return before
    own, after = await deps.addresses(), before
    if has_listen_addr:
        host, port = listening(request.listen_addr, own)
        after = replace(after, listen_host=host, listen_port=port, port=port)
    if request.advertise_addr or request.data_path_addr:
        after = replace(after, data_path_address=_data_path_address(request, own))
    if request.advertise_addr:
        address = advertised(request.advertise_addr, own)
        after = replace(after, address=address, port=port_of(request.advertise_addr, after.port))
    return _with_ipv6_listener(after)
