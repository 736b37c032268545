"""Displays the status of an operation: progress bars on a terminal, a line for each change elsewhere."""

import sys
from collections.abc import Iterable
from typing import Final

from cli.swarmctl.output.display import echo
from cli.swarmctl.output.formatting import size
from cli.swarmctl.output.live import LiveLines, with_bar
from common.operation import BYTES, Row, Status

SAID_MAX: Final = 1000
"""The most notes and warnings that one command prints."""


class StatusScreen:
    """The output of one waiting command."""

    def __init__(
        self, *, is_quiet: bool = False, err: bool = False, printed: Iterable[str] = ()
    ) -> None:
        """``is_quiet`` leaves only notes and warnings, on stderr; with ``err`` everything goes there.

        The warnings in ``printed`` are not repeated.
        """
        self._is_quiet = is_quiet
        self._live = LiveLines(sys.stderr if err else None)
        self._said = set(printed)

    def say(self, text: str) -> None:
        """Prints a permanent line."""
        if not self._is_quiet:
            self._live.say(text)

    def warn(self, warnings: Iterable[str]) -> None:
        """Prints each warning once."""
        for warning in filter(self._is_new, warnings):
            echo(f"WARNING: {warning}", err=True)

    def show(self, status: Status) -> None:
        """Replaces the previous status."""
        self.warn(status.warnings)
        for note in filter(self._is_new, status.notes):
            if self._is_quiet:
                echo(note, err=True)
            else:
                self._live.say(note)
        if self._is_quiet:
            return
        waits = [f"waiting for {one}" for one in status.waits_for]
        logged = {row.name: _logged(row) for row in status.rows if not row.parent}
        self._live.show(
            [*map(_drawn, status.rows), *waits],
            logged | {one: one for one in waits},
            (_line(row) for row in status.rows if row.parent and row.error),
        )

    def close(self) -> None:
        """Leaves the last status standing."""
        self._live.close()

    def _is_new(self, text: str) -> bool:
        if text in self._said or len(self._said) >= SAID_MAX:
            return False
        self._said.add(text)
        return True


def _line(row: Row) -> str:
    return f"{row.name}: {row.text}" + (f" ({row.error})" if row.error else "")


def _logged(row: Row) -> str:
    """A transfer is logged at each tenth."""
    if row.unit != BYTES or not row.total:
        return _line(row)
    return f"{_line(row)}, {10 * min(10, 10 * row.done // row.total)}% of {size(row.total)}"


def _drawn(row: Row) -> str:
    amount = f", {size(row.done)}" if row.unit == BYTES else ""
    amount += f" of {size(row.total)}" if amount and row.total else ""
    return with_bar(_line(row) + amount, row.done, row.total)
