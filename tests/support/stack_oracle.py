"""The test oracle for a protected stack: a database, the files that its rows refer to, and further volumes.

Like ``operator_oracle``, it imports nothing from swarmd. A *row* is any write, and has a number of its own.
It is negative in a clone or a rehearsal, whose volumes get one such row when they are copied.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field

from tests.support.operator_oracle import Journal, Rule

DATA, FILES = "shop_data", "shop_files"
PROMISED_OUTAGE_SECONDS, PROMISED_LOSS_SECONDS, ACCEPTED_LOSS_SECONDS = 40, 15, 300


@dataclass
class Ledger:
    """What the application knows of one volume."""

    node: str = ""
    """Where a writer has started last."""
    rows: dict[int, float] = field(default_factory=dict)
    """When each row that the volume must have was acknowledged."""
    may_lose_after: float = math.inf
    safe_until: float = -math.inf
    """Earlier rows were seen on two hosts, or a last sync was promised for them, and the stack is protected since."""


class StackOracle(Journal):
    def __init__(self, now: Callable[[], float]) -> None:
        super().__init__(now)
        self.ledgers = defaultdict[str, Ledger](Ledger)
        self.is_protected = False
        self.may_disagree = False
        """swarmd has warned of that."""
        self._file_of_row: dict[int, int] = {}
        self._outage: tuple[str, float] | None = None
        """The node, and the time after which a failover may lose its writes."""

    @property
    def writer(self) -> str:
        return self.ledgers[DATA].node

    # ------------------------------------------------------------------------ the application

    def acknowledged(self, volume: str, node: str, row: int, file: int = 0) -> None:
        """A row of the database may refer to a file that was acknowledged before it."""
        ledger = self.ledgers[volume]
        if node != ledger.node:
            self.violated(Rule.ONE_WRITER, f"{volume} on {node} after the start on {ledger.node}")
            return
        ledger.rows[row] = self._now()
        if file:
            self._file_of_row[row] = file

    def started(self, volume: str, node: str, found: Collection[int]) -> None:
        self.before_request()
        if min(found, default=0) < 0:
            self.violated(Rule.SEPARATE, f"{volume} starts on {node} with rows of a copy")
        ledger = self.ledgers[volume]
        lost = {row: at for row, at in ledger.rows.items() if row not in found}
        detail = f"{volume} starts on {node}, and lacks {len(lost)} of {len(ledger.rows)} rows"
        if lost or node != ledger.node:
            self.note(f"  {detail}")
        ledger.node = node
        ledger.rows = {row: at for row, at in ledger.rows.items() if row in found}
        if not lost:
            return
        if min(lost) < max(ledger.rows, default=0):
            self.violated(Rule.NO_LOSS, f"{detail}, but has later ones")
        elif (first := min(lost.values())) < max(ledger.may_lose_after, ledger.safe_until):
            rule = Rule.NO_LOSS if ledger.rows else Rule.NOT_EMPTY
            self.violated(rule, f"{detail}, from {first - self._began:.1f} on")

    def copy_writes(self, service: str, volume: str) -> None:
        if volume in self.ledgers:
            self.violated(Rule.SEPARATE, f"{service} writes to {volume}")

    def check_copy(self, volume: str, found: Collection[int], began: float, last_row: int) -> None:
        """A clone has succeeded. Copies had written up to ``last_row`` when its command began."""
        rows = self.ledgers[volume].rows
        until = began - (ACCEPTED_LOSS_SECONDS if self.is_protected else 0)
        lacking = [row for row, at in rows.items() if at < until and row not in found]
        if lacking or (rows and max(found, default=0) <= 0):
            self.violated(Rule.COPY, f"{len(lacking) or len(rows)} rows of {volume}")
        if any(-last_row <= row < 0 for row in found):
            self.violated(Rule.COPY, f"it has the rows of an earlier copy of {volume}")

    def check_instant(self, rows: Collection[int], files: Collection[int]) -> None:
        """What a database and an uploads service have that run together."""
        dangling = [row for row in rows if row in self._file_of_row]
        dangling = [row for row in dangling if self._file_of_row[row] not in files]
        if dangling and not self.may_disagree:
            self.violated(Rule.ONE_INSTANT, f"{len(dangling)} rows")
        for row in dangling:
            del self._file_of_row[row]

    def has_written(self, volume: str, since: float, other_than: str = "") -> bool:
        ledger = self.ledgers[volume]
        last = next(reversed(ledger.rows.values()), -math.inf)
        return last > since and ledger.node != other_than

    # ------------------------------------------------------------------ the hosts and the operator

    def host_lost(self, node: str, *, was_clean: bool) -> None:
        seconds = PROMISED_LOSS_SECONDS if was_clean else ACCEPTED_LOSS_SECONDS
        self._outage = node, self._now() - seconds
        self.before_request()

    def host_returned(self) -> None:
        self._outage = None

    def before_request(self) -> None:
        if self._outage and self.is_protected:
            self.accepted_loss(*self._outage)

    def accepted_loss(self, node: str, after: float) -> None:
        for ledger in self.ledgers.values():
            if ledger.node == node:
                ledger.may_lose_after = min(ledger.may_lose_after, after)

    def protected(self, *, is_on: bool) -> None:
        self.is_protected = is_on
        for ledger in () if is_on else self.ledgers.values():
            ledger.safe_until = -math.inf

    def stopped(self, volumes: Collection[str]) -> None:
        """A planned stop has ended, while a standby was in place."""
        for volume in volumes:
            self.ledgers[volume].safe_until = self._now()

    def standby_removed(self, volume: str, rows: Collection[int]) -> None:
        """The operator has removed a node with these rows, and `status` says that the volume gets no new standby."""
        if (ledger := self.ledgers.get(volume)) and not ledger.rows.keys().isdisjoint(rows):
            self.note(f"  that was the standby of {volume}, which has no service")
            ledger.safe_until = -math.inf

    def removed(self, volume: str, node: str) -> None:
        """The operator has pruned a copy that nothing uses."""
        if self.ledgers[volume].node == node:
            self.note(f"  that was the current copy of {volume}")
            del self.ledgers[volume]

    # ---------------------------------------------------------------------------- inspections

    def can_recover(self, volume: str) -> bool:
        return self.ledgers[volume].safe_until > -math.inf

    def is_replicated(
        self, volume: str, disks: Mapping[str, Collection[int]], since: float
    ) -> bool:
        """Whether another host has a row that was acknowledged since then."""
        ledger = self.ledgers[volume]
        others = [rows for node, rows in disks.items() if node != ledger.node]
        fresh = (row for row, at in ledger.rows.items() if at > since)
        if not any(row in rows for row in fresh for rows in others):
            return False
        ledger.safe_until, ledger.may_lose_after = since, math.inf
        return True

    def check_survivors(
        self, disks: Mapping[str, Collection[int]], lost: str, but: Collection[str] = ()
    ) -> None:
        """The lost host may never return, so what the others had of the data must still be there."""
        for volume, ledger in self.ledgers.items():
            row = max((row for row, at in ledger.rows.items() if at < ledger.safe_until), default=0)
            others = (rows for node, rows in disks.items() if node != lost)
            if row and volume not in but and not any(row in rows for rows in others):
                self.violated(Rule.LAST_COPY, f"only {lost} has row {row} of {volume}")
                ledger.safe_until = -math.inf
