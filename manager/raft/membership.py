"""Cluster membership: peers, configurations along the log, and majorities of their members."""

from bisect import bisect_right
from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace

from common.encoding.codec import decode, encode, tagged
from common.errors import ConflictError, NotFoundError

MEMBER_ID_DIGITS = 16
"""The length of a member id in hexadecimal digits."""


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class Peer:
    """One member of the Raft cluster."""

    member_id: str
    """Generated for each join; the id of a removed member is never used again."""
    node_id: str
    """The id of its node, which is the common name of its certificate."""
    address: str
    """``host:port`` of its cluster listener."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RaftStatus:
    """The status of the Raft cluster as one member sees it."""

    me: Peer
    members: tuple[Peer, ...]
    """The latest configuration in this member's log, ordered by id."""
    leader: Peer | None
    """The leader as this member knows it; None: it knows none."""
    is_leader: bool
    """Whether this member leads and has applied everything that was committed before it did."""
    reachable: frozenset[str]
    """Ids of the members in contact with the leader, or with a link to this member; always includes itself."""
    term: int
    last_index: int
    commit: int
    applied: int
    snapshot: int
    """The index of the latest snapshot; 0: there is none."""
    removed: frozenset[str]
    """Ids of members that were removed permanently, by what is committed."""
    is_member: bool = False
    """Whether this member is part of the committed configuration: its addition can no longer be reverted."""
    nodes: frozenset[str] = frozenset()
    """The nodes of all members in the latest or the committed configuration: their votes may count."""
    removed_nodes: frozenset[str] = frozenset()
    """Nodes of removed members that have no other member."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Configuration:
    """The members at one index of the log, and the ids of removed members."""

    members: tuple[Peer, ...] = ()
    """Ordered by id."""
    removed: frozenset[str] = frozenset()
    removed_nodes: frozenset[str] = frozenset()
    """Nodes of removed members that have no other member: their certificates may still be valid."""

    @property
    def ids(self) -> frozenset[str]:
        """The ids of the members."""
        return frozenset(peer.member_id for peer in self.members)

    def peer(self, member_id: str) -> Peer | None:
        """The member with that id."""
        return next((peer for peer in self.members if peer.member_id == member_id), None)


@dataclass(frozen=True, slots=True, kw_only=True)
class AddMember:
    """Adds a member, or changes the address of an existing one."""

    peer: Peer


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoveMember:
    """Removes a member permanently."""

    member_id: str


@dataclass(frozen=True, slots=True, kw_only=True)
class OnlyMember:
    """Makes this the only member: a new cluster, or ``--force-new-cluster``."""

    peer: Peer


Change = AddMember | RemoveMember | OnlyMember

tagged(AddMember, RemoveMember, OnlyMember)


def changed(configuration: Configuration, change: Change) -> Configuration:
    """Applies a change to a configuration. Idempotent."""
    match change:
        case AddMember(peer=peer):
            others = [m for m in configuration.members if m.member_id != peer.member_id]
            return replace(
                configuration,
                members=tuple(sorted([*others, peer])),
                removed_nodes=configuration.removed_nodes - {peer.node_id},
            )
        case RemoveMember(member_id=member_id):
            left = tuple(m for m in configuration.members if m.member_id != member_id)
            return Configuration(
                members=left,
                removed=configuration.removed | {member_id},
                removed_nodes=_without_member(configuration, left),
            )
        case OnlyMember(peer=peer):
            gone = configuration.ids - {peer.member_id}
            # A survivor's log may contain its own removal, which the lost members never committed.
            removed = (configuration.removed | gone) - {peer.member_id}
            return Configuration(
                members=(peer,),
                removed=removed,
                removed_nodes=_without_member(configuration, (peer,)),
            )


def _without_member(before: Configuration, left: "tuple[Peer, ...]") -> frozenset[str]:
    """The nodes of former members that have no member now."""
    nodes = before.removed_nodes | {member.node_id for member in before.members}
    return nodes - {member.node_id for member in left}


def check_addition(configuration: Configuration, peer: Peer, *, may_return: bool) -> None:
    """Validates the addition of a member.

    Raises:
        ConflictError: its id was removed, or is another node's, or its node has another member.
    """
    if not may_return:
        raise ConflictError(
            f"manager {peer.member_id} was removed from the swarm", hint="join with a new id"
        )
    known = configuration.peer(peer.member_id)
    if known is not None and known.node_id != peer.node_id:
        raise ConflictError(f"manager {peer.member_id} is on another node: {known.node_id}")
    for member in configuration.members:
        if member.node_id == peer.node_id and member.member_id != peer.member_id:
            raise ConflictError(
                f"node {peer.node_id} is already a manager, as {member.member_id}",
                hint="remove that manager first",
            )


def check_removal(configuration: Configuration, member_id: str) -> None:
    """Refuses to remove an unknown member or the last one.

    Raises:
        NotFoundError: there is no such member.
        ConflictError: it is the last member.
    """
    if configuration.peer(member_id) is None:
        raise NotFoundError(f"manager {member_id} not found")
    if len(configuration.members) == 1:
        raise ConflictError("cannot remove the last manager of a swarm")


def pack_configuration(configuration: Configuration) -> bytes:
    """Encodes a configuration for a snapshot."""
    return encode(configuration)


def unpack_configuration(data: bytes) -> Configuration:
    """Decodes a configuration."""
    return decode(Configuration, data)


def pack_change(change: Change) -> bytes:
    """Encodes a change for the log."""
    return encode(change)


def unpack_change(data: bytes) -> Change:
    """Decodes a change."""
    change: Change = decode(Change, data)  # type: ignore[arg-type] # a union is a type for the codec
    return change


class Configurations:
    """The configurations along the log. The latest counts, committed or not; truncating the log reverts it."""

    def __init__(self, index: int = 0, configuration: Configuration | None = None) -> None:
        """``configuration`` is valid from ``index`` on, which comes from a snapshot."""
        self._indexes = [index]
        self._configurations = [configuration or Configuration()]

    @property
    def latest(self) -> Configuration:
        """The configuration at the end of the log."""
        return self._configurations[-1]

    @property
    def latest_index(self) -> int:
        """The index at which the latest configuration was appended."""
        return self._indexes[-1]

    def at(self, index: int) -> Configuration:
        """The configuration at an index."""
        return self._configurations[max(bisect_right(self._indexes, index) - 1, 0)]

    def note(self, index: int, change: Change) -> None:
        """Adds the change at ``index``, the last entry."""
        self._indexes.append(index)
        self._configurations.append(changed(self.latest, change))

    def cut_from(self, index: int) -> None:
        """Reverts the changes from an index on."""
        while len(self._indexes) > 1 and self._indexes[-1] >= index:
            self._indexes.pop()
            self._configurations.pop()

    def compact(self, through: int) -> None:
        """Drops the configurations before the one that is valid at ``through``."""
        first = max(bisect_right(self._indexes, through) - 1, 0)
        del self._indexes[:first], self._configurations[:first]


def majority_of(members: int) -> int:
    """The size of a majority."""
    return members // 2 + 1


def is_majority(among: Collection[str], members: Collection[str]) -> bool:
    """Whether more than half of ``members`` are in ``among``; False without members."""
    return bool(members) and sum(1 for m in members if m in among) >= majority_of(len(members))


def agreed(values: Iterable[int]) -> int:
    """The greatest value that a majority has reached, given one value per member; 0 without members."""
    ordered = sorted(values)
    return ordered[(len(ordered) - 1) // 2] if ordered else 0
