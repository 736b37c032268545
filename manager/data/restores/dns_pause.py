"""Pauses records in a state that may be a copy: the original swarm may still be keeping them. Pure."""

from dataclasses import replace
from typing import Final

from common.model.routes import Routing

PAUSED: Final = (
    "DNS records are paused, because the swarm was restored, rolled back or forced to a new cluster"
)
RESUME: Final = "swarm update --dns-records"


def paused(routing: Routing) -> Routing:
    """The settings after a restore, a rollback or ``--force-new-cluster``."""
    dns = routing.dns
    if not dns.manages_records:
        return routing
    return replace(routing, dns=replace(dns, manages_records=False, is_paused=True))
