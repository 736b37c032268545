"""Lines of progress that are redrawn in place on a terminal (rich)."""

import sys
from collections.abc import Iterable
from typing import Any

from cli.swarmctl.output.display import drawing
from common.text.plain_text import one_line, plain


class LiveLines:
    """The lines at the end of the terminal; each stays one line, whatever is in its text."""

    def __init__(self) -> None:
        """Loads rich, which is slow: only for a terminal."""
        from rich.console import Console  # noqa: PLC0415 - slow to load
        from rich.live import Live  # noqa: PLC0415 - slow to load

        self._live: Any = Live(console=Console(file=drawing(sys.stdout)), auto_refresh=False)
        self._live.start()

    def draw(self, lines: Iterable[str]) -> None:
        """Draws these in place of those before."""
        from rich.text import Text  # noqa: PLC0415 - slow to load

        text = Text("\n".join(map(one_line, lines)), no_wrap=True, overflow="ellipsis")
        self._live.update(text, refresh=True)

    def say(self, text: str) -> None:
        """Prints a line above them, which stays."""
        self._live.console.print(plain(text), markup=False, highlight=False)

    def close(self) -> None:
        """Leaves the last lines standing."""
        self._live.stop()
