"""The test oracle for a database under faults and a careless operator, in the simulation and on real hosts.

It knows what the application has acknowledged and what the operator has asked for. It imports nothing from swarmd,
so that it cannot share a mistake with it. Each method reports one event; they are called in the order of time.
"""

import math
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from enum import Enum

STANDBY = "swarmd.volume.standby"
FAILOVER = "swarmd.volume.failover-max-loss"
LEASE = "swarmd.disconnect.stop-after"
ALLOW = "swarmd.route.allow"
MAINTENANCE = "swarmd.route.maintenance"
ERROR_LIMIT = "swarmd.update.max-error-rate"
OF_DATABASE, OF_WEB = (STANDBY, FAILOVER, LEASE), (ALLOW, MAINTENANCE, ERROR_LIMIT)
SETTINGS = (*OF_DATABASE, *OF_WEB)
OFF = ""


class Rule(Enum):
    ONE_WRITER = "two copies accepted writes"
    NO_LOSS = "acknowledged rows were lost"
    PLANNED_STOP = "a planned stop lost rows"
    LAST_COPY = "the last copy was deleted"
    NOT_EMPTY = "the database started empty"
    PROTECTION = "the protection is not what the operator asked for"
    ROUTE = "an access rule, maintenance or the error limit changed"
    MIGRATION = "a successful deploy lacks a step of its migration"
    RELEASE = "a release does not end"
    FAILOVER = "a deploy or a rollback has prevented the failover"
    AVAILABLE = "the database stays down"
    ONE_INSTANT = "the database has a row without its file"
    PROMISE = "a clean status was followed by too long an outage"
    PASSWORD = "the generated password is not the first one"
    SEPARATE = "production and a copy have shared data"
    COPY = "a copy lacks its data"
    REHEARSAL = "a bad release has passed its rehearsal"
    LEFTOVER = "something of a rehearsal is left"
    CUT_OFF = "a host with a broken link is used in place of a healthy one"
    VERDICT = "the exit code of a deploy does not say whether its tasks reach each other"


@dataclass(frozen=True)
class Violation:
    rule: Rule
    detail: str

    def __str__(self) -> str:
        return f"{self.rule.value}: {self.detail}"


class Settings:
    """The values that each setting may have. There are several where a request has more than one fair reading."""

    def __init__(self) -> None:
        self.permitted = {name: {OFF} for name in SETTINGS}
        self._in_file: dict[str, str] = {}
        self._maybe_in_file: set[str] = set()
        """Those of deploys that have failed since, perhaps after a part of their writes."""
        self._lapsed: set[str] = set()
        """Those that may have gone with their stack."""
        self._undoable: dict[str, set[str]] = {name: set() for name in SETTINGS}
        """Earlier values since the service's last update that changed something else."""

    def is_on(self, name: str) -> bool:
        return OFF not in self.permitted[name]

    def may_be_on(self, name: str) -> bool:
        return self.permitted[name] != {OFF}

    def commanded(self, values: Mapping[str, str]) -> None:
        for name, value in values.items():
            self._change(name, {value})

    def deployed(self, values: Mapping[str, str], *, is_accepted: bool) -> None:
        """A file changes what it has, and what the previous one had."""
        earlier = dict(self.permitted)
        for name, before in earlier.items():
            after = before
            if name in values:
                after = {values[name]}
            elif name in self._in_file and before == {self._in_file[name]}:
                after = {OFF}
            elif name in self._in_file or name in self._maybe_in_file:
                after = before | {OFF}
            self._change(name, after if is_accepted else before | after)
        if is_accepted:
            self._in_file, self._maybe_in_file = dict(values), set()
        else:
            self._maybe_in_file |= values.keys()
        if self.may_be_on(FAILOVER):  # a failover that survives the file needs the other two
            for name in {STANDBY, LEASE} - values.keys():
                needed = earlier[name] - {OFF}
                self.permitted[name] = (
                    needed if self.is_on(FAILOVER) else self.permitted[name] | needed
                )

    def stack_removed(self) -> None:
        """Only a standby is promised to outlive that."""
        for name in set(SETTINGS) - {STANDBY}:
            self.permitted[name].add(OFF)
            self._lapsed.add(name)

    def may_stay(self, labels: Mapping[str, str]) -> None:
        """The rollback of an unfinished rename keeps the old service, whose restrictions were never lifted."""
        for name in labels.keys() & OF_WEB:
            self.permitted[name].add(labels[name])

    def observed(self, name: str, value: str) -> None:
        """Ends the doubt. But a rollback may bring back a removed service, with what was never taken back."""
        if value or name not in self._lapsed or value not in self.permitted[name]:
            self.permitted[name] = {value}

    def released(self, names: Collection[str]) -> None:
        """The service with these settings has got a new version, so its rollback undoes none of them."""
        for name in names:
            self._undoable[name].clear()

    def rolled_back(self, names: Collection[str], output: str) -> None:
        """`service rollback` may undo an update that changed nothing else, if it says so."""
        for name in names:
            if name.rpartition(".")[2] in output:
                self._change(name, self.permitted[name] | self._undoable[name])

    def _change(self, name: str, values: set[str]) -> None:
        if values != self.permitted[name]:
            self._undoable[name] |= self.permitted[name]
            self._lapsed.discard(name)
        self.permitted[name] = set(values)


class Journal:
    def __init__(self, now: Callable[[], float]) -> None:
        self._now, self._began = now, now()
        self.violations: list[Violation] = []
        self.log: list[str] = []

    def note(self, text: str) -> None:
        self.log.append(f"{self._now() - self._began:7.1f} {text}")

    def violated(self, rule: Rule, detail: str) -> None:
        self.violations.append(Violation(rule, detail))
        self.note(f"VIOLATION {self.violations[-1]}")

    def before_request(self) -> None:
        """Called around each command."""


class Oracle(Journal):
    """Records each violation, and continues from what it has seen."""

    def __init__(self, now: Callable[[], float], lease_seconds: float, loss_seconds: float) -> None:
        super().__init__(now)
        self._lease_seconds, self._loss_seconds = lease_seconds, loss_seconds
        self.settings = Settings()
        self.writer = ""
        """The node on which the database has started last."""
        self.rows: dict[int, float] = {}
        """When each row that the database must have was acknowledged. Their numbers grow."""
        self.losses: list[int] = []
        """How many rows each start has lacked, if any."""
        self._started_at = -math.inf
        self._is_wanted = True
        self._outage: tuple[str, float] | None = None
        self._may_fail_over = self._may_start_empty = self._stops_in_outage = False
        self._accepted_after = math.inf
        self._replicated = 0
        """A row that was seen on two hosts, while the operator has wanted a standby ever since."""
        self._is_standby_in_place = False
        self._stopped_row = self._synced_row = 0
        """The last row before a planned stop: one since the last start, and any that a sync could follow."""

    # ------------------------------------------------------------------------ the application

    def acknowledged(self, node: str, row: int, sent_at: float) -> None:
        if node == self.writer:
            self.rows[row] = self._now()
        elif sent_at > self._started_at:
            self.violated(Rule.ONE_WRITER, f"{node} after the start on {self.writer}")

    def started(self, node: str, found: Collection[int]) -> None:
        """A client has connected, and has found these rows."""
        self.before_request()
        lost = {row: at for row, at in self.rows.items() if row not in found}
        self.note(
            f"  the database starts on {node}, and lacks {len(lost)} of {len(self.rows)} rows"
        )
        if lost:
            self._judge_loss(lost, f"{node} lacks {len(lost)} of {len(self.rows)} rows")
            self.losses.append(len(lost))
            self.rows = {row: at for row, at in self.rows.items() if row in found}
        if lost or node != self.writer:
            self._is_standby_in_place = False
        self.writer, self._started_at, self._stopped_row = node, self._now(), 0

    def _judge_loss(self, lost: Mapping[int, float], detail: str) -> None:
        first, last = min(lost.values()), max(lost.values())
        if len(lost) == len(self.rows):
            if not self._may_start_empty:
                self.violated(Rule.NOT_EMPTY, detail)
        elif min(lost) < max(self.rows.keys() - lost.keys()):
            self.violated(Rule.NO_LOSS, f"{detail}, but has later ones")
        elif min(lost) <= self._synced_row:
            self.violated(Rule.PLANNED_STOP, detail)
        elif first >= self._accepted_after:
            pass
        elif min(lost) <= self._stopped_row or (self._stops_in_outage and not self._may_fail_over):
            self.violated(Rule.PLANNED_STOP, f"{detail}, after a failover of a stopped service")
        elif not self._may_fail_over:
            self.violated(Rule.NO_LOSS, f"{detail}, without an accepted failover or recovery")
        elif last - first > self._loss_seconds:
            self.violated(Rule.NO_LOSS, f"{detail}, of {last - first:.0f} s")

    # ----------------------------------------------------------------------------- the hosts

    def host_lost(self, node: str) -> None:
        self.before_request()
        self._outage, self._is_standby_in_place = (node, self._now()), False

    def host_returned(self) -> None:
        self.before_request()
        self._outage = None

    # -------------------------------------------------------------------------- the operator

    def before_request(self) -> None:
        """Draws the conclusions from the time for which the present requests have been in force."""
        if self._outage is None:
            if not self.settings.is_on(STANDBY):
                self._replicated, self._is_standby_in_place = 0, False
        elif self._now() >= self._outage[1] + self._lease_seconds:
            self._may_fail_over |= self._is_wanted and self.settings.may_be_on(FAILOVER)

    def scaled(self, *, is_wanted: bool) -> None:
        self._is_wanted = is_wanted
        self._stops_in_outage |= self._outage is not None and not is_wanted

    def stopped(self) -> None:
        """A command or a shutdown that stops the database has ended successfully."""
        if self._outage is None or self._outage[0] != self.writer:
            self._stopped_row = max(self.rows, default=0)
        if self._is_standby_in_place:
            self._synced_row = max(self.rows, default=0)

    def daemon_stopped(self, began: float) -> None:
        """swarmd has exited gracefully while the database was running."""
        if self._is_standby_in_place:
            self._synced_row = max((row for row, at in self.rows.items() if at < began), default=0)

    def relocating(self) -> None:
        """The data or its standby is told to leave its node, so a standby may be missing for a while."""
        self._is_standby_in_place = False

    def accepted_loss(self, after: float) -> None:
        self._accepted_after = after

    def warned_of_empty_start(self) -> None:
        """That is only fair if there may be no standby."""
        self._may_start_empty |= not self.can_recover

    @property
    def can_recover(self) -> bool:
        """Whether the operator may count on a standby."""
        return bool(self._replicated) and self.settings.is_on(STANDBY)

    # ---------------------------------------------------------------------------- inspections

    def check_settings(self, labels: Mapping[str, str], names: Collection[str]) -> None:
        """A standby is judged by its copies instead: it belongs to the volume."""
        for name in sorted(set(names) - {STANDBY}):
            value, permitted = labels.get(name, OFF), self.settings.permitted[name]
            value = OFF if value in ("off", "all", "false") else value
            if value not in permitted:
                rule = Rule.PROTECTION if name in OF_DATABASE else Rule.ROUTE
                self.violated(rule, f"{name} is {value!r} instead of one of {sorted(permitted)}")
            self.settings.observed(name, value)

    def check_survivors(self, disks: Mapping[str, Collection[int]]) -> None:
        """The lost host may never return, so what the others had of the data must still be there."""
        others = (rows for node, rows in disks.items() if node != self._outage[0])
        if max((max(rows, default=0) for rows in others), default=0) < self._replicated:
            self.violated(Rule.LAST_COPY, f"only {self._outage[0]} has row {self._replicated}")
            self._replicated = 0

    def is_replicated(self, disks: Mapping[str, Collection[int]], since: float) -> bool:
        """Whether another host has a row that was acknowledged since then."""
        others = (row for node, rows in disks.items() if node != self.writer for row in rows)
        fresh = [row for row in others if self.rows.get(row, -math.inf) > since]
        if fresh and self.settings.is_on(STANDBY):
            self._replicated, self._is_standby_in_place = min(fresh), True
        return bool(fresh)

    def missed_standby(self) -> None:
        self.violated(Rule.PROTECTION, "no other host gets new rows")
        self.settings.permitted[STANDBY] = {OFF}

    def has_written(self, since: float) -> bool:
        return next(reversed(self.rows.values()), -math.inf) > since

    def settled(self) -> None:
        """All hosts are back and the database runs, so nothing excuses a loss any more."""
        self._may_fail_over = self._may_start_empty = self._stops_in_outage = False
        self._accepted_after, self._replicated = math.inf, 0

    def lacking_steps(self, version: int, schema: Collection[int]) -> list[int]:
        """The migration of version N has the steps 1 to N."""
        return [step for step in range(1, version + 1) if step not in schema]
