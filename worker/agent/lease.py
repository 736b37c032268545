"""How long this node's tasks may run without a manager, counted from the last contact or a standby's last grant.

The time of the last contact is kept in a file for the next agent. The file is valid for one boot: after a reboot no
container runs, and leases count as expired until a manager answers. The file is replaced without fsync, since a crash
of the machine ends the boot, too. Grants change it every second, so with those it is in the exec root, a tmpfs.
"""

import logging
import math
import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import Final

from common.encoding.codec import CodecError, decode, encode
from common.errors import SwarmdError
from common.model.pair import GRANT_SECONDS, Grantor, SwarmMoment
from common.model.task import Task
from common.services.disconnect import (
    CLOCK_DRIFT,
    enforced_lease,
    expired_grace_seconds,
    grantor_of,
    is_protected,
    kill_seconds,
)
from common.system.clock import BootClock
from common.system.descriptors import closing_fd
from common.system.files import NEW_SUFFIX

LOOK_SECONDS: Final = 0.5
"""How often leases are checked: so they also expire soon after the machine was suspended."""
LATE_SECONDS: Final = 1.0
"""How much later than the agent the supervisor stops a task, should the agent not be there to do it."""
NEVER: Final = 100 * 365 * 24 * 3600.0
"""The limit, in seconds since boot, of a task that has lost its lease: running supervisors cannot delete one."""
_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class Granted:
    """The time of the last request that a standby has granted."""

    grantor: Grantor
    at: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Answered:
    """The time of the last contact with a manager."""

    boot_id: str
    at: float
    grants: tuple[Granted, ...] = ()


def lease_file(state_path: Path) -> Path:
    """Where it is written down: beside the agent's memory."""
    return state_path.with_name("last-answer")


def _write(file: Path, data: bytes, *, in_place: bool) -> None:
    """A kill cannot tear a write within one page, which costs far less than a new file."""
    if in_place and len(data) <= os.sysconf("SC_PAGE_SIZE"):
        with suppress(FileNotFoundError), closing_fd(os.open(file, os.O_WRONLY)) as opened:
            if os.fstat(opened).st_size == len(data) == os.write(opened, data):
                return
    (fresh := file.with_name(file.name + NEW_SUFFIX)).write_bytes(data)
    fresh.replace(file)


class Lease:
    """The time of the last contact, from which all leases of this node count."""

    def __init__(self, file: Path, clock: BootClock, exec_root: Path | None = None) -> None:
        self._file, self._clock, self._exec_root = file, clock, exec_root
        self._boot_id = ""
        self._last_contact: float | None = None
        self._grants: Mapping[Grantor, float] = {}
        """Replaced as a whole: ``save`` may run in another thread."""
        self._written: tuple[float | None, Mapping[Grantor, float]] = None, {}
        self._told: tuple[SwarmMoment, float] | None = None
        self.sessions = 0
        """How many have been opened."""
        self._has_logged_failure = False
        self.before_renewal: Callable[[], None] = lambda: None
        """Called before the moment moves on: what ran out while everything was frozen is not renewed."""
        self.tasks: Callable[[], Iterable[Task | None]] = tuple
        """Gives the tasks of this node that have a lease."""

    def load(self) -> None:
        """Takes up what an earlier agent wrote in this start of the machine.

        Raises:
            OSError: the file is there and cannot be read.
        """
        self._boot_id = self._clock.boot_id()
        self._last_contact, self._grants = self._written = None, {}
        for file in filter(None, (self._file, self._volatile)):
            self._load(file)

    def _load(self, file: Path) -> None:
        try:
            known = decode(Answered, file.read_bytes())
        except FileNotFoundError:
            return
        except CodecError as error:
            _log.warning("cannot read the time of the last contact with a manager: %s", error)
            return
        is_later = self._last_contact is None or known.at >= self._last_contact
        if known.boot_id == self._boot_id and known.at <= self._clock.seconds() and is_later:
            grants = {grant.grantor: grant.at for grant in known.grants}
            self._last_contact, self._grants = self._written = known.at, grants

    def now(self) -> float:
        """Now, for ``renew`` once what is sent now was answered."""
        return self._clock.seconds()

    def renew(self, sent_at: float) -> None:
        """Extends the leases: a leading manager has answered a message sent at that time.

        Expired leases stay expired.
        """
        if self._last_contact is None or sent_at > self._last_contact:
            self.before_renewal()
            self._last_contact = sent_at

    def grant(self, grantor: Grantor, sent_at: float) -> None:
        """Extends the leases that name this grantor, which has granted a request sent at that time."""
        self.before_renewal()
        named = set(map(grantor_of, self.tasks()))
        grants = {**self._grants, grantor: sent_at}
        self._grants = {key: at for key, at in grants.items() if key in named}

    def give_up_grants(self, standby_id: str) -> None:
        """No task will run on what this standby has granted so far."""
        self._grants = {key: at for key, at in self._grants.items() if key.standby_id != standby_id}

    def leader_silence(self) -> float:
        """The seconds since the last contact with a leader."""
        return math.inf if self._last_contact is None else self.now() - self._last_contact

    def grantor_silence(self, grantor: Grantor) -> float:
        """The seconds since the last request that it has granted."""
        return self.now() - self._grants.get(grantor, -math.inf)

    def note_time(self, sent: SwarmMoment | None) -> None:
        """Takes the time in a leader's answer."""
        self._told = (sent, self.now()) if sent else None

    def swarm_moment(self) -> SwarmMoment | None:
        """A swarm time that has certainly passed; None until a leader has answered."""
        if self._told is None:
            return None
        sent, received_at = self._told
        return replace(sent, at=sent.at + (self.now() - received_at) * (1 - CLOCK_DRIFT))

    @cached_property
    def _volatile(self) -> Path | None:
        return self._exec_root / self._file.name if self._exec_root else None

    @property
    def is_volatile(self) -> bool:
        """Whether ``save`` has last written to the exec root."""
        return bool(self._volatile and self._written[1])

    @property
    def saves_to_memory(self) -> bool:
        """Whether ``save`` cannot block now."""
        return bool(self._grants) and self._has_tmpfs

    @cached_property
    def _has_tmpfs(self) -> bool:
        from worker.containers.secret_env import is_in_memory  # noqa: PLC0415 - only with protection

        try:
            return self._exec_root is not None and is_in_memory(self._exec_root)
        except SwarmdError:  # ``save`` reports an error that lasts
            return False

    @property
    def is_saved(self) -> bool:
        """Whether the disk has the time of the last contact."""
        return self._last_contact is None or (self._last_contact, self._grants) == self._written

    def save(self, *, is_last: bool = False) -> None:
        """Writes the time to disk. It may run in another thread.

        If the disk is full, the next agent reads an older time and stops its tasks sooner.
        ``is_last``: the next agent may be of a release that does not read the exec root.
        """
        if self._last_contact is None or (self.is_saved and not is_last):
            return
        grants = self._grants
        granted = tuple(Granted(grantor=key, at=at) for key, at in grants.items())
        answered = Answered(boot_id=self._boot_id, at=self._last_contact, grants=granted)
        file = self._volatile if self._volatile and grants and not is_last else self._file
        try:
            _write(file, encode(answered), in_place=file is self._volatile)
            if self._volatile and file is not self._volatile:
                self._volatile.unlink(missing_ok=True)
        except OSError:
            if not self._has_logged_failure:
                _log.exception("cannot save the time of the last contact with a manager")
            self._has_logged_failure = True
            return
        self._written, self._has_logged_failure = (answered.at, grants), False

    def left_seconds(self, task: Task | None) -> float | None:
        """How long the task may still run if no manager answers; less than 0: it is over. None: for ever."""
        after = enforced_lease(task) if task is not None else None
        if after is None:
            return None
        if self._last_contact is None:
            return -float("inf")
        return max(self._last_contact + after, self._granted_until(task)) - self._clock.seconds()

    def _granted_until(self, task: Task | None) -> float:
        grantor = grantor_of(task)
        return self._grants.get(grantor, -math.inf) + GRANT_SECONDS if grantor else -math.inf

    def spare_seconds(self) -> float:
        """Until the next lease expires."""
        left = filter(None, map(self.left_seconds, self.tasks()))
        return min((one for one in left if one > 0), default=math.inf)

    def limits(self, task: Task | None) -> tuple[float, float] | None:
        """When the supervisor stops and kills the task unless the limits are extended; None: never."""
        if task is None:
            return None
        if (after := enforced_lease(task)) is None:
            return None if task.lease is None else (NEVER, NEVER)
        if self._last_contact is None:
            return None
        ends = max(self._last_contact + after, self._granted_until(task))
        kill = kill_seconds(task.spec.container_spec, protected=is_protected(task))
        return ends + LATE_SECONDS, ends + kill

    def is_over(self, task: Task | None) -> bool:
        """Whether the task must not run."""
        left = self.left_seconds(task)
        return left is not None and left <= 0

    def grace_seconds(self, task: Task | None, grace: float) -> float:
        """What is left of a stop's grace: it ends no later than a grace after the lease, however late it begins."""
        left = self.left_seconds(task)
        if task is None or left is None or left > 0:
            return grace
        longest = expired_grace_seconds(task.spec.container_spec, protected=is_protected(task))
        return max(0.0, min(grace, left + longest))
