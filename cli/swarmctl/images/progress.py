"""Prints the progress of a pull or push: redrawn in place on a terminal, one line per new status elsewhere."""

import os
import stat
import sys
from collections.abc import Iterable, Mapping
from contextlib import closing
from pathlib import Path
from typing import IO, Any, Final, TextIO

from cli.swarmctl.errors import FailureError
from cli.swarmctl.output import formatting
from cli.swarmctl.output.live import LiveLines, can_redraw, room
from common.system.stopwatch import Stopwatch
from common.text.plain_text import one_line, plain

BAR_WIDTH, BAR_WIDTH_MIN = 50, 10
SPEED_SECONDS: Final = 2.0
"""The speed is averaged over the last two to four seconds."""
_DONE: Final = ("Pull complete", "Already exists", "Pushed", "Layer already exists", "Mounted from")
_DIGITS: Final = 3
REDRAW_SECONDS: Final = 0.1
"""Minimum interval between redraws, unless a status changes."""


class Layer:
    """The progress of a layer, or of another object with a message ``id``."""

    def __init__(self, name: str) -> None:
        self.name, self.status = name, ""
        self.current = self.total = 0
        self._marks: list[tuple[float, int]] = []
        """Two earlier (time, bytes) samples, from which the speed is computed."""

    def take(self, message: Mapping[str, Any], at: float) -> None:
        """Updates it from a message."""
        status, detail = status_of(message), message.get("progressDetail") or {}
        current, total = _count(detail.get("current")), _count(detail.get("total"))
        if status != self.status or current < self.current:
            self._marks = []
        self.status, self.current, self.total = status, current, total
        if not self._marks:
            self._marks = [(at, current)] * 2
        elif at - self._marks[1][0] >= SPEED_SECONDS:
            self._marks = [self._marks[1], (at, current)]

    @property
    def is_done(self) -> bool:
        """Whether it is complete."""
        return self.status.startswith(_DONE)

    def line(self, columns: int, at: float) -> str:
        """Its line, cut to the terminal's width: the speed is omitted first."""
        text = f"{self.name}: {self.status}"
        if not self.current and not self.total:
            return formatting.cut(text, columns)
        sizes = formatting.size(self.current, _DIGITS)
        if not self.total:
            return formatting.cut(f"{text}  {sizes}", columns)
        sizes = f"{sizes}/{formatting.size(self.total, _DIGITS)}"
        for tail in (f" {sizes:>13} {self._speed(at):>8}", f" {sizes:>13}"):
            width = min(BAR_WIDTH, columns - len(text) - len(tail) - len(" []"))
            if width >= BAR_WIDTH_MIN:
                return f"{text} [{_bar(self.current / self.total, width)}]{tail}"
        return formatting.cut(f"{text}  {sizes}", columns)

    def _speed(self, at: float) -> str:
        since, from_ = self._marks[0]
        return (
            f"{formatting.size((self.current - from_) / (at - since), _DIGITS)}/s"
            if at > since
            else ""
        )


class Layers:
    """All layers in the order of their first message."""

    def __init__(self) -> None:
        self._all: dict[str, Layer] = {}

    def take(self, message: Mapping[str, Any], at: float) -> bool:
        """Updates a layer from a message; False if the message is about none, such as "Digest: …"."""
        name = one_line(str(message.get("id") or ""))
        if not name or not (name in self._all or "progressDetail" in message):
            return False
        self._all.setdefault(name, Layer(name)).take(message, at)
        return True

    def lines(self, columns: int, at: float, rows: int | None = None) -> list[str]:
        """A line per layer; if they exceed ``rows``, complete and waiting layers are only counted."""
        layers = list(self._all.values())
        if rows is None or len(layers) <= rows:
            return [layer.line(columns, at) for layer in layers]
        busy = [layer for layer in layers if not layer.is_done]
        done = len(layers) - len(busy)
        spare = max(0, rows - bool(done))
        if len(busy) > spare:
            spare = max(0, spare - 1)
        first = sorted(busy, key=lambda layer: not layer.total)[:spare]
        lines = [f"{done} of {len(layers)} layers complete"] if done else []
        lines += [layer.line(columns, at) for layer in busy if layer in first]
        if len(busy) > spare:
            lines.append(f"{len(busy) - spare} more waiting")
        return [formatting.cut(line, columns) for line in lines][:rows]


def status_of(message: Mapping[str, Any]) -> str:
    """The status of a message on one line."""
    return " ".join(plain(str(message.get("status") or "")).split())


def _count(value: object) -> int:
    return value if isinstance(value, int) and value > 0 else 0


def _bar(part: float, width: int) -> str:
    full = int(width * min(1.0, part))
    return "=" * full if full == width else ("=" * full + ">").ljust(width)


class FailedError(FailureError):
    """The operation failed after the response had started."""


def show_progress(
    messages: Iterable[Mapping[str, Any]],
    out: TextIO | None = None,
    stopwatch: Stopwatch | None = None,
) -> None:
    """Prints progress messages until the stream ends.

    Args:
        messages: As the Engine API sends them.
        out: Defaults to standard output.
        stopwatch: For speeds.

    Raises:
        FailedError: one of them is an error.
    """
    out, stopwatch = out or sys.stdout, stopwatch or Stopwatch()
    with closing(_Screen(out, stopwatch) if can_redraw(out) else _Lines(out)) as display:
        for message in checked(messages):
            display.show(message)


def checked(messages: Iterable[Mapping[str, Any]]) -> Iterable[Mapping[str, Any]]:
    """Passes messages on until one is an error.

    Raises:
        FailedError: one is.
    """
    for message in messages:
        error = (message.get("errorDetail") or {}).get("message") or message.get("error")
        if error:
            raise FailedError(plain(str(error)))
        yield message


class WatchedFile:
    """A file whose reading is shown on a terminal while it is uploaded: ``web.tar: Loading [==>  ] 12MB/48MB``."""

    def __init__(self, file: IO[bytes], out: TextIO, stopwatch: Stopwatch | None = None) -> None:
        self._file, self._screen = file, _Screen(out, stopwatch or Stopwatch())
        self._name = Path(str(file.name)).name if isinstance(file.name, str) else "STDIN"
        self._read, self._size = 0, _size_of(file)

    def read(self, size: int = -1, /) -> bytes:
        """Reads on; at the end the last line is left standing."""
        data = self._file.read(size)
        self._read += len(data)
        progress = {"current": self._read, "total": self._size}
        self._screen.show({"id": self._name, "status": "Loading", "progressDetail": progress})
        if not data:
            self._screen.close()
        return data


def _size_of(file: IO[bytes]) -> int:
    """The size of a regular file; 0: it is a pipe."""
    found = os.fstat(file.fileno())
    return found.st_size if stat.S_ISREG(found.st_mode) else 0


class _Lines:
    """Output for pipes, as docker's: no numbers, no repeated lines."""

    def __init__(self, out: TextIO) -> None:
        self._out = out
        self._said: dict[str, str] = {}

    def show(self, message: Mapping[str, Any]) -> None:
        detail = message.get("progressDetail") or {}
        name, status = plain(str(message.get("id") or "")), status_of(message)
        if (
            detail.get("current")
            or detail.get("total")
            or (name and self._said.get(name) == status)
        ):
            return
        if name and status:
            self._said[name] = status
        _say(message, self._out)

    def close(self) -> None:
        """Does nothing."""


class _Screen:
    """Output for terminals: one line per layer, redrawn in place, below the other messages."""

    def __init__(self, out: TextIO, stopwatch: Stopwatch) -> None:
        self._out, self._live, self._stopwatch = out, LiveLines(out), stopwatch
        self._layers = Layers()
        self._statuses: dict[str, str] = {}
        """The status last drawn for each layer."""
        self._drawn_at = 0.0

    def show(self, message: Mapping[str, Any]) -> None:
        now = self._stopwatch.read()
        if not self._layers.take(message, now):
            self.close()
            _say(message, self._out)
            return
        name, status = str(message["id"]), status_of(message)
        if self._statuses.get(name) != status or now - self._drawn_at >= REDRAW_SECONDS:
            self._statuses[name], self._drawn_at = status, now
            rows, columns = room(self._out)
            self._live.draw(self._layers.lines(columns, now, rows))

    def close(self) -> None:
        """Draws the final state; later output starts below it."""
        _, columns = room(self._out)
        self._live.draw(self._layers.lines(columns, self._stopwatch.read()))
        self._live.close()
        self._layers, self._statuses = Layers(), {}


def _say(message: Mapping[str, Any], out: TextIO) -> None:
    """Prints a message without progress; messages with only ``aux`` data print nothing."""
    name, status = plain(str(message.get("id") or "")), status_of(message)
    if status:
        out.write(f"{name}: {status}\n" if name else f"{status}\n")
    elif message.get("stream"):
        out.write(plain(str(message["stream"])))
    out.flush()
