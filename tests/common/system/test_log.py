import io
import json
import logging
import re
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from common.system.log import (
    MAX_TRACE_CHARACTERS,
    MAX_VALUE_CHARACTERS,
    LogfmtFormatter,
    set_up_logging,
)


def line(message: str, **extra: object) -> str:
    record = logging.makeLogRecord(
        {"name": "swarmd", "levelno": 30, "levelname": "WARNING", "msg": message} | extra
    )
    record.created = 1.5
    stream = io.StringIO()
    handler = logging.StreamHandler(stream)
    handler.setFormatter(LogfmtFormatter())
    handler.emit(record)
    return stream.getvalue()


CASES = {
    "a plain word": ({"msg": "up"}, "msg=up\n"),
    "words": ({"msg": "a b"}, 'msg="a b"\n'),
    "what would end the line": ({"msg": 'a\n"b"=\\'}, 'msg="a\\n\\"b\\"=\\\\"\n'),
    "extra fields": ({"msg": "up", "node": "n1", "n": 3}, "msg=up node=n1 n=3\n"),
}


@pytest.mark.parametrize(("fields", "expected"), CASES.values(), ids=CASES)
def test_writes(fields: dict[str, object], expected: str) -> None:
    message = str(fields.pop("msg"))
    assert (
        line(message, **fields)
        == "time=1970-01-01T00:00:01.500000000Z level=warn logger=swarmd " + expected
    )


FIELD = re.compile(r'([\w.-]+)=("(?:[^"\\]|\\.)*"|[^ "]*)(?: |$)')


def read_back(written: str) -> dict[str, str]:
    """Reads a log as any reader of logfmt does: line by line, field by field."""
    (record,) = written.removesuffix("\n").splitlines()
    fields, end = {}, 0
    while end < len(record):
        found = FIELD.match(record, end)
        assert found, f"no field at {record[end:]!r}"
        key, value = found.groups()
        fields[key] = json.loads(value) if value.startswith('"') else value
        end = found.end()
    return fields


@given(message=st.text(), value=st.text())
def test_what_is_written_is_what_is_read(message: str, value: str) -> None:
    found = read_back(line(message.replace("%", "%%"), node=value))
    assert (found["msg"], found["node"]) == (message.replace("%", "%%"), value)
    assert set(found) == {"time", "level", "logger", "msg", "node"}


def failure(text: str) -> dict[str, str]:
    """What a log has of an exception with this text."""

    def fail() -> None:
        raise ValueError(text)

    try:
        fail()
    except ValueError:
        return read_back(line("request failed", exc_info=sys.exc_info()))
    return {}


@given(text=st.text(max_size=200))
def test_the_text_of_an_exception_begins_no_record(text: str) -> None:
    found = failure(text)
    assert set(found) == {"time", "level", "logger", "msg", "trace"}
    assert found["trace"].startswith("Traceback")
    assert found["trace"].endswith(f"ValueError: {text}" if text else "ValueError")


def test_of_a_long_traceback_the_end_is_kept() -> None:
    found = failure("x" * 100_000 + " at the end")
    assert len(found["trace"]) == MAX_TRACE_CHARACTERS
    assert found["trace"].endswith(" at the end")


def test_a_value_from_outside_cannot_flood_the_log() -> None:
    assert len(line("x" * 1_000_000)) < MAX_VALUE_CHARACTERS + 200


def test_libraries_tell_of_warnings_only_whatever_levels_they_set_themselves() -> None:
    stream, root = io.StringIO(), logging.getLogger()
    before, level = root.handlers[:], root.level
    noisy = logging.getLogger("aiohttp.access")
    try:
        set_up_logging("debug", stream)
        noisy.setLevel(logging.DEBUG)
        noisy.debug("every packet")
        noisy.warning("something odd")
        logging.getLogger("swarmd").debug("ours")
    finally:
        root.handlers[:] = before
        root.setLevel(level)
        noisy.setLevel(logging.NOTSET)
    assert "every packet" not in stream.getvalue()
    assert "something odd" in stream.getvalue()
    assert "msg=ours" in stream.getvalue()
