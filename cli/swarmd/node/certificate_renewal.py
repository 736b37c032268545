"""Renews this node's TLS certificate before it expires, and when its role or the root CA changes (README.md)."""

import asyncio
import datetime
import json
import logging
import random  # noqa: TID251 - only named as a type
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final, Never

from cli.swarmd.node.manager_client import ask, ask_any
from common.aio.backoff import delays
from common.aio.doorbell import Doorbell
from common.errors import SwarmdError, SystemFailureError, UnavailableError
from common.model.node import Role, TlsInfo
from common.pki.files import Credentials, Tls
from common.pki.identity import PeerIdentity
from common.pki.renewal import CertificateFacts, must_renew, renew_at
from common.protocol.messages import NodeTold
from common.system.clock import Clock
from manager.cluster.node_ca.renewals import RENEW, Renewals

CHECK_SECONDS: Final = 60.0
"""How often the expiry is checked: the system clock may jump."""
RETRY_SECONDS: Final = 0.5
RETRY_SECONDS_MAX: Final = 60.0
"""Delay after a failed renewal."""
RENEW_SECONDS_MAX: Final = 10.0
"""Timeout for one manager to sign a certificate."""
LAST_CHANCE_SECONDS: Final = 24 * 3600.0
"""This long before its certificate expires, a node accepts one that is not valid yet."""

log = logging.getLogger("swarmd.node")


@dataclass(frozen=True, slots=True, kw_only=True)
class RenewedCertificate:
    """A manager's answer to a certificate request, as PEM."""

    certificate: bytes
    trust: bytes


Renew = Callable[[bytes], Awaitable[RenewedCertificate]]
"""Gets a certificate signed for a certificate signing request (PEM)."""


class CertificateRenewal:
    """This node's certificate while the node is in a swarm; ``run`` renews it.

    It is renewed at 50 to 80 % of its lifetime, and at once when the leader announces another role or issuer. Trusted
    roots are replaced by those that the leader announces, provided that one of them issued the current certificate.
    """

    def __init__(
        self,
        tls: Tls,
        renew: Renew,
        clock: Clock,
        rng: random.Random,
        *,
        keeps_role: Callable[[], bool],
    ) -> None:
        """While ``keeps_role`` is true, the role in the certificate does not follow the leader's announcements.

        Raises:
            SystemFailureError: the certificate is damaged.
        """
        self._tls, self._request_renewal, self._keeps_role = tls, renew, keeps_role
        self._clock, self._rng = clock, rng
        self._wanted: NodeTold | None = None
        self._changed = Doorbell(clock)
        self.on_change: Callable[[], None] = lambda: None
        """Called when the certificate or the roots have changed, or the leader announces another role."""
        self.on_root_dropped: Callable[[], None] = lambda: None
        """Called when a root is no longer trusted: open connections were verified with it."""
        self._read()

    def _read(self) -> None:
        from common.pki.certificate import facts_of, tls_info_of  # noqa: PLC0415 - slow to load

        kept = self._tls.files.open()
        if kept is None:
            raise SystemFailureError("this node's certificate is missing")
        self._root = kept.root
        self.facts: CertificateFacts = facts_of(kept.certificate, kept.root)
        self.trust: TlsInfo = tls_info_of(kept.certificate, kept.root)
        """Shown in the node's description."""
        self._renew_at = renew_at(self.facts, self._rng.random())

    # ------------------------------------------------------------------------ state

    def on_node_told(self, wanted: NodeTold) -> None:
        """Takes the role, the issuer and the trusted roots that the leader announces for this node."""
        if wanted != self._wanted:
            self._wanted = wanted
            self._changed.ring()
            self.on_change()

    @property
    def wanted_role(self) -> Role | None:
        """The role that the leader wants this node to have; None until it was announced."""
        return self._wanted.role if self._wanted is not None else None

    def is_in_date(self) -> bool:
        """Whether the certificate is valid now, by this host's clock."""
        return self.facts.not_before <= self._clock.now() < self.facts.not_after

    def failure(self) -> str:
        """Why other nodes reject this node's certificate; "" while it has not expired."""
        if self._clock.now() < self.facts.not_after:
            return ""
        return f"this node's certificate expired on {_date(self.facts.not_after)}"

    # ------------------------------------------------------------------------ renewal

    async def run(self) -> Never:
        """Renews the certificate whenever it is due, until cancelled."""
        retry_delays: Iterator[float] | None = None
        while True:
            try:
                await self._check()
            except (SwarmdError, OSError) as error:
                retry_delays = retry_delays or delays(RETRY_SECONDS, RETRY_SECONDS_MAX, self._rng)
                log.warning("cannot renew this node's certificate yet", extra={"reason": error})
                await self._changed.wait(next(retry_delays))
            else:
                retry_delays = None
                await self._changed.wait(CHECK_SECONDS)

    async def _check(self) -> None:
        if self._differs_from_wanted() or self._is_due():
            await self._renew()
            if self._differs_from_wanted():
                raise UnavailableError(
                    "the manager that signed the certificate has not seen the change yet"
                )
        wanted = self._wanted
        if wanted is not None and wanted.trust and wanted.trust != self._root:
            self._take_roots(wanted.trust)

    def _is_due(self) -> bool:
        """Whether the certificate is due for renewal, or is not valid yet although this manager signed it itself.

        The latter happens when this host's clock was ahead at signing. A certificate that another manager signed is
        "not valid yet" only if this host's clock is behind, and a new one would be, too.
        """
        now = self._clock.now()
        return now >= self._renew_at or (self._keeps_role() and now < self.facts.not_before)

    def _differs_from_wanted(self) -> bool:
        wanted = self._wanted
        if wanted is not None and self._keeps_role():
            wanted = replace(wanted, role=self.facts.role)
        return must_renew(self.facts, wanted, self._clock.now())

    async def _renew(self) -> None:
        from common.pki.authority import new_request, requested_key  # noqa: PLC0415 - slow to load
        from common.pki.certificate import facts_of, public_key_in  # noqa: PLC0415

        key, request = await asyncio.to_thread(new_request)
        renewed = await self._request_renewal(request)
        facts = facts_of(renewed.certificate, renewed.trust)
        if (facts.node_id, facts.cluster_id) != (self.facts.node_id, self.facts.cluster_id):
            raise SystemFailureError("the manager returned a certificate for another node")
        if public_key_in(renewed.certificate) != requested_key(request):
            raise SystemFailureError("the manager returned a certificate for another key")
        self._check_dates(facts)
        self._tls.files.write(
            Credentials(root=renewed.trust, certificate=renewed.certificate, key=key)
        )
        log.info(
            "renewed this node's certificate",
            extra={"role": facts.role.value, "expires": int(facts.not_after)},
        )
        self._apply()

    def _check_dates(self, new: CertificateFacts) -> None:
        """A certificate from a manager with a wrong clock would lock this node out, even after the correction.

        But the wrong clock may be this host's, so one that begins soon is better than letting the current one expire.
        """
        now, end = self._clock.now(), self.facts.not_after
        is_last_chance = end - LAST_CHANCE_SECONDS < now and new.not_before < end
        if new.not_after <= now or (now < new.not_before and not is_last_chance):
            raise UnavailableError(
                f"the new certificate is valid from {_date(new.not_before)} to {_date(new.not_after)}, "
                f"but this host's clock shows {_date(now)}",
                hint="check the clocks of this host and of the managers",
            )

    def _take_roots(self, trust: bytes) -> None:
        from common.pki.certificate import facts_of  # noqa: PLC0415 - slow to load

        facts_of(
            self._tls.files.certificate.read_bytes(), trust
        )  # raises unless one of them issued it
        self._tls.files.write_root(trust)
        log.info("replaced the trusted root certificates")
        self._apply()

    def _apply(self) -> None:
        before = self._root
        self._tls.reload()
        self._read()
        self.on_change()
        if roots_in(before) - roots_in(self._root):
            self.on_root_dropped()


def _date(seconds: float) -> str:
    return f"{datetime.datetime.fromtimestamp(seconds, datetime.UTC):%Y-%m-%d at %H:%M:%S} UTC"


def roots_in(trust: bytes) -> frozenset[bytes]:
    """The certificates in a PEM bundle."""
    end = b"-----END CERTIFICATE-----"
    return frozenset(part.strip() for part in trust.split(end) if part.strip())


async def renew_at_managers(
    request: bytes, managers: Sequence[str], tls: Tls
) -> RenewedCertificate:
    """Gets a certificate signed by the first manager at ``host:port`` that accepts this node's current one.

    Raises:
        SwarmdError: no manager does.
    """

    async def ask_one(manager: str) -> RenewedCertificate:
        body = {"Request": request.decode()}
        answer = await ask(manager, RENEW, tls.client(), body, seconds_max=RENEW_SECONDS_MAX)
        try:
            given = json.loads(answer)
            return RenewedCertificate(
                certificate=str(given["Certificate"]).encode(), trust=str(given["Trust"]).encode()
            )
        except (ValueError, KeyError, TypeError) as error:
            raise UnavailableError(
                "unexpected response from a manager: is it running a different version?"
            ) from error

    return await ask_any(managers, ask_one)


async def renew_locally(
    request: bytes, renewals: Renewals, own: PeerIdentity, *, is_in_date: bool
) -> RenewedCertificate:
    """Gets a certificate signed by this node's own manager.

    If the current one is not valid (``is_in_date`` is false), no quorum is asked whether this node is still a manager:
    the other managers would refuse the connection. A manager that was removed gains nothing, as the others know it.

    Raises:
        SwarmdError: the manager does not sign.
    """
    try:
        given = await renewals.renew(own, request)
    except UnavailableError:
        if is_in_date:
            raise
        given = await renewals.renew_alone(own, request)
    return RenewedCertificate(certificate=given.certificate.encode(), trust=given.trust.encode())
