"""User namespace remapping (``--userns-remap``): reads the id ranges from /etc/subuid and /etc/subgid."""

import grp
import pwd
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from common.errors import InvalidInputError
from common.system.limit_log import limited
from worker.runtime.bundle import IdMapping

DEFAULT = "default"
DEFAULT_NAME = "swarmd"
"""The user whose ranges "default" takes, as in Docker, if it has any."""
SUBUID = Path("/etc/subuid")
SUBGID = Path("/etc/subgid")
RANGE_SIZE = 65536
"""Ids of a container if no range is configured: all 16-bit ids."""
RANGES_MAX = 120
"""The kernel takes the lines of a user namespace in one write of less than a page."""
FIRST_FREE = 100_000
"""Where distributions begin to give ranges to users."""
_LAST_ID = (1 << 32) - 2
_PARTS = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class Remap:
    """The mapping of users and groups."""

    uids: tuple[IdMapping, ...]
    gids: tuple[IdMapping, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Range:
    """One line of /etc/subuid or /etc/subgid."""

    owner: str
    """A name or a number."""
    first: int
    size: int


def remap_of(setting: str, subuid: Path = SUBUID, subgid: Path = SUBGID) -> Remap | None:
    """Resolves a setting: "" is none, "default", or "user" or "user:group" by name or id.

    Raises:
        InvalidInputError: there is no such user, or no range is its.
    """
    if not setting:
        return None
    uids, gids = parse_ranges(_text(subuid)), parse_ranges(_text(subgid))
    if setting == DEFAULT:
        owned = mappings_of(uids, {DEFAULT_NAME}), mappings_of(gids, {DEFAULT_NAME})
        if all(owned):
            return Remap(uids=owned[0], gids=owned[1])
        free = free_range([*uids, *gids])
        return Remap(uids=free, gids=free)
    user, sign, group = setting.partition(":")
    found = Remap(
        uids=mappings_of(uids, _names_of_user(user)),
        gids=mappings_of(gids, _names_of_group(group) if sign else _names_of_user(user)),
    )
    for kind, path, mappings in (("user", subuid, found.uids), ("group", subgid, found.gids)):
        if not mappings:
            raise InvalidInputError(
                f"invalid userns-remap {setting!r}: no subordinate {kind} id range found in {path}",
                hint=f"add a line such as {user}:{FIRST_FREE}:{RANGE_SIZE}",
            )
    return found


def parse_ranges(text: str) -> tuple[Range, ...]:
    """Parses lines "owner:first:size"; skips others, as newuidmap does."""
    found = []
    for line in text.splitlines():
        parts = line.strip().split(":")
        if len(parts) == _PARTS and parts[1].isdigit() and parts[2].isdigit():
            found.append(Range(owner=parts[0], first=int(parts[1]), size=int(parts[2])))
    return tuple(found)


def mappings_of(ranges: Sequence[Range], owners: set[str]) -> tuple[IdMapping, ...]:
    """Maps a container's ids, from 0 on, to all ranges of an owner, in order."""
    mappings: list[IdMapping] = []
    inside = 0
    for one in ranges:
        usable = one.size and one.first and one.first + one.size - 1 <= _LAST_ID
        if one.owner in owners and usable:
            mappings.append(IdMapping(container_id=inside, host_id=one.first, size=one.size))
            inside += one.size
    return limited(mappings, RANGES_MAX, "subordinate id ranges are mapped by userns-remap")


def free_range(taken: Sequence[Range]) -> tuple[IdMapping, ...]:
    """The first free range. It need not be the same for ever: files of containers have ids of their own.

    Raises:
        InvalidInputError: there is none.
    """
    first = FIRST_FREE
    for one in sorted(taken, key=lambda one: one.first):
        if one.first < first + RANGE_SIZE and first < one.first + one.size:
            first = one.first + one.size
    if first + RANGE_SIZE - 1 > _LAST_ID:
        raise InvalidInputError("invalid userns-remap 'default': no free id range")
    return (IdMapping(container_id=0, host_id=first, size=RANGE_SIZE),)


def _text(path: Path) -> str:
    try:
        return path.read_text()
    except FileNotFoundError:
        return ""


def _names_of_user(user: str) -> set[str]:
    """Both ways that a line can call it."""
    try:
        found = pwd.getpwuid(int(user)) if user.isdigit() else pwd.getpwnam(user)
    except KeyError:
        raise InvalidInputError(f"invalid userns-remap: user {user!r} not found") from None
    return {found.pw_name, str(found.pw_uid)}


def _names_of_group(group: str) -> set[str]:
    try:
        found = grp.getgrgid(int(group)) if group.isdigit() else grp.getgrnam(group)
    except KeyError:
        raise InvalidInputError(f"invalid userns-remap: group {group!r} not found") from None
    return {found.gr_name, str(found.gr_gid)}
