"""``/swarmd/routes``: users' certificates, the local CA, and retries of ACME orders. Loaded on first use."""

import asyncio
import re
from dataclasses import dataclass, field, replace
from typing import Any, Final

from aiohttp import web

from common.access.audit import audit_detail
from common.engine_api.http import json_response, read_json
from common.errors import ConflictError, InvalidInputError, NotFoundError
from common.features import ROUTES
from common.model.engine_json import parse, rfc3339_seconds
from common.model.fields import Bytes
from common.model.routes import Source, UserCertificate
from common.routes.hosts import wildcard_of
from common.specs.raw import body_object
from common.system.clock import Clock
from common.text.wording import and_more
from manager.api.client_store import ClientStore, state_of
from manager.api.interfaces import SwarmNode
from manager.api.rollouts import require_feature
from manager.api.routes_list import render_certificate
from manager.api.version_check import update_in_sequence
from manager.routes import acme_steps
from manager.routes.certificates import NEEDS_PROVIDER, lacks_provider, ordering_host, serves_user
from manager.routes.routers import routing_of
from manager.routes.tls.pem_files import lacks_issuer, read_certificate
from manager.store.changes import Change, Create, Delete, Update
from manager.store.filtered import unfiltered
from manager.store.state import State
from manager.store.store import MAX_CHANGES_PER_ENTRY

CERTIFICATES_MAX: Final = 1000
FILES_MAX: Final = 8


@dataclass(frozen=True, slots=True, kw_only=True)
class _Files:
    """In base64, so that the format of a binary file can be named."""

    files: tuple[Bytes, ...] = field(default=(), repr=False)


class RouteCertificates:
    """The handlers."""

    def __init__(self, node: SwarmNode, clock: Clock) -> None:
        self._node, self._clock = node, clock

    async def list(self, request: web.Request) -> web.Response:
        """``GET /swarmd/routes/certificates``."""
        state = state_of(self._node, request)
        used: dict[str, list[str]] = {}
        for host in state.route_hosts.values():
            if host.certificate and host.certificate.source is Source.USER and not host.released_at:
                used.setdefault(host.certificate.origin, []).append(host.id)
        stored = sorted(state.user_certificates.values(), key=lambda one: one.id)
        return json_response(
            [_render(one) | {"UsedBy": sorted(used.get(one.id, ()))} for one in stored]
        )

    async def add(self, request: web.Request) -> web.Response:
        """``POST /swarmd/routes/certificates/{name}``. It replaces the certificate of that name."""
        store, name = ClientStore(self._node, request), request.match_info["name"]
        require_feature(store.state, "a certificate", ROUTES)
        _check_name(name)
        files = parse(_Files, body_object(await read_json(request)), "Certificate").files
        if not 0 < len(files) <= FILES_MAX:
            raise InvalidInputError(f"a certificate needs 1 to {FILES_MAX} files")
        certificate, hosts = await asyncio.to_thread(
            read_certificate, files, Source.USER, name, self._clock.now()
        )
        audit_detail(request, f"hosts={and_more(hosts)}")
        new = UserCertificate(id=name, hosts=hosts, certificate=certificate)
        before = store.state.user_certificates.get(name)
        await update_in_sequence(store, lambda: _stored(store.state, new))
        dropped = [one for one in before.hosts if one not in hosts] if before else []
        warnings = [f"certificate {name} no longer covers {and_more(dropped)}"] if dropped else []
        if lacks_issuer(certificate):
            warnings.append(
                "no intermediate certificate was given: add the CA's chain file, "
                f"unless clients trust {certificate.issuer} directly"
            )
        return json_response(_render(new) | {"Replaced": before is not None, "Warnings": warnings})

    async def remove(self, request: web.Request) -> web.Response:
        """``DELETE /swarmd/routes/certificates/{name}``. Its hosts get the next best certificate."""
        store, name = ClientStore(self._node, request), request.match_info["name"]
        if name not in store.state.user_certificates:
            raise NotFoundError(f"certificate {name[:100]} not found")
        await store.propose([Delete(table="user_certificate", id=name)])
        return web.Response(status=204)

    async def local_ca(self, request: web.Request) -> web.Response:
        """``GET /swarmd/routes/ca``. Every role may read it: it is public."""
        ca = routing_of(unfiltered(state_of(self._node, request))).local_ca
        if ca is None:
            raise NotFoundError(
                "this swarm has no local CA yet",
                hint="it is created for the first route without another certificate",
            )
        return json_response(render_certificate(ca) | {"Certificate": ca.chain.decode()})

    async def retry(self, request: web.Request) -> web.Response:
        """``POST /swarmd/routes/hosts/{name}/retry``."""
        store, name = ClientStore(self._node, request), request.match_info["name"]
        name = name.lower().removesuffix(".")
        await update_in_sequence(store, lambda: _retried(store.state, name, self._clock.now()))
        return web.Response(status=204)


def _check_name(name: str) -> None:
    if name.endswith((".pem", ".crt", ".cer", ".key")):
        raise InvalidInputError(
            f"{name[:100]} looks like a file", hint="give the certificate a name before its files"
        )
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}", name):
        raise InvalidInputError(
            f"invalid certificate name {name[:100]!r}", hint="use up to 63 letters, digits and _.-"
        )


def _stored(state: State, new: UserCertificate) -> list[Change]:
    if (old := state.user_certificates.get(new.id)) is not None:
        changed = replace(old, hosts=new.hosts, certificate=new.certificate)
        return [] if changed == old else [Update(object=changed)]
    if len(state.user_certificates) >= CERTIFICATES_MAX:
        raise InvalidInputError(f"at most {CERTIFICATES_MAX} certificates can be added")
    return [Create(object=new)]


def _retried(state: State, name: str, now: float) -> list[Change]:
    host, settings = state.route_hosts.get(name), acme_steps.settings_of(routing_of(state))
    if host is None or host.released_at:
        raise NotFoundError(f"no route has the host name {name[:100]}")
    if lacks_provider(state, name) and not serves_user(host):
        raise ConflictError(f"cannot order a certificate for {name}", hint=NEEDS_PROVIDER)
    ordering = ordering_host(state, host)
    if not host.acme_thumbprint and (ordering or host.shares_certificate):
        wildcard = wildcard_of(name)
        raise ConflictError(
            f"{name} needs no order while it can use the certificate of {wildcard}",
            hint=f"run `swarmctl route retry '{wildcard}'`" if ordering else "",
        )
    if ordering is None:
        raise ConflictError(
            f"the certificate of {name} does not come from ACME",
            hint="ACME is off, its CA cannot issue for this name, or a certificate was added for it",
        )
    backoff = acme_steps.backoff_of(host, settings)
    if not backoff.error and not backoff.orders:
        raise ConflictError(f"no order for {name} has failed")
    if now < backoff.refused_until:
        raise ConflictError(
            f"the CA has asked for no order for {name} before {rfc3339_seconds(backoff.refused_until)}"
        )
    changes: list[Change] = [Update(object=acme_steps.retried(host, settings))]
    if state.dns_zones:
        from manager.routes.dns.zone_backoff import reopened  # noqa: PLC0415 - only with a DNS provider

        changes += (Update(object=one) for one in reopened(state, routing_of(state).dns, name))
    return changes[:MAX_CHANGES_PER_ENTRY]


def _render(own: UserCertificate) -> dict[str, Any]:
    return render_certificate(own.certificate) | {"Hosts": list(own.hosts)}
