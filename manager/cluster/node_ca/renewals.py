"""``POST /ca/renew``: renews the certificate of a node."""

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from aiohttp import web

from common.cluster_listener import Caller, read_json_body
from common.engine_api.http import json_response
from common.errors import ForbiddenError, UnavailableError
from common.model.engine_json import parse
from common.model.node import Role
from common.pki.identity import PeerIdentity
from common.system.clock import Clock
from manager.cluster.node_ca.removed_nodes import is_removed
from manager.cluster.node_ca.root_rotation import certificate_role
from manager.cluster.node_ca.roots import ca_cluster, sign_certificate, trust_of
from manager.cluster.rate_limit import RenewalLimits
from manager.store.store import Store

RENEW: Final = "/ca/renew"
RENEWALS_MAX: Final = 32
"""Concurrent renewals; further requests are refused with a hint to try again."""

log = logging.getLogger("swarmd.ca")


@dataclass(frozen=True, slots=True, kw_only=True)
class RenewalRequest:
    """The body of ``POST /ca/renew``."""

    request: str = ""
    """A certificate signing request in PEM; only its key is used."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Renewed:
    """The response to ``POST /ca/renew``."""

    certificate: str
    """The certificate in PEM, with intermediate certificates during a root rotation."""
    trust: str
    """The trusted roots in PEM."""
    role: Role


class Renewals:
    """Renews certificates of nodes in the list of nodes, on any manager."""

    def __init__(self, store: Store, clock: Clock, is_member: Callable[[str], bool]) -> None:
        """``is_member``: whether the node runs a manager, as far as this one knows."""
        self._store, self._clock, self._is_member = store, clock, is_member
        self._limits = RenewalLimits()
        self._renewing = 0

    async def serve(self, request: web.Request, caller: Caller) -> web.Response:
        """``POST /ca/renew``."""
        requested = parse(RenewalRequest, await read_json_body(request), "the request")
        renewed = await self.renew(caller.identity, requested.request.encode())
        return json_response(
            {
                "Certificate": renewed.certificate,
                "Trust": renewed.trust,
                "Role": renewed.role.value,
            }
        )

    async def renew(self, caller: PeerIdentity, request: bytes) -> Renewed:
        """Issues a certificate for the client; its role comes from the list of nodes.

        Raises:
            ForbiddenError: its node is not in the list, or was removed.
            InvalidInputError: the certificate request is none.
            UnavailableError: it asks too often, too many ask at once, or what is committed cannot be known.
        """
        nodes = self._store.state.nodes
        if is_removed(self._store.state.cluster(), caller.node_id):
            raise ForbiddenError(f"node {caller.node_id} is not part of this swarm")
        if not self._limits.take(caller.node_id, self._clock.monotonic(), nodes):
            raise UnavailableError(
                f"node {caller.node_id} is requesting certificates too often",
                hint="try again later",
            )
        if self._renewing >= RENEWALS_MAX:
            raise UnavailableError(
                "too many nodes are renewing certificates at once", hint="try again"
            )
        self._renewing += 1
        try:
            await self._store.up_to_date()
            return await self._renew(caller, request)
        finally:
            self._renewing -= 1

    async def renew_alone(self, own: PeerIdentity, request: bytes) -> Renewed:
        """Renews this manager's own certificate without asking others.

        It has the CA key, and other managers refuse an expired certificate. If all managers were off until
        theirs had expired, none could renew otherwise.

        Raises:
            ForbiddenError: its node is not in the list.
            InvalidInputError: the certificate request is none.
        """
        return await self._renew(own, request)

    async def _renew(self, caller: PeerIdentity, request: bytes) -> Renewed:
        cluster, node = ca_cluster(self._store.state), self._store.state.nodes.get(caller.node_id)
        if node is None or is_removed(cluster, caller.node_id):
            raise ForbiddenError(f"node {caller.node_id} is not part of this swarm")
        role = certificate_role(node, is_member=self._is_member(node.id))
        subject = PeerIdentity(node_id=node.id, role=role, cluster_id=cluster.id)
        certificate = await asyncio.to_thread(
            sign_certificate, cluster, request, subject, self._clock.now()
        )
        trust = await asyncio.to_thread(trust_of, cluster.root_ca)
        log.info("renewed a certificate", extra={"node": node.id, "role": role.value})
        return Renewed(certificate=certificate.decode(), trust=trust.decode(), role=role)
