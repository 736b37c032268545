"""Identifies the sender of a request for the audit log."""

import socket
import struct
from typing import Final

from aiohttp import web

from common.access.permissions import CALLER, CLAIMED_NAME
from common.pki.identity import credential_id_in
from manager.security.audit.record import Client, bounded

ANONYMOUS: Final = "anonymous"
LOCAL: Final = "local"
_PEER_CREDENTIALS: Final = struct.Struct("iII")
"""``struct ucred``: pid, uid, gid."""


def is_tunnel(request: web.Request) -> bool:
    """Whether another manager has forwarded the request: it arrives on a socket pair, which has no name."""
    return request.protocol.sockname == ""


def peer_of(request: web.Request, *, on_api_port: bool) -> Client:
    """What the connection says about its client. Call it while the connection is open."""
    address = request.remote or ""
    transport = request.transport
    if transport is None or transport.is_closing():
        return Client(ANONYMOUS, address) if on_api_port else Client("(disconnected)", address)
    if not address:
        data = transport.get_extra_info("socket").getsockopt(
            socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER_CREDENTIALS.size
        )
        return Client(LOCAL, f"uid={_PEER_CREDENTIALS.unpack(data)[1]}")
    certificate = transport.get_extra_info("peercert") or {}
    credential_id = credential_id_in(certificate)
    if on_api_port or credential_id or not certificate:
        return Client(ANONYMOUS, address, bounded(credential_id))
    subject = dict(pair for part in certificate.get("subject", ()) for pair in part)
    return Client(bounded(f"CN={subject.get('commonName', '')}"), address)


def client_of(request: web.Request, peer: Client) -> Client:
    """The peer, with the credential that authentication has found."""
    if peer.who == LOCAL:
        return peer
    if (caller := request.get(CALLER)) is not None:
        return Client(caller.name, peer.source, caller.credential_id, caller.claims)
    claimed = request.get(CLAIMED_NAME)
    return peer._replace(who=bounded(claimed)) if claimed else peer
