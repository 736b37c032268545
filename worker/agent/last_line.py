"""Reads the last line that a failed task wrote, to be shown beside its exit code."""

import asyncio
from typing import Final

from common.errors import SwarmdError
from common.text.plain_text import plain
from worker.agent.interfaces import Containers
from worker.containers.logs import LogQuery

LINE_LENGTH_MAX: Final = 200
"""Characters that are shown: the managers store them."""
LINES_MAX: Final = 5
"""Lines looked at: the last ones may be blank."""
READ_SECONDS_MAX: Final = 2.0
"""A slow disk or journal must not delay the task's replacement."""


async def last_line(containers: Containers, container_id: str) -> str:
    """The last line with text in the container's log, without control characters; "" if it cannot be read."""
    found = ""
    try:
        async with asyncio.timeout(READ_SECONDS_MAX):
            async for record in containers.logs(container_id, LogQuery(tail=LINES_MAX)):
                found = _shown(record.data) or found
    except (SwarmdError, OSError, TimeoutError):  # such as a log driver that keeps nothing here
        return ""
    return found


def _shown(data: bytes) -> str:
    text = " ".join(plain(data[: LINE_LENGTH_MAX * 8].decode("utf-8", "replace")).split())
    return text if len(text) <= LINE_LENGTH_MAX else f"{text[: LINE_LENGTH_MAX - 1]}…"
