"""The twin rule, judged by acknowledged rows and by the true state of links and hosts. It imports nothing of swarmd.

The *source* is the host on which the protected database has last started, and its *standby* the one that has last
received its rows. The source is *alone* while its swarmd reaches neither a leader nor that standby.
"""

import itertools
import math
from dataclasses import dataclass
from enum import Enum

PROTECTED, TWIN = "shop_data", "twin_data"
TICK_SECONDS = 0.5
"""Each database acknowledges one row in this time."""
PAUSE_SECONDS = (3.0, 6.0)
"""About five seconds, counted from a contact that may precede the cut."""
RECONNECT_SECONDS = 8.0
HANDOVER_SECONDS = 15.0
GRACE_SECONDS, LEASE_SECONDS = 9.0, 17.0
"""From the loss of the leader until it may order a handover, or give up a source that is alone."""
COPY_AGE_SECONDS = 12.0
DEAD_HOST_SECONDS = 40.0
SHUTDOWN_SECONDS = 25.0
"""The waits for longer leases and for a sync, and the stop of the database."""
STALL_SECONDS = 30.0
"""A sync whose link is cut counts as running until its connection times out."""
REBOOT_WAIT_SECONDS = 120.0
EXTENSION_SECONDS = 40.0
"""What the manual adds to the lease for an announced exit of swarmd on the source."""


class Rule(Enum):
    ONE_WRITER = "a database writes after its successor has started"
    LOSS = "writes are lost without a cause that allows it"
    AMOUNT = "more writes are lost than was stated"
    OUTAGE = "the protected database is down while its twin serves"
    FRESH = "a standby that reaches its source falls behind"
    FAILOVER = "a failover is early, late or missing"
    SHUTDOWN = "a shutdown exceeds its bound"
    SETTLES = "the stack is not served and protected after all repairs"
    IDLE = "an idle swarm writes Raft entries"


class Exit(Enum):
    RESTART = "restarts swarmd"
    LOCKED = "restarts swarmd with autolock"
    KILL = "has swarmd killed"
    SHUTDOWN = "shuts down"
    POWER_CUT = "loses its power"


TOLERATED_SECONDS = {Exit.KILL: 14.0, Exit.RESTART: 54.0, Exit.LOCKED: math.inf}
"""For how long swarmd may be away without any effect: a lease, less the time to reconnect."""


@dataclass
class Absence:
    """Of swarmd on one host."""

    how: Exit
    since: float
    is_heard: bool
    """A leader could learn of the exit; or for a shutdown, the standby could."""
    has_exited: bool = False


class Oracle:
    def __init__(self, now, swarm, failover_after):
        self._now, self._swarm = now, swarm
        self._failover_after = math.inf if failover_after is None else failover_after
        self.log, self.violations = [], []
        self.source = self.standby = self._writer = ""
        self.lost_rows, self.failovers, self.own_outage_seconds = 0, 0, 0.0
        self._numbers, self._rows, self._copied = itertools.count(1), {}, set()
        self._served, self._absences, self._last = set(), {}, {}
        self._waited, self._is_excused = 0.0, False
        self._rows_alone, self._printed, self._paths = set(), {}, {}

    def note(self, text):
        self.log.append(f"{self._now():8.2f} {text}")

    def violated(self, rule, detail):
        if rule not in self.violations:
            self.violations.append(rule)
            self.note(f"!!! {rule.name}: {rule.value}: {detail}")

    def _mark(self, **facts):
        self._last.update({name: self._now() for name, holds in facts.items() if holds})

    def _since(self, fact):
        """The seconds since it has last held."""
        return self._now() - self._last.get(fact, -math.inf)

    # ------------------------------------------------------------------------------------ hosts

    def exiting(self, host, how):
        self.note(f"{host} {how.value}")
        silence = "no_standby" if how is Exit.SHUTDOWN else "no_leader"
        self._absences[host] = Absence(how, self._now(), self._since(silence) > RECONNECT_SECONDS)

    def exited(self, host):
        absence = self._absences[host]
        seconds = self._now() - absence.since
        may_stall = self._since("standby_lost") < seconds + STALL_SECONDS
        if seconds > SHUTDOWN_SECONDS + STALL_SECONDS * may_stall:
            self.violated(Rule.SHUTDOWN, f"{seconds:.1f} s")
        self.note(f"swarmd has ended on {host}")
        has_listener = self._has_standby() if absence.how is Exit.SHUTDOWN else self._has_leader()
        absence.is_heard &= has_listener
        absence.has_exited, absence.since = True, self._now()

    def returned(self, host):
        self.note(f"swarmd runs on {host}")
        del self._absences[host]

    def _has_leader(self):
        return bool(self._swarm.path_to_leader(self.source))

    def _has_standby(self):
        return bool(self.standby) and self._swarm.reaches(self.source, self.standby)

    def _is_cut(self):
        return not self._swarm.network.is_open(self.source, self.standby)

    def _is_off(self, host):
        absence = self._absences.get(host)
        return bool(absence) and absence.has_exited and absence.how not in TOLERATED_SECONDS

    # ------------------------------------------------------------------------------------- rows

    def acknowledge(self, volume, host, writer):
        row = next(self._numbers)
        self._served.add((volume, host))
        if volume == PROTECTED:
            self._rows[row] = self._now()
            if writer != self._writer:
                self.violated(Rule.ONE_WRITER, f"on {host}")
            has_contact = self._has_standby() or self._has_leader()  # perhaps since the last tick
            alone = 0.0 if has_contact else self._since("contact_or_no_swarmd")
            if alone > PAUSE_SECONDS[1]:
                self._rows_alone.add(row)
        return row

    def copied(self, host, rows):
        self.note(f"  {host} has copied {len(rows)} rows")
        if host != self.source:
            self.standby, self._copied = host, rows

    def started(self, volume, host, writer, rows):
        if volume != PROTECTED:
            return
        lost = {row: self._rows.pop(row) for row in sorted(self._rows.keys() - rows)}
        self.note(f"the database starts on {host}, and lacks {len(lost)} rows")
        if lost:
            self._judge_loss(lost)
        if self.source not in ("", host):
            self.failovers += 1
            if self._failover_after == math.inf or (
                lost and self._since("steady_leader") < self._failover_after - RECONNECT_SECONDS
            ):
                self.violated(Rule.FAILOVER, "before --failover-after")
            self.standby, self._copied = "", set()
        self.source, self._writer = host, writer

    def printed(self, answer):
        """The product's prediction, just before a fault of the source."""
        if "PauseLossSeconds" in answer:
            self.note(f"the stack {answer['Text']}")
            self._printed = answer
            self._mark(printed=True)

    def _predicted_loss(self):
        """It applies if the source has had no contact since."""
        since = self._since("printed")
        if since > self._since("contact") + 2 * TICK_SECONDS or since == math.inf:
            return math.inf
        if self._since("unattended") < since:
            return self._printed["CutOffLossSeconds"] + EXTENSION_SECONDS * (
                self._since("announced") < since
            )
        return self._printed["PauseLossSeconds" if self._since("served") < since else "LossSeconds"]

    def _judge_loss(self, lost):
        self.lost_rows += len(lost)
        seconds, absence = max(lost.values()) - min(lost.values()), self._absences.get(self.source)
        if self._since("long_alone") > HANDOVER_SECONDS:
            self.violated(Rule.LOSS, "the source was not alone")
        if absence and absence.how is Exit.SHUTDOWN and absence.is_heard:
            self.violated(Rule.LOSS, "the source has shut down beside its standby")
        if self._since("all_off") < min(REBOOT_WAIT_SECONDS, self._since("contact")):
            self.violated(Rule.LOSS, "the whole swarm was down, and has not waited for the source")
        if seconds > (recorded := self._swarm.recorded_loss()):
            self.violated(Rule.AMOUNT, f"{seconds:.1f} s, but the failover says {recorded:.1f} s")
        if seconds > (predicted := self._predicted_loss()):
            self.violated(Rule.AMOUNT, f"{seconds:.1f} s, but {predicted} s were predicted")
        if late := self._rows_alone & lost.keys():
            self.violated(Rule.AMOUNT, f"{len(late)} rows from after the pause was due")

    def _copy_age(self):
        """For how many seconds the database has written what the standby lacks."""
        lacking = itertools.takewhile(lambda row: row not in self._copied, reversed(self._rows))
        return len(list(lacking)) * TICK_SECONDS

    # ------------------------------------------------------------------------------------- time

    def tick(self):
        """Call it after the databases have written."""
        served, self._served = self._served, set()
        if not self.source:
            return
        self._observe()
        if (PROTECTED, self.source) in served:
            if self._since("served") > 1.5 * TICK_SECONDS:
                self.note("the database serves")
            self._mark(served=True)
            self._waited, self._is_excused = 0.0, False
            if (
                self._since("no_standby") > 2 * COPY_AGE_SECONDS
                and self._copy_age() > COPY_AGE_SECONDS
            ):
                self.violated(Rule.FRESH, f"by {self._copy_age()} s")
        elif "served" in self._last:
            self._judge_outage(has_twin=(TWIN, self.source) in served)

    def _observe(self):
        has_leader, has_standby = self._has_leader(), self._has_standby()
        paths = self._swarm.path_to_leader(self.source), has_standby and self.standby
        self._paths = {path: self._paths.get(path, self._now()) for path in paths if path}
        # A path that has closed again within seconds may never have had a connection.
        self._mark(
            used_contact=any(self._now() > at + RECONNECT_SECONDS for at in self._paths.values())
        )
        absence, has_contact = self._absences.get(self.source), has_leader or has_standby
        tolerated = PAUSE_SECONDS[0]
        if (
            absence
            and absence.how in TOLERATED_SECONDS
            and self._since("long_alone") > RECONNECT_SECONDS
        ):
            tolerated = TOLERATED_SECONDS[absence.how if absence.is_heard else Exit.KILL]
        self._mark(
            no_leader=not has_leader,
            no_standby=not has_standby,
            standby_lost=self._since("no_standby") > 1.5 * TICK_SECONDS and self._is_cut(),
            contact=has_contact,
            unattended=absence and absence.how in TOLERATED_SECONDS,
            announced=absence and absence.how is Exit.RESTART,
            contact_or_no_swarmd=has_contact or absence,
            all_off=all(map(self._is_off, self._swarm.hosts)),
            going_down=absence and absence.how not in TOLERATED_SECONDS,
        )
        self._mark(
            long_alone=self._since("contact" if has_contact else "used_contact") >= tolerated,
            steady_leader=self._since("no_leader") > RECONNECT_SECONDS,
        )
        has_expired = absence and self._since("contact") >= tolerated
        grace = GRACE_SECONDS if has_standby else max(tolerated, LEASE_SECONDS)
        may_revoke = (
            self.standby
            and self._swarm.path_to_leader(self.standby)
            and self._since("steady_leader") > grace
        )
        self._mark(given_up=has_expired or may_revoke)

    def _judge_outage(self, *, has_twin):
        """It needs a cause, and ends soon after that has passed."""
        if self._since("served") < 1.5 * TICK_SECONDS:
            self.note("the database is down")
        may_fail_over = self._failover_after < math.inf
        is_alone = may_fail_over and self._since("long_alone") < RECONNECT_SECONDS
        can_take_over = bool(
            may_fail_over and self.standby and self._swarm.path_to_leader(self.standby)
        )
        hands_over = may_fail_over and self._since("given_up") < HANDOVER_SECONDS
        is_going_down = self._since("going_down") < TICK_SECONDS
        self._is_excused |= is_alone or hands_over or is_going_down or not has_twin
        self.own_outage_seconds += TICK_SECONDS * has_twin
        if not self._is_excused:
            self.violated(Rule.OUTAGE, "without a cause")
        is_due = (
            can_take_over and self._since("steady_leader") > self._failover_after + HANDOVER_SECONDS
        )
        # Only a leader starts a task, or takes a revocation back.
        needs_leader = self._since("given_up") < self._since("served") + HANDOVER_SECONDS
        can_serve = self._has_leader() or (self._has_standby() and (is_due or not needs_leader))
        self._waited = (
            self._waited + TICK_SECONDS if has_twin and can_serve and not is_going_down else 0.0
        )
        if self._waited > HANDOVER_SECONDS:
            self.violated(Rule.OUTAGE, "for longer than a handover")
        is_only_fault = len(self._swarm.setup.faults) == 1 and self._swarm.setup.faults[0].kind in (
            "cut_power",
            "isolate",
            "reboot",
        )
        if (
            is_only_fault
            and can_take_over
            and self._since("contact") > DEAD_HOST_SECONDS + self._failover_after
        ):
            self.violated(Rule.FAILOVER, "a lost host costs too long")

    @property
    def is_settled(self):
        is_served = self._since("served") <= TICK_SECONDS
        return is_served and bool(self.standby) and self._copy_age() <= COPY_AGE_SECONDS
