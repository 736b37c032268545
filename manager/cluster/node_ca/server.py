"""``/ca/*``: the root certificate, and a node's first certificate in exchange for a join token."""

import asyncio
import hashlib
import logging
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Final

from aiohttp import web

from common.cluster_listener import Access, Caller, ClusterEndpoint, read_json_body
from common.engine_api.http import json_response
from common.errors import (
    ConflictError,
    ForbiddenError,
    UnavailableError,
)
from common.features import MESH
from common.ids import ID_LENGTH
from common.model.cluster import Cluster, RootCa, traffic_of
from common.model.engine_json import parse
from common.model.node import (
    Availability,
    Node,
    NodeDescription,
    NodeSpec,
    NodeState,
    NodeStatus,
    Role,
)
from common.pki.identity import PeerIdentity
from common.pki.tokens import TOKEN_CHARACTERS_MAX, is_same_token
from common.system.clock import Clock
from manager.cluster.features import manager_refusal
from manager.cluster.node_ca.removed_nodes import is_removed
from manager.cluster.node_ca.renewals import RENEW, Renewals
from manager.cluster.node_ca.roots import ca_cluster, sign_certificate
from manager.cluster.rate_limit import CERTIFICATES_BURST, CERTIFICATES_PER_SECOND, TokenBucket
from manager.store.changes import Create
from manager.store.state import State
from manager.store.store import Store

ISSUES_MAX: Final = 16
"""Concurrent requests; further ones are refused with a hint to try again."""
ADDRESS_CHARACTERS_MAX: Final = 64

log = logging.getLogger("swarmd.ca")
INVALID_TOKEN: Final = "A valid join token is necessary to join this cluster"  # noqa: S105 - a sentence
_ALPHABET: Final = "0123456789abcdefghijklmnopqrstuvwxyz"


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateRequest:
    """The body of ``POST /ca/certificate``."""

    token: str = field(default="", repr=False)
    request: str = ""
    """A certificate signing request in PEM; only its key is used."""
    address: str = ""
    """The address at which other nodes reach the node."""
    availability: Availability = Availability.ACTIVE
    description: NodeDescription = field(default_factory=NodeDescription)
    features: tuple[str, ...] = ()
    """What the node's release supports; 0.1.0 sends none."""
    can_encrypt: bool = False
    data_path_address: str = ""
    source_addresses: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Issued:
    """The response to ``POST /ca/certificate``."""

    node_id: str
    cluster_id: str
    role: Role
    certificate: str
    """In PEM."""


class CaServer:
    """Serves the certificate authority on any manager; new nodes are created through the store."""

    def __init__(
        self, store: Store, clock: Clock, is_member: Callable[[str], bool] = lambda _: False
    ) -> None:
        """``is_member``: whether the node runs a manager, as far as this one knows."""
        self._store, self._clock = store, clock
        self._renewals = Renewals(store, clock, is_member)
        self._limit = TokenBucket(CERTIFICATES_BURST, CERTIFICATES_PER_SECOND)
        self._issuing = 0

    def endpoints(self) -> list[ClusterEndpoint]:
        """The endpoints for the cluster listener."""
        return [
            ClusterEndpoint(
                method="GET", path="/ca/root", access=Access.ANYONE, handler=self._root
            ),
            ClusterEndpoint(
                method="POST",
                path="/ca/certificate",
                access=Access.ANYONE,
                handler=self._certificate,
            ),
            ClusterEndpoint(
                method="POST", path=RENEW, access=Access.NODE, handler=self._renewals.serve
            ),
        ]

    async def _root(self, _request: web.Request, _caller: Caller) -> web.Response:
        root = ca_cluster(self._store.state).root_ca.certificate
        return web.Response(body=root, content_type="application/x-pem-file")

    async def _certificate(self, request: web.Request, caller: Caller) -> web.Response:
        requested = parse(CertificateRequest, await read_json_body(request), "the request")
        issued = await self.issue(requested, caller.address)
        return json_response(
            {
                "NodeID": issued.node_id,
                "ClusterID": issued.cluster_id,
                "Role": issued.role.value,
                "Certificate": issued.certificate,
                "Warnings": join_warnings(self._store.state, requested, caller.address),
            }
        )

    async def issue(self, requested: CertificateRequest, caller: str) -> Issued:
        """Creates the node, unless an earlier request with the same key did, and issues its certificate.

        Raises:
            ForbiddenError: the token is not one of this cluster's, or is for another role than the node has.
            InvalidInputError: the certificate request is none.
            UnavailableError: too many ask at once, or no manager leads.
        """
        cluster = ca_cluster(self._store.state)
        if len(requested.token) > TOKEN_CHARACTERS_MAX:
            raise ForbiddenError(INVALID_TOKEN)
        try:
            role = role_of_token(requested.token, cluster.root_ca)
        except ForbiddenError:
            log.warning("rejected a join request with an invalid token", extra={"client": caller})
            raise
        if self._issuing >= ISSUES_MAX or not self._limit.take(self._clock.monotonic()):
            raise UnavailableError("too many nodes are joining at once", hint="try again")
        self._issuing += 1
        try:
            return await self._issue(requested, cluster, role)
        finally:
            self._issuing -= 1

    async def _issue(self, requested: CertificateRequest, cluster: Cluster, role: Role) -> Issued:
        # in a thread: the first call loads the cryptography library, which takes far longer than signing
        public_key = await asyncio.to_thread(_requested_key, requested.request.encode())
        node_id = node_id_for(cluster.id, public_key)
        await self._have_node(node_id, role, requested)
        subject = PeerIdentity(node_id=node_id, role=role, cluster_id=cluster.id)
        cluster = ca_cluster(self._store.state)  # a rotation may have begun meanwhile
        certificate = await asyncio.to_thread(
            sign_certificate, cluster, requested.request.encode(), subject, self._clock.now()
        )
        log.info("issued a certificate", extra={"node": node_id, "role": role.value})
        return Issued(
            node_id=node_id,
            cluster_id=cluster.id,
            role=role,
            certificate=certificate.decode(),
        )

    async def _have_node(self, node_id: str, role: Role, requested: CertificateRequest) -> None:
        """Creates the node if it does not exist.

        Raises:
            ForbiddenError: the node exists with another role, the token is no longer valid, or the node's release is
                too old for a manager, or it cannot encrypt its traffic as the swarm does.
        """
        await self._store.up_to_date()
        if role_of_token(requested.token, ca_cluster(self._store.state).root_ca) is not role:
            raise ForbiddenError(
                INVALID_TOKEN
            )  # the token was rotated, which this manager did not know yet
        if is_removed(ca_cluster(self._store.state), node_id):
            raise ForbiddenError(
                f"node {node_id} was removed from this swarm", hint="join with a new key"
            )
        if role is Role.MANAGER:
            name = requested.description.hostname or node_id
            if reason := manager_refusal(self._store.state.cluster(), name, requested.features):
                raise ForbiddenError(reason)
        check_encryption(self._store.state, requested)
        if node_id not in self._store.state.nodes:
            try:
                await self._store.propose([Create(object=_new_node(node_id, role, requested))])
            except ConflictError:
                await self._store.up_to_date()  # another manager handled the same request
        node = self._store.state.nodes.get(node_id)
        if node is None:
            raise UnavailableError("the node was removed during the request")
        if node.spec.role is not role:
            raise ForbiddenError(f"node {node_id} is already a {node.spec.role}")


def check_encryption(state: State, requested: CertificateRequest) -> None:
    """Raises ``ForbiddenError`` if the node would get tasks that reach nothing."""
    traffic = traffic_of(state.cluster())
    if (traffic.encrypts or traffic.is_switching) and not requested.can_encrypt:
        is_current = MESH in requested.features
        remedy = "install wireguard-go, and restart swarmd" if is_current else "upgrade swarmd"
        raise ForbiddenError(f"this swarm encrypts all traffic, and this host cannot: {remedy}")


def join_warnings(state: State, requested: CertificateRequest, caller: str) -> list[str]:
    """For the user who joins the node."""
    from manager.cluster.traffic.exposure import REMEDY, exposure, has_clear_text  # noqa: PLC0415 - only for a join

    text = exposure(
        observed=caller,
        advertised=requested.address,
        data_path=requested.data_path_address,
        own=requested.source_addresses,
    )
    warning = (
        f"this node {text}, and its overlay traffic is not encrypted, including requests that arrive by HTTPS: "
        f"run `{REMEDY}` on a manager"
    )
    return [warning] if text and has_clear_text(state) else []


def _new_node(node_id: str, role: Role, requested: CertificateRequest) -> Node:
    return Node(
        id=node_id,
        spec=NodeSpec(role=role, availability=requested.availability),
        # It cannot report its trusted root before it has a certificate: a root rotation waits until it does.
        description=replace(requested.description, tls_info=None, features=requested.features),
        status=NodeStatus(state=NodeState.UNKNOWN, addr=requested.address[:ADDRESS_CHARACTERS_MAX]),
    )


def _requested_key(request: bytes) -> bytes:
    from common.pki.authority import requested_key  # noqa: PLC0415 - slow to load

    return requested_key(request)


def role_of_token(token: str, root: RootCa) -> Role:
    """The role of a join token. Takes constant time, however much of the token is right.

    Raises:
        ForbiddenError: it is not one of this cluster's.
    """
    is_worker = is_same_token(root.worker_token, token)
    is_manager = is_same_token(root.manager_token, token)
    if is_manager:
        return Role.MANAGER
    if is_worker:
        return Role.WORKER
    raise ForbiddenError(INVALID_TOKEN)


def node_id_for(cluster_id: str, public_key: bytes) -> str:
    """The id of the node with that key, in Docker's format.

    It is derived from the key, which is new for each join. A repeated request, also to another manager, therefore
    refers to the same node.
    """
    digest = hashlib.sha256(cluster_id.encode() + b"\0" + public_key).digest()
    number, digits = int.from_bytes(digest, "big"), []
    for _ in range(ID_LENGTH):
        number, digit = divmod(number, len(_ALPHABET))
        digits.append(_ALPHABET[digit])
    return "".join(digits)
