"""``--since``, ``--until`` and ``--tail`` find by halves what a look at every line finds, and read little for it."""

import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from common.model.engine_json import rfc3339
from common.system.clock import SystemClock
from worker.containers import log_search, logs
from worker.containers.logs import LogQuery, LogReader
from worker.runtime.bundle import LogOptions

SECOND = 10**9
START = 1000
DISORDER = log_search.DISORDER_NS // SECOND

steps = st.integers(-DISORDER, 40)
"""From the latest moment so far to that of the next line."""
lines = st.lists(st.tuples(steps, st.booleans(), st.booleans()), max_size=60)
"""Step, whether it is of stderr, whether damage follows."""

seconds = st.integers(0, 1500).map(lambda moment: moment * SECOND)
queries = st.builds(
    LogQuery, since_ns=seconds, until_ns=seconds, tail=st.integers(-1, 30), stderr=st.booleans()
)


def moments(steps: list[int]) -> list[int]:
    latest, found = START, []
    for step in steps:
        found.append(latest + step)
        latest = max(latest, found[-1])
    return found


def entry(number: int, moment: int, *, is_error: bool) -> str:
    stream = "stderr" if is_error else "stdout"
    return json.dumps({"log": f"{number}\n", "stream": stream, "time": rfc3339(float(moment))})


async def read(path: Path, query: LogQuery) -> list[int]:
    options = LogOptions(path=str(path))
    reader = LogReader(options, query, SystemClock(), has_ended=lambda: True)
    return [int(record.data) async for record in reader.read()]


@given(
    files=st.lists(lines, min_size=1, max_size=4),
    query=queries,
    near=st.integers(1, 500),
)
async def test_the_search_finds_what_a_look_at_every_line_finds(
    tmp_path_factory: pytest.TempPathFactory,
    files: list[list[tuple[int, bool, bool]]],
    query: LogQuery,
    near: int,
) -> None:
    path = tmp_path_factory.mktemp("logs") / "log"
    everything = [line for file in files for line in file]
    stamped = iter(enumerate(moments([step for step, _, _ in everything])))
    expected: list[int] = []
    for age, file in zip(reversed(range(len(files))), files, strict=True):
        text = ""
        for _, is_error, is_damaged in file:
            number, moment = next(stamped)
            text += entry(number, moment, is_error=is_error) + "\n" + "damage\n" * is_damaged
            since, until = query.since_ns, query.until_ns or moment * SECOND
            if since <= moment * SECOND <= until and (query.stderr or not is_error):
                expected.append(number)
        path.with_name(f"log.{age}" if age else "log").write_text(text)
    if query.tail >= 0:
        expected = expected[len(expected) - min(query.tail, len(expected)) :]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(log_search, "NEAR_BYTES", near)
        patch.setattr(logs, "BLOCK_BYTES", near)
        assert await read(path, query) == expected


class CountingReader(LogReader):
    """Counts the lines that it parses."""

    def __init__(self, path: Path, query: LogQuery) -> None:
        options = LogOptions(path=str(path))
        super().__init__(options, query, SystemClock(), has_ended=lambda: True)
        self.parsed, parse = 0, self._parse

        def counted(line: bytes) -> logs.LogRecord | None:
            self.parsed += 1
            return parse(line)

        self._parse = counted


QUERIES = {
    "the last moment": LogQuery(since_ns=(START + 19_990) * SECOND),
    "the tail of a moment that has fewer lines": LogQuery(
        since_ns=(START + 19_999) * SECOND, tail=10
    ),
    "the first moment": LogQuery(until_ns=(START + 10) * SECOND),
    "the tail of the first moment": LogQuery(until_ns=(START + 10) * SECOND, tail=3),
    "the middle": LogQuery(since_ns=(START + 9_000) * SECOND, until_ns=(START + 9_010) * SECOND),
}


@pytest.mark.parametrize("name", QUERIES)
async def test_a_moment_of_a_long_log_is_found_without_reading_the_rest(
    tmp_path: Path, name: str
) -> None:
    path = tmp_path / "log"
    path.write_text(
        "".join(entry(number, START + number, is_error=False) + "\n" for number in range(20_000))
    )
    reader = CountingReader(path, QUERIES[name])

    assert len([record async for record in reader.read()]) in (1, 3, 10, 11)
    assert reader.parsed < 1000
