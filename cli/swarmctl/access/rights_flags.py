"""The flags that give rights, and the lifetime of a credential."""

import re
from collections.abc import Mapping
from typing import Any, Final

from cli.swarmctl.flags import arguments
from cli.swarmctl.flags.declaration import option, repeatable
from common.access.grants import Grant, flag_of
from common.model.access import AccessRole
from common.privileges import Privilege

_GRANTS: Final = {
    Grant.PRIVILEGE: ("PRIVILEGE", f"Grant a privilege: {', '.join(Privilege)}"),
    Grant.PORT: ("PORT", "Allow publishing a port or a range: 8080, 8000-8100, 53/udp"),
    Grant.BIND: ("PATH[:ro]", "Allow mounting exactly this host path"),
    Grant.CAPABILITY: ("CAPABILITY", "Allow adding a Linux capability"),
    Grant.IMAGE: ("PATTERN", "Allow building, pushing, removing and using an image repository"),
    Grant.BASE_IMAGE: ("PATTERN", "Allow using an image repository"),
    Grant.SECRET: ("PATTERN", "Allow a secret outside of the stacks"),
    Grant.CONFIG: ("PATTERN", "Allow a config outside of the stacks"),
    Grant.NETWORK: ("PATTERN", "Allow a network outside of the stacks"),
    Grant.VOLUME: ("PATTERN", "Allow a volume outside of the stacks"),
    Grant.HOST: (
        "NAME",
        "Allow routes for a host name, or with *. for the names directly below it",
    ),
    Grant.AUTH: ("PATTERN", "Allow forward auth by a service outside of the stacks"),
}
RIGHTS_FLAGS: Final = (
    option("--role", "Role", choices=tuple(role.value for role in AccessRole), required=True),
    repeatable("--stack STACK", "Stack that the role deploy may manage"),
    *(
        repeatable(flag_of(grant, _GRANTS[grant][0]), _GRANTS[grant][1], to=grant.name.lower())
        for grant in Grant
    ),
)
UPDATE_FLAGS: Final = (
    repeatable("--stack-add NAME", "Add a stack that it may deploy", to="stack_add"),
    repeatable("--stack-rm NAME", "Remove one of its stacks", to="stack_rm"),
    *(
        repeatable(flag_of(grant, value, f"-{verb}"), text, to=f"{grant.name.lower()}_{verb}")
        for grant, (value, allows) in _GRANTS.items()
        for verb, text in (
            ("add", allows),
            ("rm", f"Remove a grant of {flag_of(grant, '').strip()}"),
        )
    ),
)
_DAYS: Final = re.compile(r"([0-9]{1,6})d([0-9a-z.]*)")
_DAY_NANOSECONDS: Final = 24 * 3600 * arguments.NANO


def rights_of(flags: Mapping[str, Any]) -> dict[str, Any]:
    """The API's ``Rights`` for the values of ``RIGHTS_FLAGS``."""
    grants = {
        Grant.PRIVILEGE: flags["privilege"],
        Grant.PORT: flags["port"],
        Grant.BIND: flags["bind"],
        Grant.CAPABILITY: flags["capability"],
        Grant.IMAGE: flags["image"],
        Grant.BASE_IMAGE: flags["base_image"],
        Grant.SECRET: flags["secret"],
        Grant.CONFIG: flags["config"],
        Grant.NETWORK: flags["network"],
        Grant.VOLUME: flags["volume"],
        Grant.HOST: flags["host"],
        Grant.AUTH: flags["auth"],
    }
    return {
        "Role": flags["role"],
        "Stacks": flags["stack"],
        "Grants": {kind: values for kind, values in grants.items() if values},
    }


def grant_change(flags: Mapping[str, Any]) -> dict[str, Any]:
    """The API's request for the values of ``UPDATE_FLAGS``."""
    stacks = {"AddStacks": flags["stack_add"], "RemoveStacks": flags["stack_rm"]}
    return {key: names for key, names in stacks.items() if names} | {
        key: {one: values for one in Grant if (values := flags[f"{one.name.lower()}_{verb}"])}
        for key, verb in (("Add", "add"), ("Remove", "rm"))
    }


def grant_flags(rights: Mapping[str, Any]) -> list[str]:
    """The grants of the API's ``Rights``, written as flags."""
    return [
        flag_of(Grant(kind), value) if kind in tuple(Grant) else f"{kind}={value}"
        for kind, values in (rights.get("Grants") or {}).items()
        for value in values
    ]


def lifetime(text: str) -> int:
    """A duration that may begin with days (``90d``, ``1d12h``), in nanoseconds."""
    days, rest = match.groups() if (match := _DAYS.fullmatch(text)) else ("0", text)
    try:
        total = int(days) * _DAY_NANOSECONDS + (arguments.duration(rest) if rest else 0)
    except ValueError:
        total = 0
    if total < arguments.NANO:
        raise ValueError(f"invalid lifetime {text!r}: use a duration such as 90d, 12h or 30m")
    return total
