"""The live display of all commands: lines that are redrawn in place on a terminal, and logged elsewhere."""

import os
import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, TextIO

from cli.swarmctl.output.display import BEFORE_TEXT, cut, drawing, width
from common.text.plain_text import one_line, plain

TROUBLES_MAX: Final = 20
"""Error lines that are logged; a crash loop would produce them without end."""
BAR_WIDTH, BAR_WIDTH_MIN = 40, 8
_UP, _CLEAR_LINE, _CLEAR_BELOW = "\x1b[{}A", "\x1b[2K", "\x1b[J"


def can_redraw(out: TextIO) -> bool:
    """Whether the stream is a terminal with cursor movement."""
    return out.isatty() and os.environ.get("TERM") != "dumb"


def room(out: TextIO | None = None) -> tuple[int, int]:
    """Rows and columns to draw in: one less than the terminal has, for the cursor and against wrapping."""
    try:
        columns, rows = os.get_terminal_size((out or sys.stdout).fileno())
    except (OSError, ValueError):
        columns = rows = 0
    return max(1, (rows or 24) - 1), max(1, (columns or 80) - 1)


def with_bar(line: str, done: int, total: int) -> str:
    """The line followed by a progress bar, if the terminal has room for one."""
    size = min(BAR_WIDTH, room()[1] - width(line) - len(" []"))
    if size < BAR_WIDTH_MIN or not total:
        return line
    return f"{line} [{'=' * (size * min(done, total) // total):<{size}}]"


class LiveLines:
    """The lines at the bottom of a terminal. Other text that is printed meanwhile appears above them."""

    def __init__(self, out: TextIO | None = None, *, force: bool = False) -> None:
        """``force`` redraws even if ``out`` is not a terminal."""
        self._out = out or sys.stdout
        self.is_live = force or can_redraw(self._out)
        self._lines: Sequence[str] = ()
        self._drawn: Sequence[str] = ()
        """What is on the terminal now."""
        self._columns = 0
        self._is_raw = False
        self._logged: dict[str, str] = {}
        self._troubles: set[str] = set()

    def show(
        self, lines: Iterable[str], states: Mapping[str, str], troubles: Iterable[str] = ()
    ) -> None:
        """Draws the lines on a terminal; elsewhere logs each state that has changed, and each trouble once."""
        if self.is_live:
            self.draw(lines)
            return
        for key, line in states.items():
            if self._logged.get(key) != line:
                self._logged[key] = line
                self.say(line)
        for line in troubles:
            if line not in self._troubles and len(self._troubles) < TROUBLES_MAX:
                self._troubles.add(line)
                self.say(line)

    def draw(self, lines: Iterable[str], *, raw: bool = False) -> None:
        """Replaces the lines, filtered and cut to fit. ``raw`` lines (``--format``) keep their bytes, and wrap."""
        self._lines, self._is_raw = list(lines if raw else map(one_line, lines)), raw
        self._redraw()

    def say(self, text: str) -> None:
        """Prints a permanent line above them."""
        self._erase()
        print(plain(text) if self.is_live else text, file=self._out, flush=True)
        self._redraw()

    def close(self) -> None:
        """Leaves all the lines standing, even if they scroll; later output starts below them."""
        self._redraw(is_final=True)
        self._lines = self._drawn = ()

    def _redraw(self, *, is_final: bool = False) -> None:
        rows, columns = room(self._out)
        lines = [line if self._is_raw else cut(line, columns) for line in self._lines]
        if not is_final and _height(lines, columns) > rows:
            shown = lines[: rows - 1 or 1]
            while _height(shown, columns) > (rows - 1 or 1):
                shown.pop()
            lines = [*shown, cut(f"… {len(lines) - len(shown)} more lines", columns)][:rows]
        self._write(lines)

    def _erase(self) -> None:
        self._write([])

    def _write(self, lines: list[str]) -> None:
        if not self.is_live or lines == list(self._drawn):
            return
        columns, height = room(self._out)[1], _height(self._drawn, self._columns)
        # Only some terminals rewrap lines when resized. Start below them rather than risk erasing other output.
        is_in_place = columns == self._columns or _height(self._drawn, columns) == height
        up = _UP.format(height) if height and is_in_place else ""
        clear = _CLEAR_BELOW if self._is_raw else ""  # the last row of a wrapped line
        text = "".join(f"{_CLEAR_LINE}{line}\n" for line in lines)
        out = drawing(self._out)
        encoding = out.encoding or "utf-8"
        out.write(f"{up}\r{clear}{text}{_CLEAR_BELOW}".encode(encoding, "replace").decode(encoding))
        out.flush()
        self._drawn, self._columns, BEFORE_TEXT[:] = lines, columns, [self._erase]


def _height(lines: Iterable[str], columns: int) -> int:
    """The rows that the lines take on a terminal whose ``room`` is ``columns``."""
    return sum(max(0, width(plain(line).expandtabs()) - 1) // (columns + 1) + 1 for line in lines)
