"""Recognizes further names of a file while a tree is packed or copied."""

import os
from typing import Final, Generic, TypeVar

FILES_MAX: Final = 100_000
LIMIT_WARNING: Final = (
    f"more than {FILES_MAX} files have hard links: the further ones are copied once for each name"
)
_Name = TypeVar("_Name")


class HardLinks(Generic[_Name]):
    """The first name of each file that has several."""

    def __init__(self) -> None:
        self._first: dict[tuple[int, int], _Name] = {}
        self._has_warned = False

    def earlier_name(self, found: os.stat_result, name: _Name) -> _Name | None:
        """The name to link to, or None if the caller must copy the content."""
        if found.st_nlink <= 1:
            return None
        key = found.st_dev, found.st_ino
        if key in self._first:
            return self._first[key]
        if len(self._first) < FILES_MAX:
            self._first[key] = name
        elif not self._has_warned:
            import logging  # noqa: PLC0415 - it would slow down the start of every helper

            # In a helper, this goes to standard error, from where swarmd logs it.
            logging.getLogger(__name__).warning(LIMIT_WARNING)
            self._has_warned = True
        return None
