"""Compiles seccomp filters, to BPF or to an OCI runtime's JSON, and caches them."""

import json
import platform
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final

from worker.kernel import libseccomp
from worker.kernel.libseccomp import Condition, Filter, compile_filter, native_architecture
from worker.runtime.seccomp import Machine, filter_for

UNCONFINED = "unconfined"
BUILTIN = "builtin"
"""Docker's name of the default profile."""
PROGRAMS_MAX = 32
"""Programs kept, some 8 KB each; making one takes about 20 ms."""


def seccomp_program(profile: str, capabilities: frozenset[str]) -> bytes:
    """The BPF program for a profile: "" or "builtin" is the default one, otherwise a profile's JSON.

    "unconfined" is b"": no filter.

    Raises:
        InvalidInputError: the profile is none.
        NotImplementedHereError: it wants what is not offered.
        SystemFailureError: the host has no libseccomp.
    """
    if profile == UNCONFINED:
        return b""
    return _program("" if profile == BUILTIN else profile, capabilities)


@lru_cache(maxsize=PROGRAMS_MAX)
def _program(profile: str, capabilities: frozenset[str]) -> bytes:
    return compile_filter(seccomp_filter(profile, capabilities))


def seccomp_filter(profile: str, capabilities: frozenset[str]) -> Filter:
    """The filter for a container with these capabilities on this host.

    Raises:
        InvalidInputError: the profile is none.
        NotImplementedHereError: it wants what is not offered.
    """
    if profile in ("", BUILTIN):
        from worker.runtime.seccomp_default import DEFAULT_PROFILE  # noqa: PLC0415 - only with containers

        return filter_for(DEFAULT_PROFILE, capabilities, this_machine())
    from worker.runtime.seccomp_json import parse_profile  # noqa: PLC0415 - only with a custom profile

    return filter_for(parse_profile(profile), capabilities, this_machine())


def this_machine() -> Machine:
    """Architecture and kernel version of this host."""
    numbers = platform.release().split("-")[0].split(".")
    major, minor = (int(number) if number.isdecimal() else 0 for number in (*numbers, "0")[:2])
    return Machine(architecture=native_architecture(), kernel=(major, minor))


_ACTIONS: Final = {
    libseccomp.KILL_PROCESS: "SCMP_ACT_KILL_PROCESS",
    libseccomp.KILL_THREAD: "SCMP_ACT_KILL_THREAD",
    libseccomp.TRAP: "SCMP_ACT_TRAP",
    libseccomp.ERRNO: "SCMP_ACT_ERRNO",
    libseccomp.TRACE: "SCMP_ACT_TRACE",
    libseccomp.LOG: "SCMP_ACT_LOG",
    libseccomp.ALLOW: "SCMP_ACT_ALLOW",
}
_WITH_ERROR: Final = (libseccomp.ERRNO, libseccomp.TRACE)
_DATA_MASK: Final = 0xFFFF


def seccomp_rules(profile: str, capabilities: frozenset[str]) -> bytes:
    """The same filter as JSON, for an OCI runtime; b"" is no filter.

    Raises:
        InvalidInputError: the profile is none.
        NotImplementedHereError: it wants what is not offered.
    """
    return b"" if profile == UNCONFINED else _rules(profile, capabilities)


@lru_cache(maxsize=PROGRAMS_MAX)
def _rules(profile: str, capabilities: frozenset[str]) -> bytes:
    return json.dumps(oci_seccomp(seccomp_filter(profile, capabilities))).encode()


def oci_seccomp(wanted: Filter) -> dict[str, Any]:
    """``linux.seccomp`` of the OCI specification, with equal rules combined."""
    alike: dict[tuple[int, tuple[Condition, ...]], list[str]] = {}
    for rule in wanted.rules:
        alike.setdefault((rule.action, rule.conditions), []).append(rule.name)
    default = dict(_action(wanted.default_action, "defaultAction", "defaultErrnoRet"))
    return {
        **default,
        "architectures": [f"SCMP_ARCH_{name.upper()}" for name in wanted.architectures],
        "syscalls": [
            {
                "names": names,
                **dict(_action(action, "action", "errnoRet")),
                "args": [_argument(condition) for condition in conditions],
            }
            for (action, conditions), names in alike.items()
        ],
    }


def _action(action: int, name: str, error: str) -> Iterator[tuple[str, Any]]:
    kind = action & ~_DATA_MASK
    yield name, _ACTIONS[kind]
    if kind in _WITH_ERROR:
        yield error, action & _DATA_MASK


def _argument(condition: Condition) -> dict[str, Any]:
    return {
        "index": condition.index,
        "value": condition.value,
        "valueTwo": condition.masked_value,
        "op": f"SCMP_CMP_{condition.comparison.name}",
    }
