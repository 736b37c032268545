"""Parses ``SecurityOpt`` of a create request. Pure."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from common.errors import InvalidInputError, NotImplementedHereError
from worker.runtime.apparmor_profile import DEFAULT_PROFILE, DOCKERS_DEFAULT

_TRUE: Final = frozenset({"1", "t", "true", "T", "TRUE", "True"})
_FALSE: Final = frozenset({"0", "f", "false", "F", "FALSE", "False"})
_LABELS: Final = frozenset({"disable", "user", "role", "type", "level", "filetype", "nested"})
PROFILE_CHARACTERS_MAX: Final = 512


@dataclass(frozen=True, slots=True, kw_only=True)
class SecurityOptions:
    """The parsed options."""

    no_new_privileges: bool = False
    seccomp_profile: str = ""
    """"" is the default one, "unconfined", or the JSON text of one."""
    apparmor_profile: str = ""
    """"" is the default one, "unconfined", or the name of one."""
    writable_cgroups: bool | None = None
    """None: only in a privileged container."""
    lines: tuple[str, ...] = ()
    """As they were, to be shown."""


def security_of(lines: Iterable[str], *, has_selinux: bool = False) -> SecurityOptions:
    """Parses the options; a later one overrides an earlier one.

    Labels are SELinux's: without it they mean nothing, and are shown again.

    Raises:
        InvalidInputError: an option that there is not, in Docker's words.
        NotImplementedHereError: one that there is, but not here.
    """
    no_new_privileges, profile, apparmor = False, "", ""
    writable_cgroups = None
    for line in lines:
        name, value = _parts(line)
        match name:
            case "no-new-privileges":
                no_new_privileges = _bool(line, value)
            case "writable-cgroups":
                writable_cgroups = _bool(line, value)
            case "seccomp":
                profile = "" if value == "builtin" else value
            case "apparmor":
                apparmor = _apparmor_profile(line, value)
            case "label":
                _check_label(line, value, has_selinux=has_selinux)
            case _:
                raise InvalidInputError(f'invalid --security-opt 2: "{line}"')
    return SecurityOptions(
        no_new_privileges=no_new_privileges,
        seccomp_profile=profile,
        apparmor_profile=apparmor,
        writable_cgroups=writable_cgroups,
        lines=tuple(lines),
    )


def _parts(line: str) -> tuple[str, str]:
    if line in ("no-new-privileges", "writable-cgroups"):
        return line, "true"
    if line == "disable":
        return "label", "disable"
    positions = [position for position in (line.find("="), line.find(":")) if position > 0]
    if not positions:
        raise InvalidInputError(f'invalid --security-opt 1: "{line}"')
    return line[: min(positions)], line[min(positions) + 1 :]


def _bool(line: str, value: str) -> bool:
    if value in _TRUE:
        return True
    if value in _FALSE:
        return False
    raise InvalidInputError(f'invalid --security-opt 2: "{line}"')


def _apparmor_profile(line: str, name: str) -> str:
    if not name.isprintable() or len(name) > PROFILE_CHARACTERS_MAX:
        raise InvalidInputError(f'invalid --security-opt 2: "{line}"')
    return DEFAULT_PROFILE if name == DOCKERS_DEFAULT else name


def _check_label(line: str, value: str, *, has_selinux: bool) -> None:
    if value.partition(":")[0] not in _LABELS:
        raise InvalidInputError(f'invalid --security-opt 2: "{line}"')
    if has_selinux and value != "disable":
        raise NotImplementedHereError(
            f"the security option {line} is not available: containers use swarmd's SELinux label",
            hint="use --security-opt label=disable to run without it",
        )
