"""``backup.json``: the manifest of a backup, which names everything that a restore needs. Pure.

The repository of the state has one restic snapshot for each of these files. The manifest is written last, and a
backup exists only if its manifest does.
"""

import json
import re
from collections.abc import Iterable, Mapping
from contextvars import Context
from dataclasses import dataclass, field
from typing import Final

from common.errors import InvalidInputError
from common.model import engine_json
from common.model.backup import BackupOutcome, DumpBackup, Excluded, ImageBackup, VolumeBackup
from common.model.fields import Timestamp
from common.version import VERSION

FORMAT: Final = 1
"""Increased when an earlier release would misread a manifest; new fields do not need it."""
MANIFEST_FILE: Final = "backup.json"
STATE_FILE: Final = "swarm.snapshot"
"""In the format of ``swarmctl swarm snapshot save``."""
IMAGE_FILE: Final = "image.tar"
"""One image as an OCI archive, which ``swarmctl load`` reads."""
MANIFEST_TAG: Final = "manifest"
"""The restic tag of the snapshots of manifests."""
_AFTER_TAG: Final = re.compile(r"after=([0-9]{1,12})")


@dataclass(frozen=True, slots=True, kw_only=True)
class Manifest:
    """The content of ``backup.json``."""

    format: int = FORMAT
    id: str
    swarm_id: str
    written_by: str = VERSION
    started_at: Timestamp
    ended_at: Timestamp
    is_scheduled: bool = False
    state_snapshot_id: str
    """The restic snapshot with ``STATE_FILE``."""
    state_bytes: int = 0
    volumes: tuple[VolumeBackup, ...] = ()
    images: tuple[ImageBackup, ...] = ()
    keys: Mapping[str, str] = field(default_factory=dict, repr=False)
    """The password of the repository of each volume and dump, by series."""
    excluded: tuple[Excluded, ...] = ()
    dumps: tuple[DumpBackup, ...] = ()
    calendar_offset_seconds: float = 0.0
    """Its timestamps are in swarm time, like those of the state. This gives calendar time."""

    @property
    def outcome(self) -> BackupOutcome:
        """Complete, or partial if a volume, a dump or an image is missing."""
        is_partial = any(
            one.error for kind in (self.volumes, self.dumps, self.images) for one in kind
        )
        return BackupOutcome.PARTIAL if is_partial else BackupOutcome.COMPLETE


def backup_tag(backup_id: str) -> str:
    """The restic tag that names the backup for which a snapshot was written."""
    return f"backup={backup_id}"


def manifest_rank(time: float, tags: Iterable[str]) -> float:
    """Sorts the snapshots of manifests in the order of their writing, even if a clock was set back in between."""
    return max([time, *(int(found[1]) for found in map(_AFTER_TAG.fullmatch, tags) if found)])


def after_tag(ranks: Iterable[float]) -> str:
    """The restic tag that ranks a new manifest after the existing ones."""
    return f"after={int(max(ranks, default=0)) + 1}"


def pack_manifest(manifest: Manifest) -> bytes:
    """The bytes of the file."""
    # Without the context, in which timestamps are converted for display.
    document = Context().run(engine_json.render, manifest) | {"Outcome": manifest.outcome.value}
    return json.dumps(document, indent=2).encode() + b"\n"


def parse_manifest(data: bytes) -> Manifest:
    """Reads the file.

    Raises:
        InvalidInputError: it is damaged, or has a later format.
    """
    try:
        document = json.loads(data)
    except (ValueError, RecursionError):
        document = None
    if not isinstance(document, dict) or "Format" not in document:
        raise InvalidInputError(f"{MANIFEST_FILE} is not the manifest of a backup")
    if document["Format"] != FORMAT:
        raise InvalidInputError(
            f"the backup has format {str(document['Format'])[:20]}, but this version ({VERSION}) reads format {FORMAT}",
            hint="use the version of swarmd that wrote it",
        )
    return engine_json.parse(Manifest, document, MANIFEST_FILE)
