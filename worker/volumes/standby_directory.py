"""The files of one standby on its target. Everything here blocks."""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from common.encoding.codec import CodecError, decode
from common.system.files import sync_directory

RECORD: Final = "generation"


@dataclass(frozen=True, slots=True, kw_only=True)
class TreeRecord:
    """One volume in a generation."""

    labels: Mapping[str, str]
    digest: bytes = b""


@dataclass(frozen=True, slots=True, kw_only=True)
class Generation:
    """The result of a sync."""

    sync_id: str
    started_at: float
    trees: Mapping[str, TreeRecord]
    size_bytes: int = 0


class StandbyDirectory:
    """Without a ``record`` the trees are incomplete. With one, they are a generation once ``journal`` is replayed."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.record = path / RECORD
        self.incoming = path / "incoming"
        """The journal before its commit."""
        self.journal = path / "journal"
        self.replaced = path / "replaced"
        """The volumes that an installation has replaced, until they are deleted."""

    def tree(self, name: str) -> Path:
        """The content of a volume. Its parent becomes the volume's directory."""
        return self.path / "trees" / name / "_data"

    def generation(self) -> Generation | None:
        """The last committed generation; None if there is none, or its record is damaged."""
        if not self.record.exists():
            return None
        newer = self.journal / RECORD
        try:
            return decode(Generation, (newer if newer.exists() else self.record).read_bytes())
        except CodecError:
            return None

    def invalidate(self) -> None:
        """Marks the trees as incomplete, durably. The next sync repairs them."""
        if self.path.exists():
            self.record.unlink(missing_ok=True)
            sync_directory(self.path)
