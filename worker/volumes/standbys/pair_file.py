"""Keeps the assignments of pairs on disk, so that they continue after a restart without a leader."""

import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from common.aio.isolated_task import run_whole
from common.encoding.codec import CodecError, decode, encode
from common.errors import SwarmdError
from common.protocol.volume_messages import AssignedStandby
from common.system.clock import BootClock
from common.system.files import replace_durably, sync_directory
from worker.volumes.records import on_disk

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Content:
    standbys: tuple[AssignedStandby, ...] = ()
    """Without orders, and without images, which have registry credentials."""
    boots: Mapping[str, str] = field(default_factory=dict)
    """For each, the boot of this host in which it has last reached the source."""
    limits: Mapping[str, float] = field(default_factory=dict)
    """For some: nothing was granted later than this after the latest sync. It bounds the loss after a long outage."""
    missed_ids: Mapping[str, str] = field(default_factory=dict)
    """For some: the latest missed write that the source has reported."""


class PairFile:
    """Changes take effect in memory at once."""

    def __init__(self, path: Path, clock: BootClock) -> None:
        self._path, self._boot_id = path, clock.boot_id()
        self._content = _Content()
        self._stored: _Content | None = None

    def load(self) -> Sequence[AssignedStandby]:
        """What an earlier process has stored."""
        try:
            self._content = self._stored = decode(_Content, self._path.read_bytes())
        except (CodecError, OSError) as error:
            _log.warning("cannot read %s, so standbys wait for a leader: %s", self._path, error)
        return self._content.standbys

    def assign(self, standbys: Sequence[AssignedStandby]) -> None:
        """Replaces the assignments."""
        kept = tuple(
            replace(
                standby, sync_id="", images=(), activation=None, has_last_writes=False, rewind=None
            )
            for standby in standbys
            if standby.pair and standby.source_id
        )
        boots = {item.id: self._content.boots.get(item.id, self._boot_id) for item in kept}
        limits = {key: seconds for key, seconds in self._content.limits.items() if key in boots}
        missed = {item.id: found for item in standbys if (found := self.missed_id(item.id))}
        self._content = _Content(standbys=kept, boots=boots, limits=limits, missed_ids=missed)

    def missed_id(self, standby_id: str) -> str:
        """As in ``_Content.missed_ids``; "": none."""
        return self._content.missed_ids.get(standby_id, "")

    def set_missed_id(self, standby_id: str, missed_id: str) -> None:
        """It stays after the repair, which the standby's own record shows."""
        missed = {**self._content.missed_ids, standby_id: missed_id}
        self._content = replace(self._content, missed_ids=missed)

    def limit(self, standby_id: str) -> float:
        """As in ``_Content.limits``; 0.0: none."""
        return self._content.limits.get(standby_id, 0.0)

    def set_limit(self, standby_id: str, seconds: float) -> None:
        """A grant beyond the former limit must wait for ``is_stored``."""
        self._content = replace(self._content, limits={**self._content.limits, standby_id: seconds})

    def has_rebooted(self, standby_id: str) -> bool:
        """Whether this host has booted since ``note_contact``."""
        return self._content.boots.get(standby_id, self._boot_id) != self._boot_id

    def note_contact(self, standby_id: str) -> None:
        """The source has answered."""
        if self.has_rebooted(standby_id):
            boots = {**self._content.boots, standby_id: self._boot_id}
            self._content = replace(self._content, boots=boots)

    @property
    def is_stored(self) -> bool:
        """Whether the disk has these assignments, or none."""
        return self._content == self._stored

    async def store(self) -> None:
        """Logs a failure, after which ``is_stored`` is false."""
        content, self._stored = self._content, None
        try:
            await run_whole(on_disk(self._write, content))
        except SwarmdError as error:
            _log.warning("cannot update %s: %s", self._path, error)
        else:
            self._stored = content

    def _write(self, content: _Content) -> None:
        """Without the file nothing is granted, so a full disk does not hold up a revocation."""
        if content.standbys:
            try:
                replace_durably(self._path, encode(content))
            except OSError as error:
                _log.warning("standbys will need a leader after a restart: %s", error)
            else:
                return
        self._path.unlink(missing_ok=True)
        sync_directory(self._path.parent)
