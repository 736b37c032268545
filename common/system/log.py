"""Logging in logfmt on stderr: ``time=… level=… logger=… msg="…" key=value …``.

A record is one line, whatever text it holds: a value in quotes is a JSON string, as readers of logfmt expect it.
"""

import json
import logging
import re
import sys
from typing import TextIO

from typing_extensions import override

from common.model.engine_json import rfc3339

LEVELS = ("debug", "info", "warn", "error", "fatal")
"""dockerd's names for ``--log-level``."""
_PLAIN = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName"}
_NOISY = frozenset({"asyncio", "pyroute2", "aiohttp"})
MAX_VALUE_CHARACTERS = 4096
"""A longer value is cut, so that nothing from outside can flood the log."""
MAX_TRACE_CHARACTERS = 4 * MAX_VALUE_CHARACTERS
"""Of an exception's traceback, whose end is kept: there the exception is named."""
_KEY = re.compile(r"[^\w.-]")


class LogfmtFormatter(logging.Formatter):
    """Writes a record with its ``extra`` fields."""

    @override
    def format(self, record: logging.LogRecord) -> str:
        fields: dict[str, object] = {
            "time": rfc3339(record.created),
            "level": "warn" if record.levelno == logging.WARNING else record.levelname.lower(),
            "logger": record.name,
            "msg": record.getMessage(),
        }
        fields |= {key: value for key, value in vars(record).items() if key not in _PLAIN}
        line = " ".join(f"{_KEY.sub('_', key)}={quoted(str(v))}" for key, v in fields.items())
        if record.exc_info:
            trace = self.formatException(record.exc_info)[-MAX_TRACE_CHARACTERS:]
            line += f" trace={_in_quotes(trace)}"
        return line


def quoted(text: str) -> str:
    """A value as logfmt has it: bare if it is one plain word, else a JSON string on one line."""
    if len(text) > MAX_VALUE_CHARACTERS:
        text = text[:MAX_VALUE_CHARACTERS] + "…"
    if text and text.isprintable() and not any(character in text for character in ' "=\\'):
        return text
    return _in_quotes(text)


def _in_quotes(text: str) -> str:
    """Escapes also what ``json`` leaves as it is, and a terminal or another reader takes for more than text."""
    written = json.dumps(text, ensure_ascii=False)
    if written.isprintable():
        return written
    return "".join(one if one.isprintable() else json.dumps(one)[1:-1] for one in written)


def set_up_logging(level: str, stream: TextIO | None = None) -> None:
    """Sends every record from ``level`` on to ``stream`` (stderr); called again, it replaces the former set-up."""
    handler = logging.StreamHandler(stream or sys.stderr)
    handler.setFormatter(LogfmtFormatter())
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel({"warn": logging.WARNING, "fatal": logging.CRITICAL}.get(level, level.upper()))
    handler.addFilter(_is_wanted)


def _is_wanted(record: logging.LogRecord) -> bool:
    """Drops libraries' records below WARNING; their loggers' own levels are reset when they are imported."""
    return record.levelno >= logging.WARNING or record.name.partition(".")[0] not in _NOISY
