"""Decides which certificate a host serves, and whether ACME has work to do for it. Pure."""

from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from common.model.routes import Certificate, RouteHost, Source, UserCertificate
from common.routes.hosts import patterns_of
from manager.routes.acme_names import is_orderable
from manager.routes.acme_steps import order_at, two_thirds_of
from manager.routes.routers import routing_of
from manager.store.decision import soonest
from manager.store.state import State

LOCAL_SECONDS: Final = 90 * 24 * 3600.0
"""The lifetime of a certificate of the local CA."""
TAKE_OVER_SECONDS: Final = 3 * 24 * 3600.0
"""ACME orders a certificate this long before the user's expires, so that the host is never without one."""


class Job(Enum):
    """Work that needs the network."""

    ORDER = auto()
    RENEWAL_INFO = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What a host needs now."""

    certificate: Certificate | None
    """The one to serve; None: a new one of the local CA."""
    thumbprint: str = ""
    job: Job | None = None
    look_again_at: float | None = None


def covering(state: State, name: str) -> list[UserCertificate]:
    """The users' certificates for a host, expired ones too: exact before wildcard, then the longest lasting."""
    found: list[UserCertificate] = []
    for pattern in patterns_of(name):
        matches = state.user_certificates_by_host.of(pattern)
        found += sorted(matches, key=lambda one: (-one.certificate.not_after, one.id))
    return found


def usable_ca(state: State, now: float) -> Certificate | None:
    """The local CA, if it outlasts a certificate that it issues now."""
    ca = routing_of(state).local_ca
    return ca if ca is not None and now + LOCAL_SECONDS < ca.not_after else None


def plan(state: State, host: RouteHost, now: float) -> Plan:
    """Decides about one host. A released one is left as it is, for the case that its route returns."""
    if host.released_at:
        return Plan(certificate=host.certificate, thumbprint=host.acme_thumbprint)
    own = [one.certificate for one in covering(state, host.id)]
    served, served_until = _served(state, host, own, now)
    settings = routing_of(state).acme
    if not is_orderable(settings, host.id):
        return Plan(certificate=served, look_again_at=served_until)
    managed_from = max(map(_take_over_at, own), default=0.0)
    if now < managed_from:
        return Plan(certificate=served, look_again_at=soonest(served_until, managed_from))
    times = {Job.ORDER: order_at(host, settings)}
    ordered = host.acme_certificate
    if ordered is not None and ordered.origin == settings.directory and now < ordered.not_after:
        times[Job.RENEWAL_INFO] = host.renewal_info_at
    due = next((job for job, at in times.items() if at <= now), None)
    return Plan(
        certificate=served,
        thumbprint=settings.thumbprint,
        job=due if host.acme_thumbprint == settings.thumbprint else None,
        look_again_at=soonest(served_until, *(at for at in times.values() if at > now)),
    )


def _served(
    state: State, host: RouteHost, own: list[Certificate], now: float
) -> tuple[Certificate | None, float | None]:
    """The best valid certificate, and when it has to be replaced."""
    for one in (*own, host.acme_certificate):
        if one is not None and now < one.not_after:
            return one, one.not_after
    local, ca = host.certificate, routing_of(state).local_ca
    if local is None or ca is None or (local.source, local.issuer) != (Source.LOCAL, ca.issuer):
        return None, None
    return (local, two_thirds_of(local)) if now < two_thirds_of(local) else (None, None)


def _take_over_at(own: Certificate) -> float:
    return own.not_after - min(TAKE_OVER_SECONDS, own.lifetime_seconds / 10)
