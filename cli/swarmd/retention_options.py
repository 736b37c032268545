"""The daemon's settings for image garbage collection and local snapshots."""

import argparse
from typing import Any, Final

from cli.swarmd.registry_options import check_count
from common.errors import InvalidInputError, value_errors
from common.text import numbers
from worker.images.gc_policy import HIGH_PERCENT, LOW_PERCENT

IMAGE_GC: Final = ("image_gc_high_threshold", "image_gc_low_threshold", "image_gc_max_age")
SNAPSHOT_INTERVAL: Final = "12h"
SNAPSHOTS_KEPT: Final = 5
SNAPSHOTS_KEPT_MAX: Final = 100
_PERCENT_MAX: Final = 100


def add_flags(parser: argparse.ArgumentParser) -> None:
    """Declares the flags."""
    add = parser.add_argument
    add(
        "--image-gc-high-threshold", type=int, metavar="PERCENT",
        help=f"disk usage at which unused service images are removed (default {HIGH_PERCENT}; 100 to disable)",
    )  # fmt: skip
    add(
        "--image-gc-low-threshold", type=int, metavar="PERCENT",
        help=f"disk usage at which their removal stops (default {LOW_PERCENT})",
    )  # fmt: skip
    add(
        "--image-gc-max-age", metavar="DURATION",
        help="remove service images and build cache that were unused for this long, such as 168h (default: no limit)",
    )  # fmt: skip
    add(
        "--snapshot-interval", metavar="DURATION",
        help=f"time between a manager's local snapshots of the swarm state (default {SNAPSHOT_INTERVAL}; 0 to disable)",
    )  # fmt: skip
    add(
        "--snapshot-retention", type=int, metavar="N",
        help=f"number of local snapshots to keep (default {SNAPSHOTS_KEPT})",
    )  # fmt: skip


def checked(raw: object) -> dict[str, Any]:
    """These settings of an ``Options``, validated and converted, by field name.

    Raises:
        InvalidInputError: one is invalid.
    """
    counts = {
        "image_gc_high_threshold": _PERCENT_MAX,
        "image_gc_low_threshold": _PERCENT_MAX,
        "snapshot_retention": SNAPSHOTS_KEPT_MAX,
    }
    found: dict[str, Any] = {
        name: check_count(name.replace("_", "-"), getattr(raw, name), maximum)
        for name, maximum in counts.items()
    }
    high, low = found["image_gc_high_threshold"], found["image_gc_low_threshold"]
    if low >= high:
        raise InvalidInputError(
            f"image-gc-low-threshold ({low}) must be less than image-gc-high-threshold ({high})"
        )
    for name in ("image_gc_max_age", "snapshot_interval"):
        found[name] = str(getattr(raw, name))  # YAML reads 0 as a number
        _check_duration(name.replace("_", "-"), found[name])
    return found


def _check_duration(name: str, value: str) -> None:
    with value_errors(name):
        seconds = numbers.seconds(value)
    if 0 < seconds < 1:
        raise InvalidInputError(f"{name} must be 0 or at least 1s, not {value}")
