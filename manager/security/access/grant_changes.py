"""Adds and removes the grants of a credential, or of a trust rule and its logins. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from common.access.grants import Grant, checked_rights, checked_values
from common.access.needed_grants import Needed, flags_of, includes
from common.errors import ConflictError, InvalidInputError, NotFoundError
from common.model.access import Credential, Rights, TrustRule
from manager.security.access import credentials, trust_rules
from manager.store.changes import Change, Update
from manager.store.state import State


@dataclass(frozen=True, slots=True, kw_only=True)
class GrantChange:
    """The body of the request; ``add`` and ``remove`` are as ``Rights.grants``."""

    add: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    remove: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    add_stacks: tuple[str, ...] = ()
    remove_stacks: tuple[str, ...] = ()


def listed(grants: Mapping[str, tuple[str, ...]]) -> list[Needed]:
    """Each grant in its canonical spelling; raises ``InvalidInputError`` for an invalid one."""
    checked = {kind: checked_values(kind, values) for kind, values in grants.items()}
    return [(Grant(kind), value) for kind, values in checked.items() for value in values]


def find_holder(state: State, reference: str) -> Credential | TrustRule:
    """Finds a trust rule by name or id, or else a credential.

    Raises:
        NotFoundError: there is none.
        ConflictError: the credential was revoked, or comes from a login.
    """
    for rule in state.trust_rules.values():
        if reference in (rule.id, rule.spec.name):
            return rule
    try:
        found = credentials.find_credential(state, reference)
    except NotFoundError:
        raise NotFoundError(f"credential or trust rule {reference[:100]} not found") from None
    if found.revoked_at:
        raise ConflictError(f"credential {found.name} cannot be updated: it was revoked")
    if found.trust_rule_id:
        raise ConflictError(
            f"credential {found.id} cannot be updated: it comes from a login",
            hint=f"update its trust rule {found.name}",
        )
    return found


def changed_rights(rights: Rights, change: GrantChange) -> Rights:
    """The rights after the change. Removing a grant that they lack is an error: a wider one may be meant.

    Raises:
        InvalidInputError: the change is empty or invalid, or does not apply to the role.
    """
    added, removed = listed(change.add), listed(change.remove)
    if not (added or removed or change.add_stacks or change.remove_stacks):
        raise InvalidInputError("no grant to add or remove")
    for stack in change.remove_stacks:
        if stack not in rights.stacks or stack in change.add_stacks:
            raise InvalidInputError(
                f"cannot remove the stack {stack[:100]}",
                hint="name one of its stacks, and do not add it too",
            )
    stacks = (
        one for one in (*rights.stacks, *change.add_stacks) if one not in change.remove_stacks
    )
    if both := [one for one in added if one in removed]:
        raise InvalidInputError(f"cannot both add and remove {flags_of(both)}")
    if absent := [one for one in removed if one[1] not in rights.grants.get(one[0], ())]:
        raise InvalidInputError(
            f"cannot remove {flags_of(absent)}: no such grant",
            hint="write it as `swarmctl access inspect` or `access trust inspect` shows it",
        )
    grants = {
        kind: tuple(value for value in values if (kind, value) not in removed)
        for kind, values in rights.grants.items()
    }
    for grant, value in added:
        if value not in (values := grants.get(grant.value, ())):
            grants[grant.value] = (*values, value)
    return checked_rights(replace(rights, stacks=tuple(dict.fromkeys(stacks)), grants=grants))


def warnings_for(rights: Rights, change: GrantChange) -> list[str]:
    """For each removed grant that the remaining rights still include."""
    kept = (one for one in listed(change.remove) if includes(rights, *one))
    return [f"another grant still includes {flags_of([one])}" for one in kept]


def rights_changes(
    state: State, holder: Credential | TrustRule, rights: Rights, now: float
) -> list[Change]:
    """Stores the rights. A login rewrites its rule, so it is either among the changes or gets the new rights."""
    if isinstance(holder, Credential):
        return [_with_rights(holder, rights)] if rights != holder.rights else []
    logins = (one for one in state.credentials.values() if one.trust_rule_id == holder.id)
    return [
        Update(object=replace(holder, spec=replace(holder.spec, rights=rights))),
        *(_with_rights(one, rights) for one in logins if trust_rules.is_active_login(one, now)),
    ]


def _with_rights(credential: Credential, rights: Rights) -> Change:
    issued_at = credential.issued_at or credential.updated_at
    return Update(object=replace(credential, rights=rights, issued_at=issued_at))
