"""Grants that a request needs: the refusal that names them, and the command that adds them. Pure."""

import re
import shlex
from collections.abc import Iterable
from itertools import islice

from common.access.grants import (
    GRANTS_MAX,
    Grant,
    checked_values,
    flag_of,
    is_bind_granted,
    is_granted,
    is_port_granted,
    port_range,
)
from common.errors import ForbiddenError, InvalidInputError
from common.model.access import Rights
from common.model.stack import check_stack_name

Needed = tuple[Grant, str]
"""A grant and its value; "" if the caller may not learn the value."""


class MissingGrantError(ForbiddenError):
    """A refusal with the grants that it needs: ``own`` for what the message names, ``others`` for further fields."""

    def __init__(
        self,
        message: str,
        credential: str,
        own: tuple[Needed, ...],
        others: tuple[Needed, ...] = (),
        reason: str = "",
    ) -> None:
        self.credential, self.own, self.grants = credential, own, own + others
        self.reason = reason or f"it needs the grant {flags_of(own)}"
        self.needs = self.reason + (f"; other fields need {flags_of(others)}" if others else "")
        """The hint without the command."""
        self.flag = flags_of(self.grants[:1])
        command = update_command(credential, self.grants)
        advice = command and f"; an administrator can run `{command}`"
        super().__init__(message, hint=self.needs + advice)


def includes(rights: Rights, grant: Grant, value: str) -> bool:
    """Whether the rights allow all that a grant would."""
    if grant is Grant.PORT:
        ports, protocol = port_range(value)
        return is_port_granted(rights, ports[0], protocol, last=ports[-1])
    if grant is Grant.BIND:
        path = value.removesuffix(":ro")
        return is_bind_granted(rights, path, is_read_only=path != value)
    return is_granted(rights, grant, value)


def flags_of(grants: Iterable[Needed]) -> str:
    """The grants as flags of ``swarmctl access create``."""
    return " ".join(flag_of(grant, shlex.quote(value or "NAME")) for grant, value in grants)


def update_command(credential: str, grants: Iterable[Needed]) -> str:
    """The command that adds the grants; "" if none can be added. The values come from the refused client."""
    flags = [
        flag_of(grant, shlex.quote(value), "-add")
        for grant, value in islice(filter(_can_be_granted, grants), GRANTS_MAX)
    ]
    command = " ".join(("swarmctl access update", shlex.quote(credential), *flags))
    return command if flags else ""


def looks_like_rehearsal(stack: str) -> bool:
    """Whether a rehearsal could get this name. It has no underscore, so its objects' names are no other stack's."""
    return re.fullmatch(r"[^_]+-rehearsal-[0-9]+", stack) is not None


def stack_advice(credential: str, stack: str) -> str:
    """The end of a hint, with the command that adds a stack; "" if that would not help."""
    try:
        check_stack_name(stack)
    except InvalidInputError:
        return ""
    command = f"swarmctl access update {shlex.quote(credential)} --stack-add {stack}"
    return "" if looks_like_rehearsal(stack) else f"; an administrator can run `{command}`"


def _can_be_granted(needed: Needed) -> bool:
    grant, value = needed
    try:
        checked_values(grant, (value,))
    except InvalidInputError:
        return False
    return value.isprintable()
