"""The safety rules of Raft, one method each.

They are methods so that the simulation can disable each one and must then find a violation; README.md lists what each
prevents. They are pure.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, order=True)
class LogEnd:
    """The term and index of the last entry. The greater one is more up to date."""

    term: int
    index: int


class Rules:
    """The safety rules. Tests replace single methods."""

    # ---------------------------------------------------------------------------------- elections

    def may_campaign(self, *, is_member: bool) -> bool:
        """A new member waits until its addition is in its log; a removed one never campaigns."""
        return is_member

    def needs_pre_vote(self) -> bool:
        """Pre-vote: a member raises its term only after a majority said that it would vote for it."""
        return True

    def sticks_to_leader(self, *, hears_leader: bool, forced: bool) -> bool:
        """A member in contact with a leader refuses to vote, unless the leader itself requests the election."""
        return hears_leader and not forced

    def is_log_up_to_date(self, *, candidate: LogEnd, voter: LogEnd) -> bool:
        """A candidate gets a pre-vote only if its log is at least as up to date as the voter's."""
        return candidate >= voter

    def counts_vote(
        self, *, is_member: bool, is_repeated: bool, term: int, current_term: int
    ) -> bool:
        """A vote counts once, if it comes from a member of the latest configuration, in the term of the election."""
        return is_member and not is_repeated and term == current_term

    def keeps_leading(self, *, hears_majority: bool) -> bool:
        """A leader without contact to a majority steps down (check quorum)."""
        return hears_majority

    def is_late(self, *, seconds_late: float, seconds_max: float) -> bool:
        """A member that was suspended reads pending messages before it campaigns."""
        return seconds_late > seconds_max

    # -------------------------------------------------------------------------------- replication

    def durable_index(self, *, durable: int, last: int) -> int:  # noqa: ARG002 - what a mutant would say
        """The leader counts its own log only up to the durable index."""
        return durable

    def acknowledged_index(self, *, match: int, durable: int) -> int:
        """A follower acknowledges only entries that match the leader's log and are durable."""
        return min(match, durable)

    def counts_acknowledgement(self, *, is_known: bool, term: int, current_term: int) -> bool:
        """An acknowledgement counts if it comes from a known peer, in the leader's term."""
        return is_known and term == current_term

    def is_conflict(self, *, own_term: int, term: int) -> bool:
        """The log is truncated only at a real conflict: a delayed message must not shorten it."""
        return own_term != term

    def may_cut(self, *, index: int, commit: int) -> bool:
        """Committed entries are never truncated."""
        return index > commit

    # --------------------------------------------------------------------------------- membership

    def may_change_members(self, *, is_change_pending: bool, own_term_committed: bool) -> bool:
        """One membership change at a time, and none before the leader has committed an entry of its own term."""
        return own_term_committed and not is_change_pending

    def may_return(self, *, was_removed: bool) -> bool:
        """The id of a removed member is never used again."""
        return not was_removed

    # -------------------------------------------------------------------------------------- reads

    def may_answer_read(self, *, round_agreed: int, round_begun: int) -> bool:
        """A read is answered after a majority has answered a round that began after the read."""
        return round_agreed >= round_begun

    def read_index(self, *, commit: int, first_of_term: int) -> int:
        """The commit index; for a new leader at least the first entry of its term."""
        return max(commit, first_of_term)
