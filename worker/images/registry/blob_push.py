"""What the push of a blob takes and returns. ``upload`` does it, and is loaded on first use."""

from collections.abc import AsyncGenerator, Callable
from enum import Enum

Content = Callable[[int], AsyncGenerator[bytes, None]]
"""Gives the bytes of a blob from an offset on."""


class PushedAs(Enum):
    """How a blob was pushed."""

    EXISTS = "exists"
    MOUNTED = "mounted"
    UPLOADED = "uploaded"
