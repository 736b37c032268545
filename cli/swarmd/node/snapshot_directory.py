"""``<data-root>/swarm/snapshots``: a manager's local snapshots, each named by its time. All methods block."""

import io
import logging
import os
import re
import shutil
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from common.encoding.saved_cluster import SavedCluster
from common.errors import InvalidInputError, NotFoundError, SystemFailureError
from common.pki import local_snapshot
from common.pki.local_snapshot import KEY_FILE, STATE_FILE
from common.pki.lock import KEY_BYTES, Lock
from common.system.ages import Ages
from common.system.files import NEW_SUFFIX, replace_durably, replacing, sync_directory
from manager.api.interfaces import LocalSnapshot

_NAME: Final = re.compile(r"\d{8}T\d{6}Z")
_NAME_FORMAT: Final = "%Y%m%dT%H%M%SZ"
_DIRECTORY_MODE: Final = 0o700
log = logging.getLogger("swarmd.node")


@dataclass(frozen=True, slots=True, kw_only=True)
class StagedSnapshot:
    """A snapshot whose state is on disk, and whose key is not yet."""

    name: str
    key: bytes = field(repr=False)


class SnapshotDirectory:
    """A snapshot appears by a rename once it is complete. ``NodeKeys`` serializes ``publish`` and ``relock``."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.ages = Ages(path.with_suffix(".ages"))
        """They give the order of the snapshots, which their names do not if the clock was set back."""

    def names(self) -> list[str]:
        """The complete snapshots, oldest first.

        Raises:
            SystemFailureError: the disk failed.
        """
        try:
            return sorted(one.name for one in self.path.iterdir() if _time_of(one.name))
        except (FileNotFoundError, NotADirectoryError):
            return []
        except OSError as error:
            raise _failure(self.path, error) from error

    def times(self) -> list[float]:
        """When the snapshots were taken, by the wall clock."""
        return [*map(_time_of, self.names())]

    def listed(self, lock: Lock | None) -> list[LocalSnapshot]:
        """The snapshots, newest first, without those that lack a file. ``lock`` is the unlock key, if it is known."""
        found = []
        for name in reversed(self.names()):
            with suppress(FileNotFoundError):
                is_locked = local_snapshot.is_locked(self.path / name)
                found.append(
                    LocalSnapshot(
                        id=name,
                        created_at=_time_of(name),
                        size_bytes=(self.path / name / STATE_FILE).stat().st_size,
                        is_locked=is_locked,
                        needs_key=is_locked and not self._opens(name, lock),
                    )
                )
        return found

    def _opens(self, name: str, lock: Lock | None) -> bool:
        try:
            local_snapshot.read_key(self.path / name, lock)
        except InvalidInputError:
            return False
        return True

    def stage(self, now: float, pieces: Iterable[bytes]) -> StagedSnapshot:
        """Writes a saved cluster under a new key.

        Raises:
            OSError: the disk failed.
        """
        name = datetime.fromtimestamp(now, UTC).strftime(_NAME_FORMAT)
        staged = StagedSnapshot(name=name, key=os.urandom(KEY_BYTES))
        self.path.mkdir(mode=_DIRECTORY_MODE, exist_ok=True)
        self.discard_staged()
        self._staging.mkdir(mode=_DIRECTORY_MODE)
        with replacing(self._staging / STATE_FILE) as file:
            local_snapshot.write_state(file, staged.key, pieces)
        return staged

    def publish(self, staged: StagedSnapshot, lock: Lock | None) -> None:
        """Adds the key, and makes the snapshot visible.

        Raises:
            OSError: the disk failed.
        """
        replace_durably(self._staging / KEY_FILE, local_snapshot.pack_key(staged.key, lock))
        self._staging.rename(self.path / staged.name)
        sync_directory(self.path)

    def discard_staged(self) -> None:
        """Removes what a failed or interrupted snapshot has left."""
        with suppress(FileNotFoundError, NotADirectoryError):
            shutil.rmtree(self._staging)

    @property
    def _staging(self) -> Path:
        return self.path / NEW_SUFFIX

    def trim(self, kept: int, ages: Mapping[float, float]) -> None:
        """Removes the oldest snapshots after a new one; ``ages`` are those of the others, by time."""
        others = [name for name in self.names() if _time_of(name) in ages]
        others.sort(key=lambda name: -ages[_time_of(name)])
        for name in others[: max(len(others) + 1 - kept, 0)]:
            shutil.rmtree(self.path / name)

    def relock(self, before: Lock | None, lock: Lock | None) -> None:
        """Encrypts all keys with another unlock key or none. It can be repeated after a crash.

        Raises:
            SystemFailureError: the disk failed; each key opens with one of the two.
        """
        try:
            (self._staging / KEY_FILE).unlink(missing_ok=True)  # of an interrupted publish
            (self._staging / f"{KEY_FILE}{NEW_SUFFIX}").unlink(missing_ok=True)
        except NotADirectoryError:
            return
        except OSError as error:
            raise _failure(self._staging, error) from error
        for name in self.names():
            try:
                key = local_snapshot.read_key(self.path / name, before, lock)
                replace_durably(self.path / name / KEY_FILE, local_snapshot.pack_key(key, lock))
            except (InvalidInputError, FileNotFoundError) as error:
                log.warning("cannot relock a local snapshot", extra={"reason": error})
            except OSError as error:
                raise _failure(self.path / name, error) from error

    def open(self, name: str, lock: Lock | None) -> tuple[SavedCluster, bool]:
        """A snapshot's content, and whether it was locked.

        Raises:
            NotFoundError: there is no such snapshot.
            InvalidInputError: it is damaged, or locked with another key.
            SystemFailureError: the disk failed.
        """
        directory = self.path / name
        try:
            if name not in self.names():
                raise NotFoundError(
                    f"no such snapshot: {name[:100]}", hint="see `swarmctl swarm snapshot ls`"
                )
            key = local_snapshot.read_key(directory, lock)
            content = io.BytesIO(b"".join(local_snapshot.read_state(directory, key)))
            return SavedCluster(content), local_snapshot.is_locked(directory)
        except OSError as error:
            raise _failure(directory, error) from error


def _time_of(name: str) -> float:
    """0.0 if the name is not that of a snapshot."""
    try:
        return datetime.fromisoformat(name).timestamp() if _NAME.fullmatch(name) else 0.0
    except ValueError:
        return 0.0


def _failure(path: Path, error: OSError) -> SystemFailureError:
    return SystemFailureError(f"cannot access {path}: {error.strerror or error}")
