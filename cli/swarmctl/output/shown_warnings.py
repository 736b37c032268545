"""Remembers the warnings that a command has printed, so that none is repeated."""

from collections.abc import Mapping
from contextvars import ContextVar
from typing import Any

from cli.swarmctl.output.display import echo

_SHOWN_WARNINGS: ContextVar[set[str]] = ContextVar("shown_warnings")


def shown_warnings() -> set[str]:
    """The warnings that this command has printed for its writes."""
    return _SHOWN_WARNINGS.get(set())


def show_warnings_once(answer: Mapping[str, Any]) -> None:
    """Prints each warning once per command: services that share a volume get the same one."""
    shown = shown_warnings()
    _SHOWN_WARNINGS.set(shown)
    for warning in answer.get("Warnings") or []:
        if warning not in shown:
            shown.add(warning)
            echo(f"WARNING: {warning}", err=True)
