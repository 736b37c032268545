"""swarmctl status: shows the problems that a manager finds in the swarm."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import click

from cli.swarmctl.client import ApiError, current_client, is_unknown_route
from cli.swarmctl.flags.command_line import Command
from cli.swarmctl.flags.filters import format_option, query
from cli.swarmctl.output.table import show_list

_COLUMNS = {"Type": "TYPE", "Name": "NAME", "State": "STATE", "Reason": "REASON"}


@click.command(cls=Command)
@click.argument("services", nargs=-1, metavar="[SERVICE...]")
@format_option()
def command(services: tuple[str, ...], format_: str | None) -> None:
    """Show the problems of nodes, services and volumes, with their reasons.

    Exits with 1 if there are any.
    """
    answer = _problems(services)
    problems, summary = answer["Problems"], answer["Summary"]
    if problems or format_:
        rows = [row for problem in problems for row in _rows(problem)]
        show_list(rows, _COLUMNS, format_=format_, key="Name")
    else:
        nodes = f"nodes: {summary['Nodes']}, " if summary["Nodes"] else ""
        click.echo(
            f"No problems: {nodes}services: {summary['Services']}, running tasks: {summary['RunningTasks']}"
        )
    if summary["Problems"] > len(problems):
        click.echo(f"{summary['Problems'] - len(problems)} more problems are not shown", err=True)
    if problems:
        raise click.exceptions.Exit(1)


def _problems(services: Sequence[str]) -> dict[str, Any]:
    try:
        answer: dict[str, Any] = current_client().get(
            "/swarmd/problems", **query((), service=services)
        )
    except ApiError as error:
        if is_unknown_route(error):
            raise click.ClickException(
                "this node runs a release that cannot report problems: upgrade it to swarmd 0.2.0 or later, "
                "or use an upgraded manager (-H)"
            ) from None
        raise
    return answer


def _rows(problem: Mapping[str, Any]) -> Iterator[dict[str, str]]:
    fields = {key: problem[key] for key in ("Type", "ID", "Name", "Kind", "State")}
    return ({**fields, "Reason": reason} for reason in problem["Reasons"] or [""])
