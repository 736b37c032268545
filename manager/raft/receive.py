"""Dispatches messages from other members to their handlers."""

from collections.abc import Callable
from typing import Any

from manager.raft.apply import Applier
from manager.raft.election import Elections
from manager.raft.follower import Follower
from manager.raft.leader import Leader
from manager.raft.snapshot.receive import SnapshotReceiver
from manager.raft.state import Member
from manager.raft.transport.messages import (
    Append,
    Appended,
    AskVote,
    Message,
    Removed,
    SnapshotOffer,
    SnapshotPart,
    SnapshotWanted,
    TakeOver,
    Vote,
)


class Receiver:
    """Handles every message; requests that followers forward go to ``on_forwarded``."""

    def __init__(
        self,
        member: Member,
        elections: Elections,
        follower: Follower,
        replication: Leader,
        snapshot_receiver: SnapshotReceiver,
        applier: Applier,
    ) -> None:
        self._member, self._deps = member, member.deps
        self._follower, self._replication = follower, replication
        self._snapshot_receiver, self._applier = snapshot_receiver, applier
        self.on_forwarded: Callable[[str, Message], None] = lambda _sender, _message: None
        self._handlers: dict[type, Callable[[str, Any], bool | None]] = {
            Append: self._on_append,
            Appended: self._on_appended,
            AskVote: elections.on_ask_vote,
            Vote: elections.on_vote,
            TakeOver: elections.on_take_over,
            SnapshotOffer: self._on_offer,
            SnapshotPart: self._on_part,
            SnapshotWanted: self._on_wanted,
            Removed: self._on_removed,
        }

    def take(self, sender: str, message: Message) -> bool:
        """Handles a message; a removed sender is notified instead. Returns whether the loop needs a turn.

        Heartbeats and their answers, most of the traffic of an idle cluster, need none.
        """
        if self.is_removed(sender):
            self._deps.links.send(sender, Removed(member_id=sender))
            return False
        return self._handlers.get(type(message), self.on_forwarded)(sender, message) is not False

    def is_removed(self, member_id: str) -> bool:
        """Whether that id was removed permanently, by what is committed."""
        member = self._member
        return member_id in member.configurations.at(member.commit).removed

    def _on_append(self, sender: str, append: Append) -> bool:
        member = self._member
        before = member.term, member.leader, member.commit
        if (
            self._follower.accept_leader(sender, append.term, append.allowance_seconds)
            and not self._snapshot_receiver.is_restoring
        ):
            self._follower.on_append(sender, append)
        return bool(append.entries) or (member.term, member.leader, member.commit) != before

    def _on_appended(self, sender: str, answer: Appended) -> bool:
        is_news = self._observe_term(sender, answer.term)
        return self._replication.on_appended(sender, answer) or is_news

    def _on_offer(self, sender: str, offer: SnapshotOffer) -> None:
        if self._follower.accept_leader(sender, offer.term):
            self._snapshot_receiver.on_offer(offer)

    def _on_part(self, sender: str, part: SnapshotPart) -> None:
        if self._follower.accept_leader(sender, part.term):
            self._snapshot_receiver.on_part(part)

    def _on_wanted(self, sender: str, wanted: SnapshotWanted) -> None:
        self._observe_term(sender, wanted.term)
        self._replication.on_wanted(sender, wanted)

    def _on_removed(self, sender: str, message: Removed) -> None:
        """Only members are trusted with this: a former member must not stop this one."""
        if sender in self._member.voters and message.member_id == self._deps.me.member_id:
            self._applier.mark_removed()

    def _observe_term(self, sender: str, term: int) -> bool:
        """Becomes a follower when a member is in a later term; returns whether it does."""
        is_over = term > self._member.term and sender in self._member.voters
        if is_over:
            self._member.step_down(term)
        return is_over
