"""The replication progress of one follower, and its flow control. Pure."""

from collections import deque
from enum import Enum, auto

from manager.raft.settings import RaftSettings


class Stage(Enum):
    """The replication stage of a follower."""

    PROBING = auto()
    """The match index is unknown: one message at a time."""
    STREAMING = auto()
    """The match index is known: entries are pipelined, within limits."""
    SNAPSHOT = auto()
    """The follower needs compacted entries, and gets a snapshot."""


class Progress:
    """The replication progress of one follower."""

    def __init__(self, next_index: int, now: float) -> None:
        self.is_voter = False
        """False for a learner: it is about to be added, or was just removed."""
        self.stage = Stage.PROBING
        self.match = 0
        """Everything up to here is durable on the follower and matches."""
        self.next = next_index
        """The next entry to send."""
        self.round = 0
        """The latest round that it answered."""
        self.heard_at = now
        """The time of its last answer."""
        self.allowance_seconds = 0.0
        """How much longer than usual its answers may take."""
        self.sent_at = float("-inf")
        """The time of the last message to it."""
        self.sent_round = 0
        self.sent_commit = 0
        """The last round and commit index sent."""
        self.waits_for_answer = False
        """While probing: a probe is in flight."""
        self._in_flight: deque[tuple[int, int]] = deque()
        self._in_flight_bytes = 0

    def may_send(self, settings: RaftSettings) -> bool:
        """Whether flow control permits more entries."""
        match self.stage:
            case Stage.PROBING:
                return not self.waits_for_answer
            case Stage.STREAMING:
                return (
                    self._in_flight_bytes < settings.in_flight_bytes_max
                    and self.next - self.match <= settings.in_flight_entries_max
                )
            case Stage.SNAPSHOT:
                return False

    def sent(self, last: int, size: int) -> None:
        """Records that entries up to ``last`` were sent, with ``size`` bytes."""
        if self.stage is Stage.STREAMING:
            self.next = last + 1
            self._in_flight.append((last, size))
            self._in_flight_bytes += size
        else:
            self.waits_for_answer = True

    def acknowledged(self, match: int) -> bool:
        """Records an acknowledgement; returns whether it changed anything."""
        while self._in_flight and self._in_flight[0][0] <= match:
            self._in_flight_bytes -= self._in_flight.popleft()[1]
        is_progress = match > self.match or self.stage is Stage.PROBING
        self.match = max(self.match, match)
        if self.stage is Stage.PROBING:
            self._begin(Stage.STREAMING, self.match + 1)
        elif self.stage is Stage.STREAMING:
            self.next = max(self.next, self.match + 1)
        return is_progress

    def rejected(self, previous: int, hint: int) -> bool:
        """Records a rejection of ``previous``; returns False for an outdated answer."""
        late = (
            previous <= self.match
            if self.stage is Stage.STREAMING
            else self.stage is Stage.SNAPSHOT or previous != self.next - 1
        )
        if not late:
            self.probe(min(hint, previous - 1) + 1)
        return not late

    def probe(self, next_index: int | None = None) -> None:
        """Starts probing: messages in flight may be lost."""
        wanted = self.match + 1 if next_index is None else next_index
        self._begin(Stage.PROBING, max(wanted, self.match + 1))

    def await_snapshot(self) -> None:
        """Switches to sending a snapshot."""
        self._begin(Stage.SNAPSHOT, self.next)

    def _begin(self, stage: Stage, next_index: int) -> None:
        self.stage, self.next = stage, next_index
        self.waits_for_answer = False
        self._in_flight.clear()
        self._in_flight_bytes = 0
