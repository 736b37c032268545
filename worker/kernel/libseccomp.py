"""Seccomp filters as values, compiled to BPF programs by libseccomp.

A program is compiled once and loaded by many processes (``syscalls.load_filter``).
"""

import ctypes
import errno
import os
import platform
import struct
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import IntEnum

from common.errors import InvalidInputError
from common.system.descriptors import closing_fd
from worker.kernel.libraries import load_library
from worker.kernel.syscalls import memfd_create

LIBRARY = "libseccomp.so.2"
PACKAGE = "libseccomp2"
"""Where Debian has the library."""
INSTRUCTIONS_MAX = 4096
"""The kernel takes no longer program (BPF_MAXINSNS)."""
CONDITIONS_MAX = 6
"""A system call has six arguments."""

KILL_PROCESS = 0x80000000
KILL_THREAD = 0
TRAP = 0x00030000
ERRNO = 0x00050000
TRACE = 0x7FF00000
LOG = 0x7FFC0000
ALLOW = 0x7FFF0000
_DATA_MASK = 0xFFFF

_ATTRIBUTE_OPTIMIZE = 8
_BINARY_TREE = 2
_UNKNOWN_SYSCALL = -1
_MULTIPLEXED = range(-9999, _UNKNOWN_SYSCALL)
"""The library's numbers for calls that go through socketcall or ipc; lower ones are of calls that do not exist."""
_X32_BIT = 0x40000000
_AUDIT_64_BIT = 0x80000000

_LOAD = 0x20
_JUMP = 0x05
_IF_EQUAL = 0x15
_IF_GREATER = 0x25
_IF_AT_LEAST = 0x35
_RETURN = 0x06
_RANGES_PER_RETURN = 100
"""A conditional jump skips at most 255 instructions."""
_NUMBER_OFFSET = 0
_ARCHITECTURE_OFFSET = 4


class Comparison(IntEnum):
    """How an argument is compared with a value."""

    NE = 1
    LT = 2
    LE = 3
    EQ = 4
    GE = 5
    GT = 6
    MASKED_EQ = 7


@dataclass(frozen=True, slots=True)
class Condition:
    """A condition on one argument of a system call."""

    index: int
    """0 to 5."""
    comparison: Comparison
    value: int
    """The mask of MASKED_EQ."""
    masked_value: int = 0
    """What MASKED_EQ compares with."""


@dataclass(frozen=True, slots=True)
class FilterRule:
    """The action for a system call when all conditions hold."""

    name: str
    action: int
    conditions: tuple[Condition, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Filter:
    """A filter: the first matching rule decides, else the default action."""

    default_action: int
    architectures: tuple[str, ...]
    """Names of libseccomp: "x86_64", "x86", "x32"; processes of other architectures are killed."""
    rules: tuple[FilterRule, ...]


def errno_action(number: int) -> int:
    """The call fails with this error."""
    return ERRNO | number & _DATA_MASK


def trace_action(number: int) -> int:
    """A tracer decides; without one, the call fails."""
    return TRACE | number & _DATA_MASK


def native_architecture() -> str:
    """This machine's, by libseccomp's name."""
    return platform.machine()


def compile_filter(wanted: Filter) -> bytes:
    """Compiles a filter to a BPF program: an array of ``struct sock_filter``.

    Rules for system calls that the library does not know are left out, as in runc. A call that is newer than all calls
    of the filter fails with ENOSYS: programs then use an older one, where EPERM would end them.

    Raises:
        InvalidInputError: the filter cannot be made: the library's words, or it is too long.
        SystemFailureError: the host does not have the library.
    """
    library = _load()
    context = library.seccomp_init(wanted.default_action)
    if not context:
        raise InvalidInputError("invalid seccomp default action")
    try:
        tokens = _set_architectures(library, context, wanted.architectures)
        _check(library.seccomp_attr_set(context, _ATTRIBUTE_OPTIMIZE, _BINARY_TREE), "optimize")
        allowed = _always_allowed(library, tokens, wanted)
        for rule in wanted.rules:
            if rule.name not in allowed:
                _add(library, context, rule, wanted.default_action)
        program = _allowed_ranges(library, tokens, allowed) + _export(library, context)
    finally:
        library.seccomp_release(context)
    if not _is_permissive(wanted.default_action):
        names = {rule.name for rule in wanted.rules}
        newest = {token: _newest(library, token, names) for token in tokens}
        program = _unknown_as_missing(newest) + program
    if len(program) // 8 > INSTRUCTIONS_MAX:
        raise InvalidInputError(
            f"the seccomp profile compiles to {len(program) // 8} instructions, "
            f"more than the kernel's limit of {INSTRUCTIONS_MAX}"
        )
    return program


def _is_permissive(action: int) -> bool:
    return action in (ALLOW, LOG, errno_action(errno.ENOSYS))


def _set_architectures(
    library: ctypes.CDLL, context: int, architectures: tuple[str, ...]
) -> list[int]:
    """Sets the filter's architectures; returns the library's tokens of those that it knows."""
    native = library.seccomp_arch_native()
    tokens = []
    for name in architectures:
        token = library.seccomp_arch_resolve_name(name.encode())
        if not token:
            continue  # The machine's kernel cannot run programs of an architecture that the library does not know.
        code = library.seccomp_arch_add(context, token)
        if code == -errno.EDOM:
            continue  # An architecture of the other byte order cannot run either.
        if code != -errno.EEXIST:
            _check(code, f"architecture {name}")
        tokens.append(token)
    if native not in tokens:
        _check(library.seccomp_arch_remove(context, native), "architecture")
    if not tokens:
        raise InvalidInputError("the seccomp profile covers no architecture of this machine")
    return tokens


def _add(library: ctypes.CDLL, context: int, rule: FilterRule, default_action: int) -> None:
    number = library.seccomp_syscall_resolve_name(rule.name.encode())
    if number == _UNKNOWN_SYSCALL or rule.action == default_action:
        return
    array = (_Comparison * len(rule.conditions))(*map(_comparison, rule.conditions))
    code = library.seccomp_rule_add_array(context, rule.action, number, len(array), array)
    _check(code, f"rule for {rule.name}")


class _Comparison(ctypes.Structure):
    """``struct scmp_arg_cmp``."""

    _fields_ = (
        ("index", ctypes.c_uint),
        ("comparison", ctypes.c_int),
        ("first", ctypes.c_uint64),
        ("second", ctypes.c_uint64),
    )


def _comparison(condition: Condition) -> _Comparison:
    return _Comparison(
        condition.index, int(condition.comparison), condition.value, condition.masked_value
    )


def _export(library: ctypes.CDLL, context: int) -> bytes:
    with closing_fd(memfd_create("seccomp")) as file:
        _check(library.seccomp_export_bpf(context, file), "export")
        return os.pread(file, os.fstat(file).st_size, 0)


def _check(code: int, what: str) -> None:
    if code < 0:
        raise InvalidInputError(f"seccomp profile: {what}: {os.strerror(-code)}")


# -- calls that are always allowed -----------------------------------------------------------------


def _always_allowed(library: ctypes.CDLL, tokens: Iterable[int], wanted: Filter) -> frozenset[str]:
    """The calls that are allowed by their number alone.

    The library compares each number, where ranges take less than half of the instructions. The kernel compiles a
    filter for every process that loads it, such as each healthcheck.
    """
    if wanted.default_action == ALLOW:
        return frozenset()
    others = {rule.name for rule in wanted.rules if rule.action != ALLOW or rule.conditions}
    return frozenset(
        name
        for name in {rule.name for rule in wanted.rules} - others
        if all(_number(library, token, name) not in _MULTIPLEXED for token in tokens)
    )


def _allowed_ranges(library: ctypes.CDLL, tokens: Iterable[int], names: Collection[str]) -> bytes:
    """Instructions that go before a program: they allow these calls, and pass all others on."""
    blocks = b""
    for token in tokens if names else ():
        numbers = {_number(library, token, name) for name in names}
        is_x32 = max(numbers) >= _X32_BIT
        body = _instruction(_LOAD, _NUMBER_OFFSET)
        ranges = list(_ranges(number for number in numbers if number >= 0))
        for start in range(0, len(ranges), _RANGES_PER_RETURN):
            body += _allow_if_in(ranges[start : start + _RANGES_PER_RETURN])
        blocks += _instruction(_LOAD, _ARCHITECTURE_OFFSET)
        blocks += _instruction(_IF_EQUAL, token | _AUDIT_64_BIT if is_x32 else token, 1, 0)
        blocks += _instruction(_JUMP, len(body) // 8) + body
    return blocks


def _allow_if_in(ranges: Sequence[tuple[int, int]]) -> bytes:
    """Allows the call if its loaded number is in one of the ranges.

    It is a binary search: on each load, the kernel interprets the filter for every number to fill its cache.
    """
    bounds = [bound for first, last in ranges for bound in (first, last + 1)]

    def search(low: int, high: int, to_return: int) -> bytes:
        """One comparison for each of ``bounds[low:high]``. A number is allowed if it reaches an odd count of bounds."""
        if low == high:
            return b""
        middle = (low + high) // 2
        below, above = middle - low, high - middle - 1
        allow = below + above + to_return
        when_true = below if above else allow + middle % 2
        when_false = 0 if below else allow + 1 - middle % 2
        return (
            _instruction(_IF_AT_LEAST, bounds[middle], when_true, when_false)
            + search(low, middle, above + to_return)
            + search(middle + 1, high, to_return)
        )

    return search(0, len(bounds), 0) + _instruction(_RETURN, ALLOW)


def _ranges(numbers: Iterable[int]) -> Iterator[tuple[int, int]]:
    """The first and the last of each run of consecutive numbers."""
    present = set(numbers)
    firsts = sorted(number for number in present if number - 1 not in present)
    lasts = sorted(number for number in present if number + 1 not in present)
    return zip(firsts, lasts, strict=True)


def _number(library: ctypes.CDLL, token: int, name: str) -> int:
    """The number of a call on an architecture; negative if it has none there."""
    return int(library.seccomp_syscall_resolve_name_arch(token, name.encode()))


# -- calls of the future ---------------------------------------------------------------------------


def _newest(library: ctypes.CDLL, token: int, names: Iterable[str]) -> int:
    return max((_number(library, token, name) for name in names), default=_UNKNOWN_SYSCALL)


def _unknown_as_missing(newest: dict[int, int]) -> bytes:
    """Instructions that go before a program: calls above an architecture's newest one do not exist."""
    ranges: dict[int, list[tuple[int, int]]] = {}
    for token, last in newest.items():
        if last >= _X32_BIT:  # For the kernel it is x86_64, with its own range of numbers.
            ranges.setdefault(token | _AUDIT_64_BIT, []).append((_X32_BIT, last))
        elif last >= 0:
            ranges.setdefault(token, []).append((0, last))
    return b"".join(_block(token, found) for token, found in ranges.items())


def _block(token: int, ranges: list[tuple[int, int]]) -> bytes:
    """BPF for one architecture: the range of a call's number decides which known call is the last one."""
    tests = b""
    for first, last in sorted(ranges):
        behind = len(tests) // 8
        tests = (
            _instruction(_IF_AT_LEAST, first, 0, 3)
            + _instruction(_IF_GREATER, last, 0, 1)
            + _instruction(_RETURN, errno_action(errno.ENOSYS))
            + _instruction(_JUMP, behind)
            + tests
        )
    body = _instruction(_LOAD, _NUMBER_OFFSET) + tests
    return (
        _instruction(_LOAD, _ARCHITECTURE_OFFSET)
        + _instruction(_IF_EQUAL, token, 0, len(body) // 8)
        + body
    )


def _instruction(code: int, value: int, when_true: int = 0, when_false: int = 0) -> bytes:
    return struct.pack("<HBBI", code, when_true, when_false, value)


def _load() -> ctypes.CDLL:
    library = load_library(LIBRARY, PACKAGE)
    pointer, number, word = ctypes.c_void_p, ctypes.c_int, ctypes.c_uint32
    for name, result, arguments in (
        ("seccomp_init", pointer, (word,)),
        ("seccomp_release", None, (pointer,)),
        ("seccomp_attr_set", number, (pointer, number, word)),
        ("seccomp_arch_native", word, ()),
        ("seccomp_arch_resolve_name", word, (ctypes.c_char_p,)),
        ("seccomp_arch_add", number, (pointer, word)),
        ("seccomp_arch_remove", number, (pointer, word)),
        ("seccomp_syscall_resolve_name", number, (ctypes.c_char_p,)),
        ("seccomp_syscall_resolve_name_arch", number, (word, ctypes.c_char_p)),
        ("seccomp_rule_add_array", number, (pointer, word, number, ctypes.c_uint, pointer)),
        ("seccomp_export_bpf", number, (pointer, number)),
    ):
        function = getattr(library, name)
        function.restype, function.argtypes = result, arguments
    return library
