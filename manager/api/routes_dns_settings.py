"""The part ``DNS`` of ``POST /swarmd/routes/settings``. Loaded by a request that has it."""

import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final

from common.errors import ConflictError, InvalidInputError, UnavailableError
from common.features import GUARDS, is_enabled
from common.model.dns import DnsSettings
from common.model.secret import Secret
from common.model.stack import STACK_LABEL
from common.routes.hosts import WILDCARD
from common.text.wording import and_more, named
from manager.api.client_store import ClientStore
from manager.api.version_check import update_in_sequence
from manager.routes.dns.account_check import AccountCheck, check_account, route_names
from manager.routes.dns.interfaces import Account, Cause, DnsError
from manager.routes.dns.name_servers import SystemNameServers
from manager.routes.dns.options import account_of, parse_options
from manager.routes.dns.provider import LexiconProvider
from manager.routes.routers import routing_of
from manager.store.changes import Change, Delete
from manager.store.dns_secret import check_unused
from manager.store.state import State
from manager.store.store import MAX_CHANGES_PER_ENTRY

_PROVIDER: Final = r"[a-z0-9_]{1,40}"
_FORGETS: Final = (
    "swarmd forgets which address records are its own: "
    "to manage them again, each name needs `swarmctl route dns adopt`"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class DnsChange:
    """New settings that have passed their checks."""

    old: DnsSettings
    new: DnsSettings
    check: AccountCheck | None = None
    """None if the request names no provider and no secret."""
    forgets_records: bool = False
    """Decided beforehand: the leader deletes the names as soon as the settings are stored."""

    def applied_to(self, present: DnsSettings) -> DnsSettings:
        """The new settings; raises ``ConflictError`` if they were checked against others."""
        if present != self.old:
            raise ConflictError("the DNS settings have changed meanwhile", hint="try again")
        return self.new

    async def forget_zones(self, store: ClientStore) -> None:
        """Call it once the settings are stored. What the previous provider has answered no longer counts."""

        def outdated() -> list[Change]:
            revision = routing_of(store.state).dns.revision
            zones = [one for one in store.state.dns_zones.values() if one.revision != revision]
            return [
                Delete(table="dns_zone", id=one.id, basis=one.version)
                for one in zones[:MAX_CHANGES_PER_ENTRY]
            ]

        if self.new.provider != self.old.provider:
            for _ in range(0, len(store.state.dns_zones), MAX_CHANGES_PER_ENTRY):
                await update_in_sequence(store, outdated)

    def render(self) -> dict[str, Any] | None:
        """``DNSCheck`` of the response."""
        if (found := self.check) is None:
            return None
        return {
            "Zones": list(found.zones),
            "ForeignNames": list(found.foreign_names),
            "UncheckedNames": list(found.unchecked_names),
        }

    def warnings(self, state: State) -> Iterator[str]:
        """What the user should know once the settings are stored."""
        if self.check is not None:
            yield from _check_warnings(self.new.provider, self.check)
            if not routing_of(state).acme.email:
                yield "ACME is off until you set --acme-email"
        if self.old.provider not in ("", self.new.provider):
            yield from _remains(state, self.old, self.new)
        if self.forgets_records:
            yield _FORGETS
        previous = state.secrets.get(self.old.secret_id)
        if previous is not None and previous.id != self.new.secret_id:
            name = previous.spec.name
            yield f"secret {name} is no longer restricted to managers: remove it with `swarmctl secret rm {name}`"


async def checked_change(
    state: State, provider: str | None, secret: str | None, *, records: bool | None
) -> DnsChange:
    """None keeps a value, and the provider "" turns it off. A provider or a secret is tried, even an unchanged one.

    Raises:
        InvalidInputError: the settings or the options are invalid, or would lose a zone.
        NotFoundError: the secret does not exist.
    """
    old = routing_of(state).dns
    new = _requested(state, old, provider, secret)
    if records and not new.provider:
        raise InvalidInputError("--dns-records needs a DNS provider", hint="set --dns-provider")
    if records is not None:
        new = replace(new, manages_records=records, is_paused=False)
    is_tried = bool(new.provider and (provider or secret))
    if is_tried or new != old:
        new = replace(new, revision=old.revision + 1)
    if is_tried and is_enabled(state.cluster(), GUARDS):
        new = replace(new, probe_revision=new.revision)
    check = await _tried(state, new) if is_tried else None
    forgets_records = not new.provider and _owns_records(state)
    return DnsChange(old=old, new=new, check=check, forgets_records=forgets_records)


def _owns_records(state: State) -> bool:
    return any(one.owned for one in state.dns_names.values())


def _requested(
    state: State, old: DnsSettings, provider: str | None, secret: str | None
) -> DnsSettings:
    name = old.provider if provider is None else provider.lower()
    if not name:
        if secret:
            raise InvalidInputError("--dns-secret needs a DNS provider", hint="set --dns-provider")
        return DnsSettings(revision=old.revision)
    if not re.fullmatch(_PROVIDER, name):
        raise InvalidInputError(
            "invalid DNS provider", hint="use its name in dns-lexicon, such as cloudflare or ddns"
        )
    if secret is None and name == old.provider:
        return old
    if not secret:  # one provider must not be sent the token of another
        raise InvalidInputError(
            f"the DNS provider {name} needs --dns-secret",
            hint="put its options into a secret with `swarmctl secret create`",
        )
    found = state.find_secret(secret)
    _check_secret(state, found)
    # The user has seen no plan for the records at another provider.
    kept = old if name == old.provider else DnsSettings(provider=name, revision=old.revision)
    return replace(kept, secret_id=found.id)


def _check_secret(state: State, secret: Secret) -> None:
    """A stack's secret would block its removal, and a deploy would replace it."""
    spec = secret.spec
    if spec.generated is not None or STACK_LABEL in spec.labels:
        raise InvalidInputError(
            f"secret {spec.name} {'was generated' if spec.generated else 'belongs to a stack'}",
            hint="create one for the DNS provider with `swarmctl secret create`",
        )
    check_unused(state, secret)


async def _tried(state: State, new: DnsSettings) -> AccountCheck:
    if (secret := state.secrets.get(new.secret_id)) is None:
        raise InvalidInputError("the DNS secret is missing", hint="set --dns-secret")
    account = Account(provider=new.provider, options=parse_options(new.provider, secret.spec.data))
    present = None
    with suppress(InvalidInputError):  # options that cannot be read serve no zone
        present = account_of(state)
    provider = LexiconProvider()
    try:
        await provider.check_options(account)
    except DnsError as error:
        raise UnavailableError(f"cannot check the DNS secret: {error}") from error
    found = await check_account(state, account, present, provider, SystemNameServers())
    if found.lost:
        first = found.errors[found.lost[0]]
        cost = f"; then {_FORGETS}" if _owns_records(state) else ""
        raise InvalidInputError(
            f"the new DNS settings fail for {named('zone', found.lost)}, which swarmd manages: {first}",
            hint=f"correct the secret; to stop managing a zone, first set --dns-provider none{cost}"
            if first.cause is Cause.REFUSED
            else "check the options, or try again later",
        )
    return found


def _check_warnings(provider: str, found: AccountCheck) -> Iterator[str]:
    errors = found.errors
    if failed := [zone for zone in errors if errors[zone].cause is not Cause.REFUSED]:
        yield f"cannot query {provider} for {named('zone', failed)}: {errors[failed[0]]}"
    elif errors and not found.zones:
        yield f"{provider} denies access to every zone; check the credentials: {next(iter(errors.values()))}"
    if wildcards := [name for name in found.foreign_names if name.startswith(WILDCARD)]:
        yield f"no certificate can be ordered for {and_more(wildcards)}: {provider} gives no access to the zone"


def _remains(state: State, old: DnsSettings, new: DnsSettings) -> Iterator[str]:
    wildcards = [name for name in route_names(state) if name.startswith(WILDCARD)]
    if wildcards and not new.provider:
        yield f"without a DNS provider, no certificate is ordered or renewed for {and_more(wildcards)}"
    if old.manages_records and not new.manages_records:
        yield f"the address records at {old.provider} remain, and no longer follow the routers"
        if new.provider:
            yield f"DNS records are off at {new.provider} until you set --dns-records"
    challenges = state.dns_challenges.values()
    if names := sorted({copy.name for one in challenges for copy in one.copies}):
        yield f"the temporary records of {and_more(names)} remain at {old.provider}: remove them there"
    if names := sorted({one.name for one in challenges if not one.is_removed}):
        yield f"the TXT records of {and_more(names)} remain at {old.provider}: remove them there"
