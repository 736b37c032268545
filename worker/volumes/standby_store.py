"""Where the standbys of this node are: beside its volumes, so that a rename installs one."""

from collections.abc import Mapping
from contextlib import AbstractAsyncContextManager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from common.aio.key_locks import KeyLocks
from common.encoding.codec import CodecError, decode
from common.errors import InvalidInputError
from common.system.files import sync_directory
from worker.kernel.fs.directory_trees import remove_tree
from worker.volumes.disk import REWINDS, STANDBYS

if TYPE_CHECKING:
    from worker.volumes.standby_directory import StandbyDirectory

VOLUME_LOCK: Final = "lock"


class StandbyStore:
    """The standbys by id. ``VolumeDisk`` removes all other hidden directories at startup, and so the indexes."""

    def __init__(self, volumes_root: Path) -> None:
        self.root, self._locks = volumes_root, KeyLocks()
        self.at_rest: dict[str, list[str]] = {}
        """The volumes of each source whose latest sync has found no change."""
        self.was_interrupted = False
        """Whether the previous swarmd has ended abruptly as a source, and so has left its indexes."""
        self.rewinds: dict[str, Mapping[str, float]] = {}
        """The rewinds of this node's volumes by ``rewind_key``, with the creation time of each locked volume."""

    def load_rewinds(self) -> None:
        """Reads ``rewinds``. Blocks."""
        for path in (self.root / REWINDS).glob("*"):
            self.rewinds[path.name] = {}
            # With a damaged volume lock, the rewind fails and reports it.
            with suppress(FileNotFoundError, CodecError):
                self.rewinds[path.name] = decode(
                    dict[str, float], (path / VOLUME_LOCK).read_bytes()
                )

    def rewind_path(self, key: str) -> Path:
        """The directory of a rewind on its source."""
        return self.root / REWINDS / _checked(key)

    def is_rewinding(self, name: str) -> bool:
        """Whether a rewind has locked a volume."""
        return any(name in locked for locked in self.rewinds.values())

    def lock(self, standby_id: str) -> AbstractAsyncContextManager[None]:
        """Held by a sync, a move, an activation or a removal."""
        return self._locks.one(standby_id)

    def directory(self, standby_id: str) -> "StandbyDirectory":
        """The files of a standby, which need not exist."""
        from worker.volumes.standby_directory import StandbyDirectory  # noqa: PLC0415 - rarely needed

        return StandbyDirectory(self.root / STANDBYS / _checked(standby_id))

    def indexes(self, standby_id: str, *, is_source: bool = False) -> Path:
        """The directory of its indexes. They never outlive swarmd, so no stamp is trusted after a power failure."""
        return self.root / f".index-{'source' if is_source else 'target'}-{_checked(standby_id)}"

    def ids(self) -> set[str]:
        """The standbys on disk. Blocks."""
        return {path.name for path in (self.root / STANDBYS).glob("*")}

    def remove(self, standby_id: str) -> None:
        """Removes a standby. After a crash no part of it is left to be kept as a damaged volume. Blocks."""
        path, gone = self.directory(standby_id).path, self.root / f".gone-.standby-{standby_id}"
        remove_tree(str(self.indexes(standby_id)))
        remove_tree(str(gone))
        with suppress(FileNotFoundError):
            path.rename(gone)
            sync_directory(path.parent)
        remove_tree(str(gone))


def rewind_key(standby_id: str, order_id: str) -> str:
    """Identifies a rewind on its source."""
    return f"{standby_id}.{order_id}"


def _checked(standby_id: str) -> str:
    if standby_id in ("", ".", "..") or "/" in standby_id:
        raise InvalidInputError(f"invalid standby id {standby_id!r}")
    return standby_id
