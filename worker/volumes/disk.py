"""Volumes on disk: one directory for each. Everything here blocks.

The content of a volume with options is mounted: only in a namespace of its own while it is filled, and on the host for
as long as a container runs with it (``local.py``). So nothing here ever removes what lies below such a mount.
"""

import errno
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from enum import Enum, auto
from pathlib import Path
from typing import Protocol

from common.encoding.codec import CodecError, decode, encode
from common.system.files import sync_directory, sync_file
from common.system.quarantine import Quarantine
from worker.kernel.fs.directory_trees import remove_tree
from worker.kernel.fs.paths import sync_filesystem
from worker.kernel.fs.private_mounts import in_private_mounts
from worker.volumes.fill import fill
from worker.volumes.mounting import MountOptions
from worker.volumes.volume import Volume

STANDBYS = ".standbys"
REWINDS = ".rewinds"
_DATA = "_data"
_RECORD = "record"
_NEW = ".new-"
_GONE = ".gone-"
_STAGING = ".staging-"
_REPLACED = ".old-"
_KEPT_RECORD = "record.kept"
"""The next record of a volume that ``install`` is renaming. Beside it, the present record has the name to return to."""
_UNFLUSHED = "unflushed"
"""An empty file beside the record of an anonymous volume that is not kept: a power failure may empty that record."""
_FILLING = ".swarmd-filling"
"""An empty file in a mounted file system while it is filled, which no rename can make atomic."""
_MEMORY = ("tmpfs", "ramfs")
ROOT_MODE = 0o710
"""Root in a container makes set-user-id programs in a volume: no user of the host may come to run them."""

Fill = Callable[[Sequence[str], str, str], bool]


class Content(Enum):
    """What is in a volume's directory."""

    ABSENT = auto()
    EMPTY = auto()
    DATA = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class SyncedTree:
    """Takes the place of a staging directory: content that is durable already."""

    path: Path
    trash: Path | None = None
    """For a standby's tree, which outlasts a restart: receives the volume that it replaces. None: it is staged."""


class Mounting(Protocol):
    """Mounts a volume's options (``mounting.MountOptions`` is it)."""

    def mount(self, options: Mapping[str, str], directory: str) -> None:
        """Mounts the options, if that has not been done."""
        ...

    def unmount(self, directory: str) -> None:
        """Unmounts, if something is mounted."""
        ...


class VolumeDisk:
    """Creates, fills and removes directories of volumes."""

    def __init__(self, root: str, *, fill: Fill = fill, mounting: Mounting | None = None) -> None:
        self._root, self._fill = Path(root), fill
        self._mounting = mounting or MountOptions()

    def path(self, name: str) -> str:
        """The directory of a volume's content."""
        return str(self._root / name / _DATA)

    def record_path(self, name: str) -> Path:
        """The file with a volume's record."""
        return self._root / name / _RECORD

    def open(self) -> dict[str, Volume]:
        """Reads all volumes; removes incomplete ones."""
        self._root.mkdir(parents=True, exist_ok=True, mode=ROOT_MODE)
        self._root.chmod(ROOT_MODE)
        sync_directory(self._root.parent)
        for old in list(self._root.glob(f"{_REPLACED}*")):
            place = self._root / old.name.removeprefix(_REPLACED)
            if not place.exists():  # a crash between the two renames of ``install``
                old.rename(place)
        for record in list(self._root.glob(f"[!.]*/{_KEPT_RECORD}")):
            self._recover_kept(record.parent)
        found = {}
        for path in self._root.iterdir():
            if path.name in (STANDBYS, REWINDS):
                continue
            if path.name.startswith("."):
                remove_tree(str(path))
                continue
            if not path.is_dir():
                continue
            found[path.name], is_damaged = _read(path)
            if is_damaged:
                self._rebuild_record(found[path.name])
        return found

    def _recover_kept(self, directory: Path) -> None:
        """Completes an interrupted ``install`` if the new volume is in place, and otherwise undoes it."""
        place = self._root / _read(directory)[0].name
        if not place.exists():
            directory = directory.rename(place)
        sync_directory(self._root)
        if directory == place:
            (directory / _KEPT_RECORD).unlink()
        else:
            (directory / _KEPT_RECORD).rename(directory / _RECORD)
        sync_directory(directory)

    def _rebuild_record(self, volume: Volume) -> None:
        place = self._root / volume.name
        if not volume.is_anonymous:
            Quarantine(self._root.parent).add(
                f"volume {volume.name} had a damaged record: its data was kept, "
                "but its labels and driver options are lost",
                place / _RECORD,
            )
        with suppress(OSError):  # a full disk: the next start rebuilds it again
            self._record(volume, place)

    def read(self, name: str) -> Volume | None:
        """The record of a volume; None if its directory is gone."""
        place = self._root / name
        if not place.is_dir():
            return None
        volume, _ = _read(place)
        return volume if volume.options or (place / _DATA).is_dir() else None

    def contents(self, names: Iterable[str]) -> dict[str, Content]:
        """What each of these volumes without options contains. One that cannot be read counts as having data."""
        found = {}
        for name in names:
            try:
                with os.scandir(self.path(name)) as entries:
                    found[name] = Content.EMPTY if next(entries, None) is None else Content.DATA
            except (FileNotFoundError, NotADirectoryError):
                found[name] = Content.ABSENT
            except OSError:
                found[name] = Content.DATA
        return found

    def make(self, volume: Volume, layers: Sequence[str], target: str) -> None:
        """Creates a volume and fills it from the layers; it appears under its name when it is complete."""
        new, place = self._root / f"{_NEW}{volume.name}", self._root / volume.name
        remove_tree(str(new))
        try:
            (new / _DATA).mkdir(parents=True)
            new.chmod(0o701)
            if layers:
                self._fill_mounted(volume, layers, target, str(new / _DATA))
            if _is_durable(volume) or any((new / _DATA).iterdir()):  # it is filled only once
                _sync_content(new / _DATA)
            if place.exists():  # only its content has disappeared
                (new / _DATA).rename(place / _DATA)
                self._record(volume, place)
            else:
                self._record(volume, new)
                new.rename(place)
        finally:
            remove_tree(str(new))
        if _is_durable(volume):
            sync_directory(self._root)

    def stage(self, key: str) -> str:
        """Creates an empty staging directory, and returns its path."""
        self.unstage(key)
        staging = self._root / f"{_STAGING}{key}"
        (staging / _DATA).mkdir(parents=True)
        staging.chmod(0o701)
        return str(staging / _DATA)

    def unstage(self, key: str) -> None:
        """Removes a staging directory, or the volume that its content has replaced."""
        remove_tree(str(self._root / f"{_STAGING}{key}"))

    def install(self, staged: str | SyncedTree, volume: Volume, kept: Volume | None = None) -> None:
        """Makes a staging directory a volume, durably. After an error, ``read`` tells whether it has.

        The volume that it replaces becomes ``kept``, or is left for ``unstage``. Data to keep is never in a directory
        that ``open`` removes.
        """
        staging, trash = _prepare(staged)
        place = self._root / volume.name
        old = self._root / (kept.name if kept else f"{_REPLACED}{volume.name}")
        replaces = place.exists()
        self._record(volume, staging)
        if kept:
            # A directory that was put there by hand may lack a record with its name.
            self._record(replace(_read(place)[0], name=volume.name), place)
            (place / _KEPT_RECORD).write_bytes(encode(kept))
            sync_file(place / _KEPT_RECORD)
            sync_directory(place)
        elif replaces:
            remove_tree(str(old))
        with ExitStack() as undo:
            undo.callback(sync_directory, self._root)
            if replaces:
                place.rename(old)
                undo.callback(old.rename, place)
            staging.rename(place)
            undo.callback(place.rename, staging)
            sync_directory(self._root)
            if kept:
                (old / _KEPT_RECORD).rename(old / _RECORD)
            elif replaces:
                old.rename(trash)
            undo.pop_all()
        if replaces:
            sync_directory(old if kept else self._root)

    def uninstall(self, volume: Volume, tree: Path) -> None:
        """Turns a volume back into the ``SyncedTree`` at this path."""
        (self._root / volume.name).rename(tree.parent)
        sync_directory(self._root)

    def rename(self, volume: Volume, kept: Volume) -> None:
        """Gives a volume another record with another name, durably. ``open`` undoes it if it was interrupted."""
        old, new = self._root / volume.name, self._root / kept.name
        (old / _KEPT_RECORD).write_bytes(encode(kept))
        sync_file(old / _KEPT_RECORD)
        sync_directory(old)
        with ExitStack() as undo:
            old.rename(new)
            undo.callback(new.rename, old)
            sync_directory(self._root)
            (new / _KEPT_RECORD).rename(new / _RECORD)
            undo.pop_all()
        sync_directory(new)

    def is_taken(self, name: str) -> bool:
        """Whether anything has this name, even if it is not a complete volume."""
        return os.path.lexists(self._root / name)

    def fill_empty(self, volume: Volume, layers: Sequence[str], target: str) -> None:
        """Fills an empty volume that no other container uses, as a new one."""
        data = Path(self.path(volume.name))
        if not layers:
            return
        if volume.options:
            self._fill_mounted(volume, layers, target, str(data))
            return
        if any(data.iterdir()):
            return
        new = self._root / f"{_NEW}{volume.name}"
        remove_tree(str(new))
        try:
            (new / _DATA).mkdir(parents=True)
            if self._fill(layers, target, str(new / _DATA)):
                _sync_content(new / _DATA)
                (new / _DATA).rename(data)
                sync_directory(data.parent)
        finally:
            remove_tree(str(new))

    def _fill_mounted(
        self, volume: Volume, layers: Sequence[str], target: str, directory: str
    ) -> None:
        """Fills a directory; for a volume with options its file system, if that is empty and not in memory."""
        if not volume.options:
            self._fill(layers, target, directory)
        elif volume.options.get("type") not in _MEMORY:
            in_private_mounts(lambda: self._mount_and_fill(volume, layers, target, directory))

    def _mount_and_fill(
        self, volume: Volume, layers: Sequence[str], target: str, directory: str
    ) -> None:
        self._mounting.mount(volume.options, directory)
        root = Path(directory)
        if any(root.iterdir()) and not (root / _FILLING).exists():
            return
        try:
            (root / _FILLING).touch()
        except OSError as error:
            if error.errno not in (errno.EROFS, errno.EACCES):
                raise
            self._fill(layers, target, directory)  # it fails if there is anything to copy
            return
        sync_directory(root)
        if self._fill(layers, target, directory):
            sync_filesystem(directory)
        (root / _FILLING).unlink(missing_ok=True)
        sync_directory(root)

    def rewrite(self, volume: Volume) -> None:
        """Replaces a volume's record."""
        self._record(volume, self._root / volume.name)

    @staticmethod
    def _record(volume: Volume, directory: Path) -> None:
        """Writes the record; durably for a volume that outlives its container."""
        new = directory / f"{_RECORD}.new"
        with new.open("wb") as file:
            file.write(encode(volume))
            file.flush()
            if _is_durable(volume):
                os.fsync(file.fileno())
        if not _is_durable(volume):
            (directory / _UNFLUSHED).touch()
        new.rename(directory / _RECORD)
        if _is_durable(volume):
            (directory / _UNFLUSHED).unlink(missing_ok=True)
            sync_directory(directory)

    def remove(self, volume: Volume) -> None:
        """Removes a volume; of one with options only the mount point, never its content."""
        self._mounting.unmount(self.path(volume.name))
        gone = self._root / f"{_GONE}{volume.name}"
        remove_tree(str(gone))
        if volume.options:
            with suppress(FileNotFoundError):
                Path(self.path(volume.name)).rmdir()
        with suppress(FileNotFoundError):  # it was deleted by hand
            (self._root / volume.name).rename(gone)
        if _is_durable(volume):
            sync_directory(self._root)
        remove_tree(str(gone))

    def mount(self, volume: Volume) -> None:
        """Mounts a volume's file system on the host."""
        self._mounting.mount(volume.options, self.path(volume.name))

    def unmount(self, volume: Volume) -> None:
        """Unmounts it."""
        if volume.options:
            self._mounting.unmount(self.path(volume.name))


def _prepare(staged: str | SyncedTree) -> tuple[Path, Path]:
    """Makes the content durable; returns the directory to install, and the place for the volume that it replaces."""
    if isinstance(staged, str):
        sync_filesystem(staged)
        return Path(staged).parent, Path(staged).parent
    if staged.trash is None:
        return staged.path.parent, staged.path.parent
    staged.path.parent.chmod(0o701)
    staged.trash.parent.mkdir(exist_ok=True)
    remove_tree(str(staged.trash))
    return staged.path.parent, staged.trash


def _is_durable(volume: Volume) -> bool:
    return not volume.is_anonymous or volume.is_kept or bool(volume.options)


def _sync_content(directory: Path) -> None:
    """Makes a new directory durable, with the files that were copied into it."""
    if any(directory.iterdir()):
        sync_filesystem(str(directory))
    else:
        sync_directory(directory)


def _read(path: Path) -> tuple[Volume, bool]:
    """The volume, and whether its record is damaged. A directory without one may have been put there by hand."""
    try:
        return decode(Volume, (path / _RECORD).read_bytes()), False
    except (FileNotFoundError, CodecError) as error:
        # The content counts: it is never thrown away for this.
        is_anonymous = (path / _UNFLUSHED).exists()
        volume = Volume(name=path.name, created_at=path.stat().st_mtime, is_anonymous=is_anonymous)
        return volume, isinstance(error, CodecError)
