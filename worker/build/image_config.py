"""Writes the config of a built image, with its history as Docker has it. Pure."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from common.errors import InvalidInputError
from common.images.oci import Descriptor, Platform
from common.model.engine_json import rfc3339
from worker.build.cache import Record
from worker.images.limits import DEFAULT_LIMITS

COMMENT: Final = "buildkit.dockerfile.v0"
"""By which programs that read images know how to read ``created_by``."""


STEPS: Final = "swarmd.build.steps"
ENTRIES_MAX: Final = 100_000
"""Of all lists and objects in the settings: labels, ports, volumes, variables, arguments."""


def steps_of(config: Mapping[str, Any], layers: Mapping[str, Descriptor]) -> dict[str, Record]:
    """The steps that an image names, by their keys. ``layers`` are its own, by diff id.

    An image can say what it likes: its steps count only for a build that names it.
    """
    found, listed = {}, config.get(STEPS)
    for item in listed if isinstance(listed, list) else []:
        match item:
            case [str() as key, str() as diff_id, int() | float() as moment]:
                blob = layers.get(diff_id)
                if diff_id and blob is None:
                    continue
                found[key] = Record(
                    key=key,
                    description="",
                    created_at=float(moment),
                    last_used_at=0.0,
                    diff_id=diff_id,
                    blob=blob.digest if blob else "",
                    blob_size=blob.size if blob else 0,
                )
            case _:
                continue
    return found


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryEntry:
    """An instruction that was followed."""

    created_by: str
    created_at: float | None = None
    """None: when the image was made."""
    has_layer: bool = False


def image_config(  # noqa: PLR0913 - one value each
    base: Mapping[str, Any],
    *,
    settings: Mapping[str, Any],
    history: Sequence[HistoryEntry],
    diff_ids: Sequence[str],
    platform: Platform,
    author: str,
    created_at: float,
    steps: Sequence[Record],
) -> bytes:
    """The config; ``base`` is that of the image that it stands on, {} without one.

    It names its steps by their keys, for ``--cache-from``.

    Raises:
        InvalidInputError: it is larger than a node accepts from an archive or a registry.
    """
    known = base.get("history")
    below = (base.get("rootfs") or {}).get("diff_ids") or ()
    entries = known or [{"created": base.get("created") or _time(created_at)} for _ in below]
    entries = list(entries)
    for entry in history:
        moment = created_at if entry.created_at is None else entry.created_at
        line: dict[str, Any] = {
            "created": _time(moment),
            "created_by": entry.created_by,
            "comment": COMMENT,
        }
        if not entry.has_layer:
            line["empty_layer"] = True
        entries.append(line)
    config: dict[str, Any] = {
        "architecture": platform.architecture,
        "config": settings,
        "created": _time(created_at),
        "history": entries,
        "os": platform.os,
        "rootfs": {"type": "layers", "diff_ids": list(diff_ids)},
    }
    if steps:
        config[STEPS] = [[step.key, step.diff_id, step.created_at] for step in steps]
    if platform.variant:
        config["variant"] = platform.variant
    if author := author or base.get("author") or "":
        config["author"] = author
    return encoded(config)


def check_entries(settings: Mapping[str, Any]) -> None:
    """Raises InvalidInputError: the settings have more than ``ENTRIES_MAX`` entries."""
    if sum(len(one) for one in settings.values() if isinstance(one, list | dict)) > ENTRIES_MAX:
        raise InvalidInputError(
            f"the image config has more than {ENTRIES_MAX} labels, ports, volumes and arguments"
        )


def encoded(config: object) -> bytes:
    """Encodes a config, or a part of one, as JSON: piece by piece, so that other threads can run meanwhile.

    Raises:
        InvalidInputError: it is too large.
    """
    pieces, size = [], 0
    for piece in json.JSONEncoder().iterencode(config):
        size += len(piece)
        if size > DEFAULT_LIMITS.json_bytes:
            raise InvalidInputError(
                f"the image config is larger than {DEFAULT_LIMITS.json_bytes} bytes",
                hint="the config includes all variables, labels and instruction text: move long ones into files",
            )
        pieces.append(piece)
    return "".join(pieces).encode()


def _time(moment: float) -> str:
    """``SOURCE_DATE_EPOCH`` may be 0, which is a moment here, and not Go's zero time."""
    return rfc3339(moment) if moment else "1970-01-01T00:00:00Z"
