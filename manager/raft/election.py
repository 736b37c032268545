"""Leader election: the timeout and the pre-vote, and the guards around PySyncObj's campaign and votes."""

import logging

from common.system.lag import bounded_allowance
from manager.raft.membership import is_majority
from manager.raft.rules import LogEnd
from manager.raft.state import Member
from manager.raft.transport.messages import AskVote, TakeOver, Vote

_log = logging.getLogger("swarmd.raft.elections")


class Ballot:
    """The votes received in one election or pre-vote."""

    def __init__(self, term: int, *, pre: bool, own: str) -> None:
        self.term, self.pre = term, pre
        self.votes = {own}


class Elections:
    """This member's part in elections."""

    def __init__(self, member: Member) -> None:
        self._member, self._deps = member, member.deps
        self._ballot: Ballot | None = None
        self._heard_at = float("-inf")
        self._leader_allowance = 0.0
        self.deadline = 0.0
        """The election timeout: when it campaigns without contact to a leader."""
        self.reset_deadline()

    # ------------------------------------------------------------------------------------- waiting

    def reset_deadline(self) -> None:
        """Restarts the election timeout."""
        settings = self._deps.settings
        timeout = self._deps.rng.uniform(
            settings.election_seconds_min, settings.election_seconds_max
        )
        self.deadline = self._now() + timeout + self._allowance()

    def _allowance(self) -> float:
        """An election does not help a leader that is only slow: it adds to the load of every node."""
        return max(self._deps.lag.allowance_seconds, self._leader_allowance)

    def _retry_soon(self) -> None:
        """After a tie, retries sooner than after a whole election timeout: there is no leader to wait for."""
        shortest = self._deps.settings.election_seconds_min
        self._leader_allowance = 0.0
        longest = shortest + self._allowance()
        self.deadline = self._now() + self._deps.rng.uniform(longest / 4, longest)

    def _defer_to_candidate(self) -> None:
        """Waits a little longer: two candidates at once would split the votes."""
        shortest = self._deps.settings.election_seconds_min
        self.deadline = max(self.deadline, self._now() + shortest / 4)

    def leader_heard(self, allowance_seconds: float = 0.0) -> None:
        """Records contact with the leader of this term, and how much longer than usual it asks to be waited for."""
        self._leader_allowance = bounded_allowance(allowance_seconds)
        self._heard_at = self._now()
        self._ballot = None
        self.reset_deadline()

    def leader_lost(self) -> None:
        """Shortens the election timeout after the link to the leader broke: its process may have ended."""
        self._heard_at = float("-inf")
        soon = self._deps.rng.uniform(0.0, self._deps.settings.lost_link_seconds_max)
        self.deadline = min(self.deadline, self._now() + soon)

    def hears_leader(self) -> bool:
        """Whether this member has contact with a leader."""
        if self._member.leads:
            return True
        silent = self._now() - self._heard_at
        return silent < self._deps.settings.election_seconds_min + self._allowance()

    # --------------------------------------------------------------------------------- campaigning

    def campaign_if_due(self) -> None:
        """Starts a pre-vote or an election after the election timeout."""
        member = self._member
        if member.leads or self._now() < self.deadline:
            return
        self._retry_soon()
        if not self._deps.rules.may_campaign(is_member=member.is_member):
            self._ask_whether_removed()
            return
        member.step_down(member.term)
        if member.others and self._deps.rules.needs_pre_vote():
            self._ballot = Ballot(member.term + 1, pre=True, own=self._deps.me.member_id)
            self._ask_for_pre_votes()
        else:
            self.campaign()

    def _ask_whether_removed(self) -> None:
        """Asks whether its removal, which is in its log, is committed: members that know it answer ``Removed``.

        The question is a pre-vote, which changes nothing, and its answers are not counted.
        """
        member = self._member
        if self._deps.me.member_id in member.configuration.removed:
            self._ask_for_pre_votes()

    def campaign(self, *, forced: bool = False) -> None:
        """Starts an election in the next term."""
        self._retry_soon()
        member = self._member
        _log.info("starting an election", extra={"term": member.term + 1})
        self._ballot = Ballot(member.term + 1, pre=False, own=self._deps.me.member_id)
        for other, term, end in member.campaign():
            question = AskVote(term=term, last_index=end.index, last_term=end.term, forced=forced)
            self._deps.links.send(other, question)

    def _ask_for_pre_votes(self) -> None:
        member, end = self._member, self._member.log_end
        question = AskVote(term=member.term + 1, last_index=end.index, last_term=end.term, pre=True)
        for other in member.others:
            self._deps.links.send(other, question)

    def on_vote(self, sender: str, vote: Vote) -> None:
        """Counts a pre-vote, or passes a valid vote to PySyncObj."""
        member, ballot = self._member, self._ballot
        if not vote.granted:
            if vote.term > member.term and sender in member.voters:
                member.step_down(vote.term)
            return
        if ballot is None or vote.pre != ballot.pre:
            return
        if not self._deps.rules.counts_vote(
            is_member=sender in member.voters,
            is_repeated=sender in ballot.votes,
            term=vote.term,
            current_term=ballot.term,
        ):
            return
        ballot.votes.add(sender)
        if not ballot.pre:
            member.count_vote(sender, vote.term)
        elif is_majority(ballot.votes, member.voters):
            self._ballot = None
            if ballot.term == member.term + 1 and not member.leads:
                self.campaign()

    # -------------------------------------------------------------------------------------- voting

    def on_ask_vote(self, sender: str, question: AskVote) -> None:
        """Grants or refuses a vote. A granted vote is durable before it is sent."""
        member, rules = self._member, self._deps.rules
        end = LogEnd(question.last_term, question.last_index)
        if rules.sticks_to_leader(hears_leader=self.hears_leader(), forced=question.forced):
            granted = False
        elif question.pre:
            is_up_to_date = rules.is_log_up_to_date(candidate=end, voter=member.log_end)
            if granted := question.term > member.term and is_up_to_date:
                self._defer_to_candidate()
        else:
            is_repeated = (member.term, member.vote) == (question.term, sender)
            if granted := is_repeated or member.request_vote(sender, question.term, end):
                self.reset_deadline()
        term = question.term if granted else member.term
        self._deps.links.send(sender, Vote(term=term, granted=granted, pre=question.pre))

    def on_take_over(self, sender: str, message: TakeOver) -> None:
        """Campaigns at once, at the request of the leader (leadership transfer)."""
        member = self._member
        if (
            message.term == member.term
            and sender == member.leader
            and self._deps.rules.may_campaign(is_member=member.is_member)
        ):
            self.campaign(forced=True)

    def _now(self) -> float:
        return self._deps.clock.monotonic()
