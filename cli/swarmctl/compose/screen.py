"""How a stack gets there: a bar for each service on a terminal, a line for each change elsewhere."""

import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import click

from cli.swarmctl.compose.jobs import JobLook
from cli.swarmctl.output.convergence import Look
from cli.swarmctl.output.live import LiveLines

BAR_WIDTH: Final = 20
TROUBLES_MAX: Final = 20
"""Lines of errors shown; a task that fails again and again has as many."""


class Screen:
    """Shows the services of one stack."""

    def __init__(self, *, is_quiet: bool = False) -> None:
        self._is_quiet = is_quiet
        self._shown: dict[str, str] = {}
        self._troubles: set[str] = set()
        self._warnings: set[str] = set()
        self._live = LiveLines() if sys.stdout.isatty() and not is_quiet else None

    def say(self, text: str) -> None:
        """One thing that is done."""
        if self._is_quiet:
            return
        if self._live is not None:
            self._live.say(text)
        else:
            click.echo(text)

    def warn(self, warnings: Iterable[str]) -> None:
        """Prints each warning once on stderr, also when quiet."""
        for warning in warnings:
            if warning in self._warnings:
                continue
            self._warnings.add(warning)
            if self._live is not None:  # or the next redraw would overwrite the warning
                self._live.draw(())
                self._shown = {}
            click.echo(f"WARNING: {warning}", err=True)

    def show(
        self,
        looks: Mapping[str, Look],
        waiting: Mapping[str, Sequence[str]],
        ended: Mapping[str, str],
    ) -> None:
        """One look at all services.

        Args:
            looks: What was seen.
            waiting: Services that were not deployed yet, with those that they wait for.
            ended: "converged" or "failed", for those of which it is known.
        """
        lines = {}
        for name in sorted({*looks, *waiting}):
            if name in waiting:
                lines[name] = f"waits for {', '.join(waiting[name])}" if waiting[name] else "next"
            else:
                lines[name] = _line(looks[name], ended.get(name, ""))
        if self._is_quiet or lines == self._shown:
            return
        if self._live is not None:
            self._live.draw(_picture(lines, looks))
        else:
            self._print(lines, looks)
        self._shown = lines

    def _print(self, lines: Mapping[str, str], looks: Mapping[str, Look]) -> None:
        for name, line in lines.items():
            if self._shown.get(name) != line:
                click.echo(f"{name}: {line}")
            for trouble in looks[name].troubles if name in looks else ():
                text = f"{name}: {trouble}"
                if text not in self._troubles and len(self._troubles) < TROUBLES_MAX:
                    self._troubles.add(text)
                    click.echo(text)

    def close(self) -> None:
        """Leaves the last picture standing."""
        if self._live is not None:
            self._live.close()
            self._live = None


def _picture(lines: Mapping[str, str], looks: Mapping[str, Look]) -> list[str]:
    width = max(map(len, lines), default=0)
    shown = []
    for name, line in lines.items():
        look = looks.get(name)
        shown.append(f"{name:<{width}}  {_bar(look)} {line}")
        shown += [f"{'':<{width}}  {trouble}" for trouble in (look.troubles[:2] if look else ())]
    return shown


def _line(look: Look, ended: str) -> str:
    if isinstance(look, JobLook):
        return look.summary + (", failed" if ended == "failed" else "")
    doing = "rolling back, " if look.rolling_back else ""
    return f"{doing}{look.running} of {look.wanted} tasks" + (f", {ended}" if ended else "")


def _bar(look: Look | None) -> str:
    wanted = look.wanted if look else 0
    full = BAR_WIDTH * min(look.running, wanted) // wanted if look and wanted else 0
    return f"[{'=' * full}{' ' * (BAR_WIDTH - full)}]"
