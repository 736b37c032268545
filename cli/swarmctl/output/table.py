"""Prints lists and objects as docker does: columns, ``--format`` and ``--quiet``."""

import json
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from cli.swarmctl.client import ApiError, error_line
from cli.swarmctl.errors import exit_with, wrong_usage
from cli.swarmctl.output.columns import for_pipe, for_terminal
from cli.swarmctl.output.display import columns as terminal_columns
from cli.swarmctl.output.display import echo, echo_as_is

Row = Mapping[str, str | bool | Callable[[str], str] | None]
"""The fields and methods that ``--format`` knows; those that begin with ``_`` are only for the default table."""


def show_list(
    rows: Sequence[Row],
    columns: Mapping[str, str],
    *,
    format_: str | None,
    quiet: bool = False,
    key: str = "ID",
    whole: bool = False,
) -> None:
    """Prints rows as Docker does; ``columns`` maps the fields of the default table to their headings.

    ``format_`` is None or ``table``, ``json``, a template, or ``table TEMPLATE`` (with a heading line). ``whole`` cuts
    nothing, though lines may be longer than the terminal is wide.
    """
    if quiet and not format_:
        for row in rows:
            echo(str(row[key]))
    elif lines := list_lines(rows, columns, format_=format_, whole=whole):
        is_table = (format_ or "table").partition(" ")[0] == "table"
        (echo if is_table else echo_as_is)("\n".join(lines))


def list_lines(
    rows: Sequence[Row], columns: Mapping[str, str], *, format_: str | None, whole: bool
) -> list[str]:
    """The lines that ``show_list`` prints."""
    if not format_ or format_ == "table":
        lines = [list(columns.values()), *([str(row[name]) for name in columns] for row in rows)]
        return _laid_out(lines, whole=whole)
    from cli.swarmctl.output.list_format import as_json, as_table, as_text  # noqa: PLC0415 - slow to load

    if format_.startswith("table "):
        return _laid_out(as_table(rows, columns, format_), whole=whole)
    return as_json(rows) if format_ == "json" else as_text(rows, format_)


def show_table(lines: Sequence[Sequence[str]], *, whole: bool = False) -> None:
    """Prints lines in columns; on a terminal each fits into one line, unless it is to be ``whole``."""
    if shown := _laid_out(lines, whole=whole):
        echo("\n".join(shown))


def _laid_out(lines: Sequence[Sequence[str]], *, whole: bool) -> list[str]:
    if sys.stdout.isatty():
        return list(for_terminal(lines, None if whole else terminal_columns()))
    return list(for_pipe(lines))


def show_objects(
    objects: Sequence[Any], *, format_: str | None, pretty: Callable[[Any], str] | None = None
) -> None:
    """Prints what ``inspect`` found: JSON, a template for each, or readable text."""
    if pretty is not None and not format_:
        if objects:
            echo("\n".join(map(pretty, objects)))
        return
    from cli.swarmctl.output.zero_values import with_zero_values  # noqa: PLC0415 - lists do not need it

    objects = [with_zero_values(item) for item in objects]
    if format_ in (None, ""):
        echo(json.dumps(objects, indent=4, ensure_ascii=False))
    elif format_ == "json":
        for item in objects:
            echo_as_is(json.dumps(item, separators=(",", ":"), ensure_ascii=False))
    else:
        from cli.swarmctl.output.template import TemplateError, render  # noqa: PLC0415 - slow to load

        try:
            for item in objects:
                echo_as_is(render(str(format_), item))
        except TemplateError as error:
            raise wrong_usage(str(error)) from None


def show_warnings(answer: Mapping[str, Any] | None) -> None:
    """Prints the ``Warnings`` of a response, which may be empty."""
    for warning in (answer or {}).get("Warnings") or []:
        echo(f"WARNING: {warning}", err=True)


def inspect_each(
    names: Iterable[str],
    look_up: Callable[[str], Any],
    *,
    format_: str | None,
    pretty: Callable[[Any], str] | None = None,
) -> None:
    """Prints the objects of these names, then the errors.

    Raises:
        CommandError: some could not be had; exit code 1.
    """
    found, failed = each(names, look_up)
    show_objects(found, format_=format_, pretty=pretty)
    exit_on_failure(failed)


def each(
    names: Iterable[str], act: Callable[[str], Any]
) -> tuple[list[Any], list[tuple[str, ApiError]]]:
    """Calls ``act`` for each name; returns the results, and the names that failed with their errors."""
    done: list[Any] = []
    failed: list[tuple[str, ApiError]] = []
    for name in names:
        try:
            done.append(act(name))
        except ApiError as error:
            failed.append((name, error))
    return done, failed


def exit_on_failure(failed: Sequence[tuple[str, ApiError]], *, named: bool = False) -> None:
    """Prints the errors of failed names, and exits 1 if there are any.

    Raises:
        CommandError: something did; exit code 1.
    """
    for name, error in failed:
        echo(f"{name + ': ' if named else ''}{error_line(error)}", err=True)
    if failed:
        raise exit_with(1)
