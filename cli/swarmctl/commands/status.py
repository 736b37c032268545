"""swarmctl status: shows the problems that a manager finds in the swarm."""

import shlex
import sys
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Any

from cli.swarmctl.client import current_client, on_unknown_endpoint
from cli.swarmctl.dashboard.command import program_words
from cli.swarmctl.errors import CommandError
from cli.swarmctl.flags.declaration import argument, command
from cli.swarmctl.flags.list_flags import FORMAT, query
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import show_list
from cli.swarmctl.survival import show_survival

_COLUMNS = {
    "Type": "TYPE",
    "Name": "NAME",
    "Severity": "SEVERITY",
    "State": "STATE",
    "Reason": "REASON",
}
_COMMANDS_MAX = 10
_DETAILED_MAX = 10
"""Incidents that are described below the table. Further ones get a row for each reason."""
Json = Mapping[str, Any]


@command(argument("services", "[SERVICE...]"), FORMAT)
def status(services: tuple[str, ...], format_: str | None) -> None:
    """Show problems with nodes, stacks, services and volumes.

    Prints the severity and the reason of each problem, and the commands to run next. Exits with 1 if there are any.
    A lost host is one row; a template or `--format json` lists each problem that follows from it. Its details, the
    commands and notes go to stderr. Notes do not affect the exit code.
    """
    answer = _problems(services)
    problems, summary = answer["Problems"], answer["Summary"]
    is_for_people = format_ in (None, "", "table")
    incidents = answer.get("Incidents", ()) if is_for_people else ()
    if problems or format_:
        shown = _folded(problems, incidents)
        detailed = [one for one in _urgent_first(shown) if "IsNote" in one and one["Reasons"][1:]]
        del detailed[_DETAILED_MAX:]
        rows = [row for one in shown for row in islice(_rows(one), 1 if one in detailed else None)]
        columns = dict(_COLUMNS)
        if not any(row["Severity"] for row in rows):  # a manager before 0.3.0
            del columns["Severity"]
        show_list(rows, columns, format_=format_, key="Name")
        if any("IsNote" in row for row in shown):
            echo("A lost host is one row; --format json lists each of its problems.", err=True)
        for one in detailed:
            _show_incident(one)
        if is_for_people:
            _show_commands(shown, services)
    else:
        nodes = f"nodes: {summary['Nodes']}, " if summary["Nodes"] else ""
        echo(
            f"No problems: {nodes}services: {summary['Services']}, running tasks: {summary['RunningTasks']}"
        )
    if summary["Problems"] > len(problems):
        echo(f"{summary['Problems'] - len(problems)} more problems are not shown", err=True)
    for note in _folded(answer.get("Notes", ()), incidents):
        if note.get("IsNote", True):  # otherwise it is an incident in the table
            echo(f"NOTE: {note['Type']} {note['Name']}: {'; '.join(note['Reasons'])}", err=True)
    show_survival(answer.get("Survival", ()) if is_for_people else ())
    if problems:
        raise CommandError(exit_code=1)


def _problems(services: Sequence[str]) -> dict[str, Any]:
    with on_unknown_endpoint(
        "this node runs a release that cannot report problems: upgrade it to swarmd 0.2.0 or later, "
        "or use an upgraded manager (-H)"
    ):
        answer: dict[str, Any] = current_client().get(
            "/swarmd/problems", **query((), service=services)
        )
    return answer


def _folded(problems: Sequence[Json], incidents: Sequence[Json]) -> list[Json]:
    """The incidents that these problems belong to, and then the other problems."""
    ids = {one["ID"] for one in incidents} & {one.get("Incident") for one in problems}
    return [
        *(one for one in incidents if one["ID"] in ids),
        *(one for one in problems if one.get("Incident") not in ids),
    ]


def _urgent_first(problems: Sequence[Json]) -> list[Json]:
    return sorted(problems, key=lambda one: one.get("Severity") != "critical")


def _show_incident(incident: Json) -> None:
    """Below the table, where a narrow terminal does not cut it."""
    lines = [f"Node {incident['Name']} ({incident['State']}):"]
    lines += (f"  - {reason}" for reason in incident["Reasons"])
    # A node chooses its name and its messages, which must not pass for lines of their own.
    echo("\n" + "\n".join(" ".join(line.splitlines()) for line in lines), err=True)


def _show_commands(problems: Sequence[Json], services: Sequence[str]) -> None:
    """Below the table, where a narrow terminal does not cut them; those of critical problems first."""
    commands = [
        *dict.fromkeys(filter(None, (one.get("Command") for one in _urgent_first(problems))))
    ]
    if not commands:
        return
    words = sys.argv[1 : len(sys.argv) - len(services)]  # a service may be called status
    program = shlex.join(program_words(words, "status"))
    lines = [f"{program} {line.removeprefix('swarmctl ')}" for line in commands[:_COMMANDS_MAX]]
    if (more := len(commands) - _COMMANDS_MAX) > 0:
        lines.append(f"# {more} more: add --format '{{{{.Command}}}}' to status")
    echo("\n  ".join(["\nNext:", *lines]), err=True)


def _rows(problem: Json) -> Iterator[dict[str, str]]:
    fields = {key: problem[key] for key in ("Type", "ID", "Name", "Kind", "State")}
    fields |= {key: problem.get(key, "") for key in ("Severity", "Command", "Incident")}
    return ({**fields, "Reason": reason} for reason in problem["Reasons"] or [""])
