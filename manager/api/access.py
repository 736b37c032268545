"""``/swarmd/access``: the API port, and creating, listing, updating, renewing and revoking credentials."""

import asyncio
import random  # noqa: TID251 - only named as a type
from dataclasses import dataclass, field, replace
from typing import Any, Final

from aiohttp import web

from common.access.audit import audit_detail, audit_done, audit_object
from common.access.grants import checked_rights
from common.access.permissions import caller_of
from common.engine_api.http import flag, json_response, read_json
from common.error_codes import ErrorCode
from common.errors import ConflictError, NotFoundError, UnavailableError
from common.features import ACCESS, PROTECTION
from common.ids import id_source
from common.model.access import ApiListener, ApiSettings, Credential, Rights
from common.model.cluster import Cluster
from common.model.engine_json import parse, render
from common.model.fields import Seconds, called
from common.model.node import Reachability, node_name
from common.specs.raw import body_object
from common.system.clock import Clock
from manager.api.client_store import ClientStore
from manager.api.interfaces import RunningManager, SwarmNode
from manager.api.manager_access import manager_of
from manager.api.rollouts import require_feature
from manager.api.services import until
from manager.api.version_check import update_in_sequence
from manager.cluster.node_ca.roots import ca_cluster, issuing_root, trust_of
from manager.security.access import credentials, grant_changes
from manager.security.access.settings import checked_settings, client_addresses
from manager.store.changes import Change, Create, Update
from manager.store.state import State

LISTEN_SECONDS_MAX: Final = 10.0
"""How long a change of the settings waits for the reports of the reachable managers."""
Json = dict[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class _PortRequest:
    port: int | None = None
    names: tuple[str, ...] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class _CredentialRequest:
    name: str = ""
    rights: Rights = field(default_factory=Rights)
    lifetime_seconds: Seconds = 0.0
    csr: str = called("CSR", default="")


class Access:
    """The handlers of ``/swarmd/access``."""

    def __init__(self, node: SwarmNode, clock: Clock, rng: random.Random) -> None:
        self._node, self._clock, self._new_id = node, clock, id_source(rng)
        self._creating = asyncio.Lock()

    async def inspect_port(self, _request: web.Request) -> web.Response:
        """``GET /swarmd/access/port``."""
        return json_response(_rendered_port(manager_of(self._node)))

    async def update_port(self, request: web.Request) -> web.Response:
        """``POST /swarmd/access/port``. It fails if a reachable manager cannot listen; the settings stay."""
        manager = manager_of(self._node)
        store = ClientStore(self._node, request)
        require_feature(store.state, "the API port", ACCESS)
        wanted = parse(_PortRequest, body_object(await read_json(request)), "API")
        before = ca_cluster(store.state).api

        def decide() -> list[Change]:
            cluster = ca_cluster(store.state)
            settings = checked_settings(
                store.state,
                cluster.api.port if wanted.port is None else wanted.port,
                cluster.api.names if wanted.names is None else wanted.names,
                (one.addr for one in manager.managers().values()),
            )
            audit_detail(request, f"port={settings.port} names={','.join(settings.names)}")
            changed = replace(cluster, api=settings)
            return [] if settings == cluster.api else [Update(object=changed)]

        await update_in_sequence(store, decide)
        audit_done(request)
        reachable = [
            node_id
            for node_id, status in manager.managers().items()
            if status.reachability is Reachability.REACHABLE
        ]

        def has_applied(state: State) -> bool:
            return all(_report_of(ca_cluster(state), node_id) for node_id in reachable)

        await until(store, has_applied, LISTEN_SECONDS_MAX)
        shown = _rendered_port(manager)
        faults = {
            one["NodeID"]: f"{one['Name']}: {one['Error']}"
            for one in shown["Managers"]
            if one["Error"]
        }
        if failed := [faults[node_id] for node_id in reachable if node_id in faults]:
            raise ConflictError(
                f"the API settings were stored, but not applied on {'; '.join(failed)}",
                hint="managers keep trying; free the port, or choose another",
            )
        outdated = _outdated_files(store.state, before, self._clock.now())
        return json_response(shown | {"Warnings": [*faults.values(), *outdated]})

    async def list(self, request: web.Request) -> web.Response:
        """``GET /swarmd/access/credentials``: by default without those that were revoked or come from a login."""
        state, shows_all = manager_of(self._node).store.state, flag(request, "all")
        found = [
            one
            for one in state.credentials.values()
            if shows_all or not (one.revoked_at or one.trust_rule_id)
        ]
        found.sort(key=lambda one: (one.name, one.created_at))
        return json_response([_rendered(state, one, self._clock.now()) for one in found])

    async def inspect(self, request: web.Request) -> web.Response:
        """``GET /swarmd/access/credentials/{id}``."""
        state = manager_of(self._node).store.state
        credential = credentials.find_credential(state, request.match_info["id"])
        return json_response(_rendered(state, credential, self._clock.now()))

    async def inspect_own(self, request: web.Request) -> web.Response:
        """``GET /swarmd/access/self``: the credential of this request."""
        state = manager_of(self._node).store.state
        credential = state.credentials.get(caller_of(request).credential_id)
        if credential is None:
            raise NotFoundError(
                "this connection uses no credential, and has all rights",
                code=ErrorCode.NO_CREDENTIAL,
            )
        return json_response(_rendered(state, credential, self._clock.now()))

    async def create(self, request: web.Request) -> web.Response:
        """``POST /swarmd/access/credentials``."""
        manager = manager_of(self._node)
        store = ClientStore(self._node, request)
        require_feature(store.state, "a credential", ACCESS)
        wanted = parse(_CredentialRequest, body_object(await read_json(request)), "Credential")
        credentials.check_name(wanted.name)
        draft = Credential(
            id=self._new_id(),
            name=wanted.name,
            rights=checked_rights(wanted.rights),
            expires_at=self._clock.now() + credentials.checked_lifetime(wanted.lifetime_seconds),
            created_by=caller_of(request).name or "local",
        )
        audit_detail(request, f"role={draft.rights.role}")
        credential, certificate = await signed(store.state, draft, wanted.csr, self._clock.now())

        def decide() -> list[Change]:
            state, now = store.state, self._clock.now()
            credentials.check_room_for(state, credential.name, now)
            # Rewriting the cluster makes concurrent requests for one name conflict.
            fence = Update(object=ca_cluster(state))
            return [fence, Create(object=credential), *credentials.outdated_records(state, now)]

        async with self._creating:
            await update_in_sequence(store, decide)
        return issued(manager, credential.id, certificate, self._clock.now())

    async def renew(self, request: web.Request) -> web.Response:
        """``POST /swarmd/access/credentials/{id}/renew``: the previous certificate stops working."""
        manager, now = manager_of(self._node), self._clock.now()
        store = ClientStore(self._node, request)
        wanted = parse(_CredentialRequest, body_object(await read_json(request)), "Credential")
        before = credentials.find_credential(store.state, request.match_info["id"])
        if before.revoked_at or before.trust_rule_id:
            reason = "it was revoked" if before.revoked_at else "it comes from a login"
            raise ConflictError(f"credential {before.name} cannot be renewed: {reason}")
        lifetime = wanted.lifetime_seconds or credentials.lifetime_of(before)
        expires_at = now + credentials.checked_lifetime(round(lifetime))
        draft = replace(before, expires_at=expires_at)
        credential, certificate = await signed(store.state, draft, wanted.csr, now)
        await store.propose([Update(object=credential)])
        return issued(manager, credential.id, certificate, now)

    async def update(self, request: web.Request) -> web.Response:
        """``POST /swarmd/access/grants/{id}``: of a credential, or of a trust rule and its logins."""
        store = ClientStore(self._node, request)
        # An older manager would keep streams open after a grant is removed.
        require_feature(store.state, "a change of grants", PROTECTION)
        wanted = parse(grant_changes.GrantChange, body_object(await read_json(request)), "Grants")
        words = (
            f"{sign}{grant}={value}"
            for sign, grants in (("+", wanted.add), ("-", wanted.remove))
            for grant, value in grant_changes.listed(grants)
        )
        stacks = (("+", wanted.add_stacks), ("-", wanted.remove_stacks))
        of_stacks = (f"{sign}stack={name}" for sign, names in stacks for name in names)
        audit_detail(request, " ".join((*of_stacks, *words)))
        answer: Json = {}

        def decide() -> list[Change]:
            holder = grant_changes.find_holder(store.state, request.match_info["id"])
            named = holder if isinstance(holder, Credential) else holder.spec
            audit_object(request, named.name, holder.id)
            rights = grant_changes.changed_rights(named.rights, wanted)
            warnings = grant_changes.warnings_for(rights, wanted)
            answer.update(Name=named.name, Rights=render(rights), Warnings=warnings)
            answer.update(TrustRule=named is not holder)
            return grant_changes.rights_changes(store.state, holder, rights, self._clock.now())

        await update_in_sequence(store, decide)
        audit_done(request, "trust-rule update" if answer["TrustRule"] else "")
        return json_response(answer)

    async def revoke(self, request: web.Request) -> web.Response:
        """``DELETE /swarmd/access/credentials/{id}``; it can be repeated."""
        store = ClientStore(self._node, request)

        def decide() -> list[Change]:
            credential = credentials.find_credential(store.state, request.match_info["id"])
            revoked = replace(credential, revoked_at=self._clock.now())
            return [] if credential.revoked_at else [Update(object=revoked)]

        await update_in_sequence(store, decide)
        return web.Response(status=204)


async def signed(state: State, draft: Credential, csr: str, now: float) -> tuple[Credential, bytes]:
    """The credential with a new certificate for the key of a certificate request, and that certificate.

    Raises:
        InvalidInputError: the certificate request is invalid.
        ConflictError: the API port is closed.
    """
    cluster = ca_cluster(state)
    if not cluster.api.port:
        raise ConflictError(
            "the API port is closed, so a credential could not be used",
            hint="open it with `swarmctl swarm update --api-port 2376`",
        )

    def sign() -> tuple[Credential, bytes]:
        from common.pki import api_certificates  # noqa: PLC0415 - slow to load

        root, request = issuing_root(cluster.root_ca), csr.encode(errors="replace")
        certificate = api_certificates.sign_credential(root, request, draft.id, cluster.id, now)
        fingerprint = api_certificates.fingerprint(certificate)
        issuer = credentials.issuer_digest(cluster.root_ca)
        return replace(
            draft, fingerprint=fingerprint, issuer_digest=issuer, issued_at=now
        ), certificate

    return await asyncio.to_thread(sign)


def issued(
    manager: RunningManager, credential_id: str, certificate: bytes, now: float
) -> web.Response:
    """The response with a stored credential and everything that a client needs besides its key."""
    state = manager.store.state
    credential = state.credentials.get(credential_id)
    if credential is None:
        raise UnavailableError("the credential was removed while it was being issued")
    port = _rendered_port(manager)
    connection = {key: port[key] for key in ("Addresses", "TrustRoot")}
    answer = _rendered(state, credential, now) | connection | {"Certificate": certificate.decode()}
    return json_response(answer, status=201)


def _rendered(state: State, credential: Credential, now: float) -> Json:
    shown: Json = render(credential)
    shown["State"] = credentials.credential_state(credential, ca_cluster(state).root_ca, now).value
    return shown


def _outdated_files(state: State, before: ApiSettings, now: float) -> list[str]:
    """A warning if issued files may hold an address that the current settings no longer serve."""
    cluster = ca_cluster(state)
    after = cluster.api
    is_kept = before.port == after.port and set(before.names) <= set(after.names)
    if is_kept or not (before.port and after.port):
        return []
    has_files = state.trust_rules or any(
        credentials.credential_state(one, cluster.root_ca, now)
        is credentials.CredentialState.ACTIVE
        for one in state.credentials.values()
    )
    warning = (
        "existing credential and connection files keep the addresses that they were issued with. "
        "Issue new files with `swarmctl access renew` and `swarmctl access trust export`"
    )
    return [warning] if has_files else []


def _report_of(cluster: Cluster, node_id: str) -> ApiListener | None:
    """A manager's report on the current settings; None while it has not applied them."""
    report = cluster.api_listeners.get(node_id)
    if not cluster.api.port:
        return ApiListener(settings=cluster.api) if report is None else None
    return report if report is not None and report.settings == cluster.api else None


def _rendered_port(manager: RunningManager) -> Json:
    state, managers = manager.store.state, manager.managers()
    cluster = ca_cluster(state)
    listeners = []
    for node_id in sorted(managers):
        node, report = state.nodes.get(node_id), _report_of(cluster, node_id)
        error = "it has not applied the settings yet" if report is None else report.error
        if managers[node_id].reachability is Reachability.UNREACHABLE:
            error = "it is unreachable"
        name = node_name(node) if node is not None else node_id
        listeners.append({"NodeID": node_id, "Name": name, "Error": error})
    addresses = client_addresses(cluster.api, sorted(one.addr for one in managers.values()))
    return {
        "Port": cluster.api.port,
        "Names": cluster.api.names,
        "Addresses": addresses if cluster.api.port else [],
        "TrustRoot": trust_of(cluster.root_ca).decode(),
        "Managers": listeners,
    }
