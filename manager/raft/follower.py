"""Log replication on a follower: guards PySyncObj's AppendEntries, and acknowledges durable entries."""

import logging
from collections.abc import Sequence

from manager.raft.election import Elections
from manager.raft.log import LogEntry
from manager.raft.rules import LogEnd
from manager.raft.state import Member, Role, SafetyViolationError
from manager.raft.transport.messages import Append, Appended

_log = logging.getLogger("swarmd.raft.following")


class Follower:
    """The follower's state for the leader of the present term."""

    def __init__(self, member: Member, elections: Elections) -> None:
        self._member, self._deps, self._elections = member, member.deps, elections
        self._term = 0
        """The term of the following fields."""
        self._match = 0
        """The log matches the leader's up to this index."""
        self._acknowledged = 0
        self.round = 0
        """The latest round received."""

    def accept_leader(self, sender: str, term: int, allowance_seconds: float = 0.0) -> bool:
        """Accepts the sender as the leader of ``term``; False: the term is over, and the sender is told so.

        Raises:
            SafetyViolationError: there are two leaders in one term.
        """
        member = self._member
        if term < member.term:
            self._deps.links.send(sender, Appended(term=member.term, match=0, round=0, rejected=1))
            return False
        if term == member.term and (
            member.leads or (member.leader not in (None, sender) and member.role is Role.FOLLOWER)
        ):
            raise SafetyViolationError(
                f"{sender} and {member.leader} are both leaders in term {term}"
            )
        if term > member.term or member.leader != sender:
            member.follow(sender, term)
        if self._term != term:
            self._term, self._match, self._acknowledged, self.round = term, 0, 0, 0
        self._elections.leader_heard(allowance_seconds)
        return True

    def on_append(self, sender: str, append: Append) -> None:
        """Handles AppendEntries or a heartbeat from the leader that ``accept_leader`` has accepted."""
        grown = append.round > self.round
        self.round = max(self.round, append.round)
        first = append.previous_index + 1
        if any(entry[1] != index for index, entry in enumerate(append.entries, first)):
            _log.error("entries out of order", extra={"first": first})
            return
        verified = append.previous_index + len(append.entries)
        previous, new = self._without_known(append)
        matches, index = self._member.append_entries(
            sender, previous, new, min(append.commit, verified)
        )
        if not matches:
            self._answer(match=self._before_term(index, previous.index), rejected=first)
            return
        match = min(index, verified)
        self._match = max(self._match, match)
        if grown or not append.entries or self._member.journal.durable >= match:
            self._acknowledge()

    def _without_known(self, append: Append) -> tuple[LogEnd, Sequence[LogEntry]]:
        """The entries that are not in the log yet, and the one before them."""
        journal, is_conflict = self._member.journal, self._deps.rules.is_conflict
        known = max(append.previous_index, journal.before.index)
        for _, index, term in append.entries[known - append.previous_index :]:
            if index > journal.last_index or is_conflict(
                own_term=journal.term_of(index), term=term
            ):
                break
            known = index
        # A committed entry is in the log of every later leader.
        is_certain = known > append.previous_index or known <= self._member.commit
        term = journal.term_of(known) if is_certain else append.previous_term
        return LogEnd(term, known), append.entries[known - append.previous_index :]

    def _before_term(self, hint: int, rejected: int) -> int:
        """Where the leader should try next. PySyncObj goes back by one entry per round trip, this by one term."""
        journal = self._member.journal
        if rejected <= journal.last_index:
            term = journal.term_of(rejected)
            while hint > self._member.commit and journal.term_of(hint) == term:
                hint -= 1
        return hint

    def written(self) -> None:
        """Acknowledges entries that have become durable."""
        member = self._member
        is_followed = member.role is Role.FOLLOWER and self._term == member.term
        if is_followed and self._durable_match() > self._acknowledged:
            self._acknowledge()

    def installed(self, index: int) -> None:
        """A snapshot of the leader was installed up to ``index``."""
        self._match = max(self._match, index)
        self._acknowledge()

    def _durable_match(self) -> int:
        return self._deps.rules.acknowledged_index(
            match=self._match, durable=self._member.journal.durable
        )

    def _acknowledge(self) -> None:
        self._acknowledged = max(self._acknowledged, self._durable_match())
        self._answer(match=self._durable_match(), rejected=0)

    def _answer(self, *, match: int, rejected: int) -> None:
        if self._member.leader is not None:
            self._deps.links.send(
                self._member.leader,
                Appended(
                    term=self._member.term,
                    match=match,
                    round=self.round,
                    rejected=rejected,
                    allowance_seconds=self._deps.lag.allowance_seconds,
                ),
            )
