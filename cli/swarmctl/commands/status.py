"""swarmctl status: shows the problems that a manager finds in the swarm."""

import shlex
import sys
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from cli.swarmctl.client import current_client, on_unknown_endpoint
from cli.swarmctl.dashboard.command import program_words
from cli.swarmctl.errors import CommandError
from cli.swarmctl.flags.declaration import argument, command
from cli.swarmctl.flags.list_flags import FORMAT, query
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import show_list

_COLUMNS = {
    "Type": "TYPE",
    "Name": "NAME",
    "Severity": "SEVERITY",
    "State": "STATE",
    "Reason": "REASON",
}
_COMMANDS_MAX = 10


@command(argument("services", "[SERVICE...]"), FORMAT)
def status(services: tuple[str, ...], format_: str | None) -> None:
    """Show problems with nodes, stacks, services and volumes.

    Prints the severity and the reason of each problem, and the commands to run next. Exits with 1 if there are any.
    The commands and notes go to stderr. Notes do not affect the exit code.
    """
    answer = _problems(services)
    problems, summary = answer["Problems"], answer["Summary"]
    if problems or format_:
        rows = [row for problem in problems for row in _rows(problem)]
        columns = dict(_COLUMNS)
        if not any(row["Severity"] for row in rows):  # a manager before 0.3.0
            del columns["Severity"]
        show_list(rows, columns, format_=format_, key="Name")
        if format_ in (None, "", "table"):
            _show_commands(problems, services)
    else:
        nodes = f"nodes: {summary['Nodes']}, " if summary["Nodes"] else ""
        echo(
            f"No problems: {nodes}services: {summary['Services']}, running tasks: {summary['RunningTasks']}"
        )
    if summary["Problems"] > len(problems):
        echo(f"{summary['Problems'] - len(problems)} more problems are not shown", err=True)
    for note in answer.get("Notes", ()):
        echo(f"NOTE: {note['Type']} {note['Name']}: {'; '.join(note['Reasons'])}", err=True)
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


def _show_commands(problems: Sequence[Mapping[str, Any]], services: Sequence[str]) -> None:
    """Below the table, where a narrow terminal does not cut them; those of critical problems first."""
    urgent_first = sorted(problems, key=lambda one: one.get("Severity") != "critical")
    commands = [*dict.fromkeys(filter(None, (one.get("Command") for one in urgent_first)))]
    if not commands:
        return
    words = sys.argv[1 : len(sys.argv) - len(services)]  # a service may be called status
    program = shlex.join(program_words(words, "status"))
    lines = [f"{program} {line.removeprefix('swarmctl ')}" for line in commands[:_COMMANDS_MAX]]
    if (more := len(commands) - _COMMANDS_MAX) > 0:
        lines.append(f"# {more} more: add --format '{{{{.Command}}}}' to status")
    echo("\n  ".join(["\nNext:", *lines]), err=True)


def _rows(problem: Mapping[str, Any]) -> Iterator[dict[str, str]]:
    fields = {key: problem[key] for key in ("Type", "ID", "Name", "Kind", "State")}
    fields |= {key: problem.get(key, "") for key in ("Severity", "Command")}
    return ({**fields, "Reason": reason} for reason in problem["Reasons"] or [""])
