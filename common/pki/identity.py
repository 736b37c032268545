"""The identity of a TLS peer: node id, role and cluster id in its certificate."""

import asyncio
import math
import ssl
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import chain
from typing import Any, Final

from common.errors import UnauthorizedError
from common.model.node import Role

UNIT_OF_ROLE: Final[Mapping[Role, str]] = {
    Role.MANAGER: "swarm-manager",
    Role.WORKER: "swarm-worker",
}
"""The organizational unit of a node certificate, which is also a subject alternative name, so that TLS verifies it."""
MANAGER_NAME: Final = UNIT_OF_ROLE[Role.MANAGER]
"""The ``server_hostname`` for connections to managers: the handshake fails with any other peer."""
ROLE_OF_UNIT: Final[Mapping[str, Role]] = {unit: role for role, unit in UNIT_OF_ROLE.items()}
CREDENTIAL_UNIT: Final = "swarm-credential"
"""The organizational unit of a credential's certificate."""
_NODE_ID, _UNIT, _CLUSTER_ID = "commonName", "organizationalUnitName", "organizationName"


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerIdentity:
    """A node that has authenticated with a certificate of the swarm."""

    node_id: str
    role: Role
    cluster_id: str


def peer_of(transport: asyncio.BaseTransport | None) -> PeerIdentity | None:
    """The identity of the peer; None if it has no certificate.

    Raises:
        UnauthorizedError: the certificate is valid, but not a node's.
    """
    tls = transport.get_extra_info("ssl_object") if transport is not None else None
    certificate = tls.getpeercert() if tls is not None else None
    return identity_in(certificate) if certificate else None


def expiry_of(transport: asyncio.BaseTransport | None) -> float:
    """When the peer's certificate expires; infinity if it has none."""
    tls = transport.get_extra_info("ssl_object") if transport is not None else None
    certificate = tls.getpeercert() if tls is not None else None
    return ssl.cert_time_to_seconds(certificate["notAfter"]) if certificate else math.inf


def identity_in(certificate: Mapping[str, Any]) -> PeerIdentity:
    """The identity in a certificate as ``ssl.SSLObject.getpeercert`` gives it.

    Raises:
        UnauthorizedError: its subject is not exactly one node id, one role and one cluster.
    """
    named: dict[str, str] = {}
    for part in certificate.get("subject", ()):
        for kind, value in part:
            if kind in named:
                raise UnauthorizedError(f"the certificate contains {kind} more than once")
            named[kind] = value
    role = ROLE_OF_UNIT.get(named.get(_UNIT, ""))
    node_id, cluster_id = named.get(_NODE_ID, ""), named.get(_CLUSTER_ID, "")
    if role is None or not node_id or not cluster_id:
        raise UnauthorizedError("not a node certificate")
    return PeerIdentity(node_id=node_id, role=role, cluster_id=cluster_id)


def credential_id_in(certificate: Mapping[str, Any]) -> str:
    """The id of the credential in a certificate as ``getpeercert`` gives it; "" for any other certificate."""
    named: dict[str, str] = dict(chain.from_iterable(certificate.get("subject", ())))
    return named.get(_NODE_ID, "") if named.get(_UNIT) == CREDENTIAL_UNIT else ""
