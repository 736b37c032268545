"""``/swarmd/routes/settings``: shows and changes the settings of routers, ACME and DNS. Loaded on first use."""

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, fields, replace
from typing import Any, Final

from aiohttp import web
from yarl import URL

from common.access.audit import audit_detail
from common.engine_api.http import json_response, read_json
from common.errors import InvalidInputError
from common.features import PROTECTION, ROUTES, supports
from common.model.engine_json import json_name, parse
from common.model.fields import Bytes, called
from common.model.routes import LETS_ENCRYPT, AcmeSettings, Routing
from common.network.data_path import mesh_network
from common.routes.labels import subnets
from common.services.constraints import NODE_LABEL_PREFIX, Constraint, parse_constraints
from common.specs.raw import body_object
from manager.api.client_store import ClientStore, state_of
from manager.api.interfaces import SwarmNode
from manager.api.rollouts import require_feature
from manager.api.version_check import update_in_sequence
from manager.routes.acme_names import is_orderable
from manager.routes.proxies import nodes_named, overlap_warnings
from manager.routes.routers import has_routes, is_selected, routing_of, selected_nodes
from manager.routes.tls.keys import new_key, pem_of, thumbprint_of
from manager.routes.tls.pem_files import read_ca_bundle
from manager.store.changes import Change, Create, Update
from manager.store.state import State

CONSTRAINTS_MAX: Final = 20
SUBNETS_MAX: Final = 200
"""In each of the two lists."""
TEXT_CHARACTERS_MAX: Final = 500
_EMAIL: Final = (
    r"[A-Za-z0-9.!#$&'*+/=^_`{|}~-]{1,64}@[A-Za-z0-9-]{1,63}(?:\.[A-Za-z0-9-]{1,63}){1,8}"
)
_HMAC: Final = r"[A-Za-z0-9_-]{16,500}"


@dataclass(frozen=True, slots=True, kw_only=True)
class _Acme:
    """An omitted field keeps its value, and an empty one resets it."""

    email: str | None = None
    directory: str | None = None
    ca: Bytes | None = called("CA", default=None)
    eab_key_id: str | None = called("EABKeyID", default=None)
    eab_hmac: str | None = field(default=None, repr=False, metadata={"json": "EABHMAC"})


@dataclass(frozen=True, slots=True, kw_only=True)
class _Dns:
    provider: str | None = None
    secret: str | None = None
    records: bool | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class _Settings:
    add_constraints: tuple[str, ...] = ()
    remove_constraints: tuple[str, ...] = ()
    add_trusted_proxies: tuple[str, ...] = ()
    remove_trusted_proxies: tuple[str, ...] = ()
    add_proxy_protocol_peers: tuple[str, ...] = ()
    remove_proxy_protocol_peers: tuple[str, ...] = ()
    access_log: bool | None = None
    compression: bool | None = None
    acme: _Acme | None = called("ACME", default=None)
    dns: _Dns | None = called("DNS", default=None)


class RouteSettings:
    """The handlers."""

    def __init__(self, node: SwarmNode) -> None:
        self._node = node

    async def inspect(self, request: web.Request) -> web.Response:
        """``GET /swarmd/routes/settings``."""
        return json_response(_render(state_of(self._node, request)))

    async def update(self, request: web.Request) -> web.Response:
        """``POST /swarmd/routes/settings``. It tries new DNS settings, but does not contact the CA."""
        store = ClientStore(self._node, request)
        require_feature(store.state, "a setting of routes", ROUTES)
        wanted = parse(_Settings, body_object(await read_json(request)), "Settings")
        if wanted.add_proxy_protocol_peers:
            require_feature(store.state, "the PROXY protocol", PROTECTION)
        if wanted.compression:
            require_feature(store.state, "compression", PROTECTION)
        given = (one for one in fields(wanted) if getattr(wanted, one.name) not in (None, ()))
        audit_detail(request, ",".join(map(json_name, given)))
        dns = None
        if (asked := wanted.dns) is not None:
            require_feature(store.state, "a DNS provider", PROTECTION)
            from manager.api.routes_dns_settings import checked_change  # noqa: PLC0415 - only with a DNS provider

            dns = await checked_change(
                store.state, asked.provider, asked.secret, records=asked.records
            )

        def decide() -> list[Change]:
            old = routing_of(store.state)
            new = _changed(old, wanted)
            if dns is not None:
                new = replace(new, dns=dns.applied_to(old.dns))
            if new == old:
                return []
            _check_routers_remain(store.state, new)
            return [Update(object=new) if old.version else Create(object=new)]

        await update_in_sequence(store, decide)
        body, warnings = _render(store.state), [*_warnings(store.state, wanted)]
        if dns is not None:
            await dns.forget_zones(store)
            body["DNSCheck"] = dns.render()
            warnings += dns.warnings(store.state)
        return json_response(body | {"Warnings": [*dict.fromkeys(warnings)]})


def _warnings(state: State, wanted: _Settings) -> Iterator[str]:
    routing = routing_of(state)
    if wanted.add_constraints and not selected_nodes(state):
        yield "no node that is up satisfies the constraints, so no route is served"
    if wanted.acme not in (None, _Acme(email="")) and not routing.acme.email:
        yield "ACME is off until you set --acme-email"
    if wanted.acme is not None and routing.acme.email:
        yield from _contact_warnings(routing.acme)
    proxies, peers = _subnets(wanted.add_trusted_proxies), _subnets(wanted.add_proxy_protocol_peers)
    if any(one.endswith("/0") for one in proxies):
        yield "every client is now a trusted proxy, and can forge its address"
    if any(one.endswith("/0") for one in peers):
        yield "every client must now use the PROXY protocol, and can forge its address"
    yield from overlap_warnings(state, proxies, routing.trusted_proxies)
    yield from overlap_warnings(state, peers, routing.proxy_protocol_peers)
    routers = (one for one in state.nodes.values() if is_selected(state, one))
    older = [one for one in routers if supports(one, ROUTES) and not supports(one, PROTECTION)]
    for is_wanted, effect in (
        (proxies, "tasks in a trusted subnet can forge a client's address"),
        (peers, "connections with the PROXY protocol fail"),
        (wanted.compression, "responses are not compressed"),
    ):
        if is_wanted and older:
            yield f"{effect} on {nodes_named(older)} until you upgrade swarmd there"


def _check_routers_remain(state: State, new: Routing) -> None:
    """A mistyped constraint must not take all sites down."""
    if not has_routes(state) or not selected_nodes(state) or selected_nodes(state, new):
        return
    raise InvalidInputError(
        f"no node that is up satisfies {', '.join(new.constraints)}, so no route would be served",
        hint="label a node first, with `swarmctl node update --label-add`",
    )


def _changed(old: Routing, wanted: _Settings) -> Routing:
    constraints = old.constraints, wanted.add_constraints, wanted.remove_constraints
    proxies = old.trusted_proxies, wanted.add_trusted_proxies, wanted.remove_trusted_proxies
    peers = (
        old.proxy_protocol_peers,
        wanted.add_proxy_protocol_peers,
        wanted.remove_proxy_protocol_peers,
    )
    return replace(
        old,
        constraints=_edited("constraints for routers", CONSTRAINTS_MAX, _constraints, *constraints),
        trusted_proxies=_edited("trusted proxies", SUBNETS_MAX, _subnets, *proxies),
        proxy_protocol_peers=_edited("PROXY protocol peers", SUBNETS_MAX, _subnets, *peers),
        compresses=old.compresses if wanted.compression is None else wanted.compression,
        has_access_log=old.has_access_log if wanted.access_log is None else wanted.access_log,
        acme=old.acme if wanted.acme is None else _acme(old.acme, wanted.acme),
    )


def _edited(
    what: str,
    most: int,
    read: Callable[[Iterable[str]], list[str]],
    old: Iterable[str],
    added: Iterable[str],
    removed: Iterable[str],
) -> tuple[str, ...]:
    kept = dict.fromkeys(old)
    for one in dict.fromkeys(read(removed)):
        if one not in kept:
            raise InvalidInputError(
                f"{one} is not one of the {what}", hint="see `swarmctl route settings`"
            )
        del kept[one]
    kept |= dict.fromkeys(read(added))
    if len(kept) > most:
        raise InvalidInputError(f"a swarm can have at most {most} {what}")
    return tuple(kept)


def _constraints(texts: Iterable[str]) -> list[str]:
    if any(len(text) > TEXT_CHARACTERS_MAX for text in texts):
        raise InvalidInputError(f"a constraint can have at most {TEXT_CHARACTERS_MAX} characters")
    return [str(_set_by_managers(one)) for one in parse_constraints(texts)]


def _set_by_managers(constraint: Constraint) -> Constraint:
    """Routers get the keys, so a node must not select itself by what it reports, such as its hostname."""
    key = constraint.key.casefold()
    if key not in ("node.id", "node.role") and not key.startswith(NODE_LABEL_PREFIX):
        raise InvalidInputError(
            f"routers cannot be selected by {constraint.key}",
            hint="use node.labels.NAME, node.role or node.id, which a node cannot set for itself",
        )
    return constraint


def _subnets(texts: Iterable[str]) -> list[str]:
    try:
        found = [subnets(text) for text in texts]
    except ValueError as error:
        raise InvalidInputError(str(error)) from None
    if not all(found):
        raise InvalidInputError("a proxy cannot be empty: use an address or a subnet")
    return [subnet for one in found for subnet in one]


def _acme(old: AcmeSettings, wanted: _Acme) -> AcmeSettings:
    new = old
    if wanted.directory is not None and (url := _directory(wanted.directory)) != old.directory:
        new = replace(new, directory=url, ca="", eab_key_id="", eab_hmac="")  # those of another CA
    if wanted.ca is not None:
        new = replace(new, ca=read_ca_bundle(wanted.ca) if wanted.ca else "")
    if wanted.eab_key_id is not None or wanted.eab_hmac is not None:
        new = _with_binding(new, wanted.eab_key_id or "", wanted.eab_hmac or "")
    if wanted.email is not None:
        if wanted.email and not re.fullmatch(_EMAIL, wanted.email):
            raise InvalidInputError(
                f"invalid email address {wanted.email[:100]!r}",
                hint="use one address of your own, as NAME@DOMAIN",
            )
        new = replace(new, email=wanted.email)
    if new.email and not new.account_key:
        key = new_key()
        new = replace(new, account_key=pem_of(key), thumbprint=thumbprint_of(key))
    return old if new == old else replace(new, revision=old.revision + 1)


def _contact_warnings(settings: AcmeSettings) -> Iterator[str]:
    """Let's Encrypt, also its staging CA, would refuse the account. But the next command may name another CA."""
    domain = settings.email.rpartition("@")[2].lower()
    is_lets_encrypt = (URL(settings.directory).host or "").endswith(".letsencrypt.org")
    if is_lets_encrypt and not is_orderable(settings, domain):
        yield (
            f"Let's Encrypt refuses contacts at {domain}, which is a reserved name, so every order will fail: "
            "give --acme-email an address of your own, or name your CA with --acme-directory"
        )


def _directory(text: str) -> str:
    with suppress(ValueError):
        url = URL(text or LETS_ENCRYPT)
        is_https = url.scheme == "https" and url.host and url.port
        if is_https and url.user is None and url.password is None and _is_word(text):
            return str(url)
    raise InvalidInputError(
        "invalid ACME directory", hint="use an https:// URL without a user or a password"
    )


def _is_word(text: str) -> bool:
    return len(text) <= TEXT_CHARACTERS_MAX and re.fullmatch(r"[!-~]*", text) is not None


def _with_binding(old: AcmeSettings, key_id: str, hmac: str) -> AcmeSettings:
    hmac = hmac.strip().rstrip("=").replace("+", "-").replace("/", "_")
    if bool(key_id) != bool(hmac):
        raise InvalidInputError("an external account binding needs both a key ID and an HMAC key")
    if not _is_word(key_id):
        raise InvalidInputError("invalid key ID of the external account binding")
    if hmac and (not re.fullmatch(_HMAC, hmac) or len(hmac) % 4 == 1):
        raise InvalidInputError(
            "invalid HMAC key of the external account binding",
            hint="use the base64url text that the CA has given you",
        )
    return replace(old, eab_key_id=key_id, eab_hmac=hmac)


def _render(state: State) -> dict[str, Any]:
    routing = routing_of(state)
    acme, secret = routing.acme, state.secrets.get(routing.dns.secret_id)
    return {
        "Constraints": list(routing.constraints),
        "TrustedProxies": list(routing.trusted_proxies),
        "ProxyProtocolPeers": list(routing.proxy_protocol_peers),
        "RouterSubnet": str(mesh_network()),
        "AccessLog": routing.has_access_log,
        "Compression": routing.compresses,
        "ACME": {
            "Email": acme.email,
            "Directory": acme.directory,
            "CA": acme.ca,
            "EABKeyID": acme.eab_key_id,
        },
        "DNS": {
            "Provider": routing.dns.provider,
            "Secret": secret.spec.name if secret else "",
            "Records": routing.dns.manages_records,
        },
    }
