"""How a stack gets there: a bar for each service on a terminal, a line for each change elsewhere."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import click

from cli.swarmctl.compose.jobs import JobLook
from cli.swarmctl.output.convergence import Look
from cli.swarmctl.output.live import LiveLines

BAR_WIDTH: Final = 20


class Screen:
    """Shows the services of one stack."""

    def __init__(self, *, is_quiet: bool = False) -> None:
        self._is_quiet = is_quiet
        self._warnings: set[str] = set()
        self._live = LiveLines()

    def say(self, text: str) -> None:
        """One thing that is done."""
        if not self._is_quiet:
            self._live.say(text)

    def warn(self, warnings: Iterable[str]) -> None:
        """Prints each warning once on stderr, also when quiet."""
        for warning in warnings:
            if warning not in self._warnings:
                self._warnings.add(warning)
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
                lines[name] = f"waiting for {', '.join(waiting[name])}" if waiting[name] else "next"
            else:
                lines[name] = _line(looks[name], ended.get(name, ""))
        if not self._is_quiet:
            self._live.show(
                _picture(lines, looks),
                {name: f"{name}: {line}" for name, line in lines.items()},
                (f"{name}: {text}" for name in sorted(looks) for text in looks[name].troubles),
            )

    def close(self) -> None:
        """Leaves the last picture standing."""
        self._live.close()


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
