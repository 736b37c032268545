"""swarmctl node drill: shows what the managers would do if a node were lost."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from cli.swarmctl.client import current_client, on_unknown_endpoint
from cli.swarmctl.errors import failure, wrong_usage
from cli.swarmctl.flags.declaration import argument, command
from cli.swarmctl.flags.list_flags import FORMAT
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import show_list, show_table
from cli.swarmctl.survival import show_survival
from common.text.spans import exact_span, lost_writes
from common.text.wording import and_more, named

_COLUMNS: Final = {"Node": "LOST NODE", "Service": "SERVICE", "Result": "RESULT"}
_OLDER_MANAGER: Final = "this manager runs a release without `node drill`: upgrade the managers"
_COMMANDS_MAX: Final = 5
Json = Mapping[str, Any]


@command(argument("node", "[NODE]"), FORMAT)
def drill(node: str | None, format_: str | None) -> None:
    """Show what would happen if a node were lost now.

    Runs the managers' own decisions on a copy of the state, for NODE or for each node, and changes nothing. Exits
    with 1 if a protected service would stay down, or if that is unknown.
    """
    if node == "":  # as from an unset shell variable
        raise wrong_usage("NODE must not be empty: name a node, or omit it")
    query = {} if node is None else {"node": node}
    with on_unknown_endpoint(_OLDER_MANAGER):
        answer = current_client().get("/swarmd/drill", **query)
    nodes = answer["Nodes"]
    rows = [_row(one, service) for one in nodes for service in one["Services"]]
    if format_ in (None, "", "table"):
        lines = (line for one in nodes for line in _lines(one))
        show_table([list(_COLUMNS.values()), *lines], whole=True)
        show_survival(answer.get("Survival", ()), with_notes=False)
        _show_advice(nodes, rows)
    else:
        show_list(rows, _COLUMNS, format_=format_)
    if failing := [row for row in rows if row["Fails"]]:
        services = named("service", sorted({row["Service"] for row in failing}))
        hosts = and_more(list(dict.fromkeys(row["Node"] for row in failing)))
        raise failure(f"the protected {services} might not survive the loss of {hosts}")


def _row(node: Json, service: Json) -> dict[str, Any]:
    details = {key: value for key, value in service.items() if key not in ("ID", "Name")}
    return {
        "Node": node["Name"],
        "NodeID": node["ID"],
        "KeepsQuorum": node["KeepsQuorum"],
        "Service": service["Name"],
        "ServiceID": service["ID"],
        "Result": _result(service),
        **details,
    }


def _lines(node: Json) -> Iterator[Sequence[str]]:
    """The services that simply keep running share a line."""
    running = []
    for service in node["Services"]:
        if service["Outcome"] == "keeps-running" and not service["Reason"]:
            running.append(service["Name"])
        else:
            yield node["Name"], service["Name"], _result(service)
    if running:
        yield node["Name"], and_more(running), "keeps running"
    if not node["Services"]:
        yield node["Name"], "-", "no service is affected"


def _result(service: Json) -> str:
    outcome, reason = service["Outcome"], service["Reason"]
    where = f"{and_more(service['Nodes'])} after about {exact_span(service['Seconds'])}"
    text: str = outcome.replace("-", " ")
    if outcome == "restarts":
        text = f"restarts on {where}"
    elif outcome == "fails-over":
        # In release 0.4.0, nothing pauses.
        cut_off = service.get("PauseLossSeconds", service["CutOffLossSeconds"])
        lost = lost_writes(service["LossSeconds"], cut_off)
        text = (
            f"fails over to {where}, losing {lost}"
            if service["Nodes"]
            else f"{text}, losing {lost}"
        )
    if reason and outcome not in ("stays-down", "unknown"):
        return f"{text}, but {reason}"
    return f"{text}: {reason}" if reason else text


def _show_advice(nodes: Sequence[Json], rows: Sequence[Json]) -> None:
    hosts: dict[str, list[str]] = {}
    for node in nodes:
        for note in node["Notes"]:
            hosts.setdefault(note, []).append(node["Name"])
    for note, names in hosts.items():
        echo(f"Note: {and_more(names)}: {note}", err=True)
    if any(row["Nodes"] and row["Outcome"] != "keeps-running" for row in rows):
        echo("Note: times are for a loss at the worst moment; they are usually shorter", err=True)
    down = sorted((row for row in rows if row["Command"]), key=lambda row: not row["Fails"])
    if commands := list(dict.fromkeys(row["Command"] for row in down))[:_COMMANDS_MAX]:
        echo("\n  ".join(["\nNext:", *commands]), err=True)
