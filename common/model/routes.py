"""The stored objects of routes: the swarm's settings, and host names with their certificates."""

from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from common.model.fields import Timestamp
from common.model.meta import Stored

ROUTING_ID: Final = "default"
"""A swarm has at most one ``Routing``; without it the defaults apply."""


class Source(StrEnum):
    """Where a certificate comes from."""

    LOCAL = "local"
    ACME = "acme"
    USER = "user"


@dataclass(frozen=True, slots=True, kw_only=True)
class Certificate:
    """A certificate with its key. A manager has encoded both, whatever their source."""

    source: Source
    chain: bytes
    """PEM, the leaf first."""
    key: bytes = field(repr=False)
    """PEM. Only routers get it; it is in no response, event or log."""
    not_before: Timestamp = 0.0
    not_after: Timestamp = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Routing(Stored):
    """The settings of all routers."""

    constraints: tuple[str, ...] = ()
    """Select the nodes that run the proxy; empty: all."""
    trusted_proxies: tuple[str, ...] = ()
    """Subnets whose ``X-Forwarded-*`` headers are believed."""
    has_access_log: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class RouteHost(Stored):
    """A host name, which is its id. It outlasts its routes while that saves an order at the CA."""

    stack: str = ""
    """The stack that it belongs to; "" for the services outside of stacks. Written by ``routes.claims``."""
    released_at: Timestamp = 0.0
    """When its last route was removed; 0.0 while it has one. Written by ``routes.claims``."""
    certificate: Certificate | None = None
    """The one that routers serve. This and the following fields are written by the certificate loop."""
    acme_thumbprint: str = ""
    """Of the ACME account, with which routers answer HTTP-01 challenges; "": they go to the service."""
