"""Shows the progress of volume moves: a bar on a terminal, plain lines elsewhere."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from cli.swarmctl.output.display import echo
from cli.swarmctl.output.formatting import size
from cli.swarmctl.output.live import LiveLines, with_bar

STEPS: Final = 10
"""Without a terminal, a line is printed for each phase and each tenth of the data."""
_PHASES: Final = {"stopping": "stopping services", "syncing": "copying the last changes"}
Move = Mapping[str, Any]


def is_active(move: Move | None) -> bool:
    """Whether there is a move that has neither completed nor failed."""
    return move is not None and move["Phase"] not in ("done", "failed")


def volumes_of(move: Move) -> str:
    """``volume a``, or ``volumes a, b``."""
    return f"volume{'s' * (len(move['Volumes']) > 1)} {', '.join(move['Volumes'])}"


def location(move: Move) -> str:
    """Which node has the current data."""
    verb = "are" if len(move["Volumes"]) > 1 else "is"
    where = f"on node {move['To']}" if move["Phase"] == "done" else f"still on node {move['From']}"
    return f"{volumes_of(move)} {verb} {where}"


class MoveScreen:
    """The moves that one command waits for."""

    def __init__(self, *, quiet: bool = False, err: bool = False) -> None:
        """``err`` prints plain lines to standard error."""
        self._quiet, self._err = quiet, err
        self._live = LiveLines()
        self._printed: dict[str, tuple[str, int]] = {}

    def say(self, text: str) -> None:
        """Prints a line that stays."""
        if not self._quiet:
            echo(text, err=self._err)

    def show(self, moves: Sequence[Move]) -> None:
        """Shows these active moves in place of the previous ones."""
        if self._quiet:
            return
        if self._live.is_live:
            self._live.draw(with_bar(_line(m), m["BytesDone"], m["BytesTotal"]) for m in moves)
            return
        for move in moves:
            step = move["Phase"], STEPS * move["BytesDone"] // max(1, move["BytesTotal"])
            if self._printed.get(move["ID"]) != step:
                self._printed[move["ID"]] = step
                echo(_line(move), err=self._err)

    def close(self) -> None:
        """Removes the bars."""
        self._live.draw(())


def _line(move: Move) -> str:
    phase = _PHASES.get(move["Phase"], move["Phase"])
    line = f"{', '.join(move['Volumes'])} to {move['To']}: {phase}"
    if move["Phase"] == "stopping" or not (move["BytesTotal"] or move["FilesTotal"]):
        return line
    data = f"{size(move['BytesDone'], digits=3)}/{size(move['BytesTotal'], digits=3)}"
    return f"{line} {data}, {move['FilesDone']}/{move['FilesTotal']} files"
