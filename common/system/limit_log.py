"""Logs what a limit leaves out, where no client waits for a warning."""

import logging
from collections.abc import Collection
from functools import lru_cache
from itertools import islice
from typing import TypeVar

_Item = TypeVar("_Item")
_log = logging.getLogger(__name__)


def limited(items: Collection[_Item], limit: int, what: str) -> tuple[_Item, ...]:
    """The first ``limit`` items. ``what`` continues the sentence "only 8 of 9 …"."""
    if len(items) > limit:
        log_limit(limit, len(items), what)
    return tuple(islice(items, limit))


@lru_cache(maxsize=4096)
def log_limit(limit: int, count: int, what: str) -> None:
    """Logs only once: every scrape and every report meets the same limit again."""
    _log.warning("only %d of %d %s", limit, count, what)
