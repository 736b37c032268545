"""Membership changes on the leader: add, remove, transfer leadership. One at a time."""

from collections.abc import Iterator
from contextlib import contextmanager

from common.errors import ConflictError, NotLeaderError, UnavailableError
from manager.raft.event_loop import RaftLoop
from manager.raft.log import change_command
from manager.raft.membership import (
    AddMember,
    Change,
    Peer,
    RemoveMember,
    check_addition,
    check_removal,
    is_majority,
)
from manager.raft.progress import Progress, Stage
from manager.raft.transport.messages import Removed, TakeOver

POLL_SECONDS = 0.02
"""How often the progress of another member is checked."""
SILENCE_SECONDS_MAX = 10.0
"""How long a new member may be silent before the addition fails."""
LAG_ENTRIES_MAX = 1000
"""A new member is added once it lacks no more entries than this."""
REMOVAL_NOTICE_SECONDS = 1.0
"""How long a removed member still gets messages, so that it learns of its removal."""
TRANSFER_SECONDS_MAX = 5.0
"""The timeout of a leadership transfer; meanwhile nothing is proposed."""


class Membership:
    """Changes the members of the cluster."""

    def __init__(self, raft: RaftLoop) -> None:
        self._raft, self._member = raft, raft.member
        self._deps, self._replication = self._member.deps, raft.replication
        self._is_changing = False

    async def add(self, peer: Peer) -> None:
        """Adds a new member once it has nearly caught up; updates the address of a known one.

        Raises:
            ConflictError: another change is under way, the id was removed, or its node has another member.
            UnavailableError: it does not answer.
            NotLeaderError: nothing was changed: this member does not lead.
            OutcomeUnknownError: leadership was lost meanwhile.
        """
        with self._one_change():
            configuration, rules = self._member.configuration, self._deps.rules
            known = configuration.peer(peer.member_id)
            if known == peer:
                return
            was_removed = peer.member_id in configuration.removed
            check_addition(
                configuration, peer, may_return=rules.may_return(was_removed=was_removed)
            )
            if known is not None:
                await self._change(AddMember(peer=peer))
                return
            progress = self._replication.add_learner(peer)
            self._raft.set_peers()
            try:
                await self._until_nearly_up_to_date(peer, progress)
                await self._change(AddMember(peer=peer))
            finally:
                self._replication.remove_learner(peer)
                self._raft.set_peers()

    async def remove(self, member_id: str, *, force: bool) -> None:
        """Removes another member permanently.

        Raises:
            NotFoundError: there is no such member.
            ConflictError: another change is under way, it is the last one, or too few of the others are there.
            NotLeaderError: nothing was changed: this member does not lead, or is the one: it has handed over then.
            OutcomeUnknownError: leadership was lost meanwhile.
        """
        with self._one_change():
            configuration = self._member.configuration
            check_removal(configuration, member_id)
            if member_id == self._deps.me.member_id:
                await self._transfer(None)
                raise NotLeaderError(
                    "leadership was transferred so that this manager can be removed"
                )
            left = configuration.ids - {member_id}
            if not force and not is_majority(self._replication.reachable(), left):
                raise ConflictError(
                    f"manager {member_id} cannot be removed: the remaining managers would lose quorum",
                    hint="start the other managers, or use --force",
                )
            peer = configuration.peer(member_id)
            if peer is not None:
                self._replication.add_learner(peer)
                try:
                    await self._change(RemoveMember(member_id=member_id))
                finally:
                    self._notify_removed(peer)

    async def transfer(self, member_id: str | None) -> None:
        """Transfers leadership to the given or the most up-to-date member; returns when this member follows.

        Raises:
            ConflictError: another change is under way.
            UnavailableError: no member can take over, or none did in time.
            NotLeaderError: this member does not lead.
        """
        with self._one_change():
            await self._transfer(member_id)

    # --------------------------------------------------------------------------------------- inside

    @contextmanager
    def _one_change(self) -> Iterator[None]:
        if not self._raft.leadership.leads.is_set():
            raise NotLeaderError("this manager is not the leader")
        if self._is_changing:
            raise ConflictError(
                "another manager is being added or removed", hint="try again in a moment"
            )
        self._is_changing = True
        try:
            yield
        finally:
            self._is_changing = False

    async def _change(self, change: Change) -> None:
        member = self._member
        if not self._deps.rules.may_change_members(
            is_change_pending=member.configurations.latest_index > member.commit,
            own_term_committed=member.commit >= member.first_of_term,
        ):
            raise ConflictError(
                "another manager is being added or removed", hint="try again in a moment"
            )
        await self._raft.propose(change_command(change))

    async def _until_nearly_up_to_date(self, peer: Peer, progress: Progress) -> None:
        clock, started, best = self._deps.clock, self._deps.clock.monotonic(), 0
        first_heard = progress.heard_at
        while True:
            if self._replication.peers.get(peer.member_id) is not progress:
                raise NotLeaderError("leadership was lost while the new manager was catching up")
            lacks = self._member.journal.last_index - progress.match
            if progress.stage is Stage.STREAMING and lacks <= LAG_ENTRIES_MAX:
                return
            if progress.match > best or progress.heard_at > first_heard:
                best, first_heard, started = progress.match, progress.heard_at, clock.monotonic()
            if clock.monotonic() - started > SILENCE_SECONDS_MAX:
                raise UnavailableError(
                    f"the new manager is not responding at {peer.address}",
                    hint="check that the other managers can reach that address",
                )
            await clock.sleep(POLL_SECONDS)

    def _notify_removed(self, peer: Peer) -> None:
        """Notifies a member of its removal once that is committed: before, it may be reverted."""
        if self._raft.receiver.is_removed(peer.member_id):
            self._deps.links.send(peer.member_id, Removed(member_id=peer.member_id))
        if self._member.configuration.peer(peer.member_id) is None:
            self._raft.later(REMOVAL_NOTICE_SECONDS, lambda: self._let_go(peer))
        else:
            self._let_go(peer)

    def _let_go(self, peer: Peer) -> None:
        self._replication.remove_learner(peer)
        self._raft.set_peers()

    async def _transfer(self, member_id: str | None) -> None:
        target = member_id if member_id is not None else self._best_transferee()
        progress = self._replication.peers.get(target)
        if progress is None or not progress.is_voter:
            raise UnavailableError(f"manager {target or '(any)'} cannot take over")
        clock, raft = self._deps.clock, self._raft
        ends = clock.monotonic() + TRANSFER_SECONDS_MAX
        asked_at = float("-inf")
        raft.leadership.is_handed_over = True
        try:
            while clock.monotonic() < ends:
                if not self._member.leads:
                    return
                has_everything = progress.match == self._member.journal.last_index
                pause = self._deps.settings.election_seconds_min
                if has_everything and clock.monotonic() - asked_at > pause:
                    asked_at = clock.monotonic()
                    self._deps.links.send(target, TakeOver(term=self._member.term))
                await clock.sleep(POLL_SECONDS)
            raise UnavailableError(f"manager {target} did not take over in time")
        finally:
            raft.leadership.is_handed_over = False

    def _best_transferee(self) -> str:
        reachable = self._replication.reachable()
        peers = self._replication.peers.items()
        able = [(p.match, name) for name, p in peers if p.is_voter and name in reachable]
        return max(able, default=(0, ""))[1]
