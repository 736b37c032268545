"""Records which images services have used, and when. The garbage collector removes no other images.

The record is a file beside the index. If it is lost, images are kept until a service uses them again.
"""

import logging
from collections.abc import Collection
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from common.encoding.codec import decode, encode
from common.errors import SwarmdError
from common.system.clock import Clock
from common.system.files import replace_durably
from worker.images.spool import in_thread

SAVE_SECONDS: Final = 600.0
"""How often the file is written if only times have changed."""
_log = logging.getLogger("swarmd.images")


@dataclass(frozen=True, slots=True, kw_only=True)
class _Stored:
    used_at: dict[str, float] = field(default_factory=dict)


class ServiceUse:
    """When a service last used or needed each image, by image id."""

    def __init__(self, path: Path, clock: Clock) -> None:
        self._path, self._clock = path, clock
        self.used_at: dict[str, float] = {}
        self._saved: dict[str, float] = {}

    async def load(self) -> None:
        """Reads the file; a new node has none, and release 0.1.0 wrote none."""
        try:
            if await in_thread(self._path.exists):
                data = await in_thread(self._path.read_bytes)
                self._saved = dict(decode(_Stored, data).used_at)
        except SwarmdError as error:
            _log.warning("ignoring %s: %s", self._path, error)
        self.used_at = self._saved | self.used_at

    def note(self, image_id: str) -> None:
        """A service uses or needs an image now."""
        self.used_at[image_id] = self._clock.now()

    async def save(self, image_ids: Collection[str]) -> None:
        """Forgets images other than these, and writes the file if it is outdated."""
        self.used_at = {key: at for key, at in self.used_at.items() if key in image_ids}
        current, saved = dict(self.used_at), self._saved
        if current.keys() == saved.keys() and all(
            abs(at - saved[key]) < SAVE_SECONDS for key, at in current.items()
        ):
            return
        try:
            await in_thread(replace_durably, self._path, encode(_Stored(used_at=current)))
        except (SwarmdError, OSError) as error:  # a full disk must not stop the collection
            _log.warning("cannot write %s: %s", self._path, error)
        else:
            self._saved = current
