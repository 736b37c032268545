"""The last lines of a failed task: readable, short, and never a reason to wait."""

from collections.abc import AsyncIterator, Iterable

import pytest

from common.errors import NotImplementedHereError
from common.services.task_output import LOG_LINES_MAX, SUMMARY_LENGTH_MAX, summary
from worker.agent.last_output import last_lines
from worker.containers.logs import LogQuery, LogRecord


class Logs:
    """A container's log."""

    def __init__(self, lines: Iterable[bytes] = (), error: Exception | None = None) -> None:
        self._lines, self._error = lines, error
        self.tail = LOG_LINES_MAX

    async def logs(self, container_id: str, query: LogQuery) -> AsyncIterator[LogRecord]:
        assert (container_id, query) == ("c1", LogQuery(tail=self.tail))
        if self._error is not None:
            raise self._error
        for data in self._lines:
            yield LogRecord(stream="stderr", at_ns=1, data=data)


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ([], ""),
        ([b"starting\n", b"ValueError: x\n"], "ValueError: x"),
        ([b"fatal\n", b"\n", b"  \r\n"], "fatal"),
        ([b"\x1b[31mfatal:\x1b[0m\tdisk\x07 full\n"], "fatal: disk full"),
        ([b"\xffoops\n"], "\ufffdoops"),
        ([b"x" * 100_000], "x" * (SUMMARY_LENGTH_MAX - 1) + "…"),
    ],
)
async def test_last_line(lines: list[bytes], expected: str) -> None:
    assert summary([line.text for line in await last_lines(Logs(lines), "c1")]) == expected


@pytest.mark.parametrize("error", [NotImplementedHereError("no"), OSError("disk")])
async def test_a_log_that_cannot_be_read(error: Exception) -> None:
    assert await last_lines(Logs(error=error), "c1") == ()


async def test_a_secret_is_masked_across_records() -> None:
    logs = Logs([b"x" * 16_000 + b"a-long-", b"password-1 is wrong\n"])
    logs.tail += 1
    lines = await last_lines(logs, "c1", [b"a-long-password-1"])
    assert lines[-1].text == "<secret> is wrong"
