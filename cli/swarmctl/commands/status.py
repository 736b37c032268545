"""swarmctl status: shows the problems that a manager finds in the swarm."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from cli.swarmctl.client import current_client, on_unknown_route
from cli.swarmctl.errors import CommandError
from cli.swarmctl.flags.declaration import argument, command
from cli.swarmctl.flags.list_flags import FORMAT, query
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import show_list

_COLUMNS = {"Type": "TYPE", "Name": "NAME", "State": "STATE", "Reason": "REASON"}


@command(argument("services", "[SERVICE...]"), FORMAT)
def status(services: tuple[str, ...], format_: str | None) -> None:
    """Show problems with nodes, services and volumes.

    Prints the reason for each problem, and exits with 1 if there are any.
    """
    answer = _problems(services)
    problems, summary = answer["Problems"], answer["Summary"]
    if problems or format_:
        rows = [row for problem in problems for row in _rows(problem)]
        show_list(rows, _COLUMNS, format_=format_, key="Name")
    else:
        nodes = f"nodes: {summary['Nodes']}, " if summary["Nodes"] else ""
        echo(
            f"No problems: {nodes}services: {summary['Services']}, running tasks: {summary['RunningTasks']}"
        )
    if summary["Problems"] > len(problems):
        echo(f"{summary['Problems'] - len(problems)} more problems are not shown", err=True)
    if problems:
        raise CommandError(exit_code=1)


def _problems(services: Sequence[str]) -> dict[str, Any]:
    with on_unknown_route(
        "this node runs a release that cannot report problems: upgrade it to swarmd 0.2.0 or later, "
        "or use an upgraded manager (-H)"
    ):
        answer: dict[str, Any] = current_client().get(
            "/swarmd/problems", **query((), service=services)
        )
    return answer


def _rows(problem: Mapping[str, Any]) -> Iterator[dict[str, str]]:
    fields = {key: problem[key] for key in ("Type", "ID", "Name", "Kind", "State")}
    return ({**fields, "Reason": reason} for reason in problem["Reasons"] or [""])
