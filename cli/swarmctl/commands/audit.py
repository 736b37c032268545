"""swarmctl audit: the audit log of all managers."""

import json
from collections.abc import Iterator
from typing import Any, Final

from cli.swarmctl.client import current_client, on_unknown_endpoint
from cli.swarmctl.errors import exit_with
from cli.swarmctl.flags.declaration import command, option, switch
from cli.swarmctl.flags.list_flags import FILTER, FORMAT, NO_TRUNC, query
from cli.swarmctl.flags.moments import moment
from cli.swarmctl.output.display import echo, echo_as_is
from cli.swarmctl.output.table import Row, show_list
from common.engine_client.client import messages

_COLUMNS: Final = {
    "_Time": "TIME",
    "_Who": "WHO",
    "Source": "SOURCE",
    "Action": "ACTION",
    "Object": "OBJECT",
    "_Result": "RESULT",
    "Manager": "MANAGER",
    "_Detail": "DETAIL",
}
_FIELDS: Final = (
    "Time Who Source Action Object ObjectID Version Status Result Manager Node Detail CredentialID"
)


@command(
    FILTER._replace(help="Filter by who, action, object or result"),
    FORMAT,
    NO_TRUNC,
    option("--since TIME", "Show records since a timestamp, or a relative time such as 24h"),
    option("--until TIME", "Show records until a timestamp, or a relative time"),
    option("-n --tail NUMBER", "Show only this many of the latest records"),
    switch("--local", "Read only the log of this node, which need not be a manager"),
)
def audit(  # noqa: PLR0913 - one for each flag
    *,
    filters: tuple[str, ...],
    format_: str | None,
    no_trunc: bool,
    since: str | None,
    until: str | None,
    tail: str | None,
    local: bool,
) -> None:
    """Show who changed what, and which requests were refused."""
    wanted = {key: moment(text) for key, text in (("since", since), ("until", until)) if text}
    wanted |= query(filters) | {"tail": tail or "", "local": "true" if local else ""}
    notices: list[dict[str, Any]] = []
    records = _records(wanted, notices)
    if format_ == "json":
        for record in records:
            echo_as_is(json.dumps(record, separators=(",", ":")))
    else:
        show_list([_row(one) for one in records], _COLUMNS, format_=format_, whole=no_trunc)
    for notice in notices:
        log = f"the audit log of {notice.get('Manager', 'this node')}"
        if "Error" in notice:
            echo(f"Error: {log} is missing or incomplete: {notice['Error']}", err=True)
        else:
            echo(f"WARNING: {log}: {notice.get('Warning')}", err=True)
    if any("Error" in notice for notice in notices):
        raise exit_with(1)


def _records(wanted: dict[str, str], notices: list[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    with on_unknown_endpoint("this daemon keeps no audit log: upgrade swarmd"):
        for item in messages(current_client().stream("/swarmd/audit", **wanted)):
            if "Time" in item:
                yield item
            else:
                notices.append(item)


def _row(record: dict[str, Any]) -> Row:
    row = {field: str(record.get(field, "")) for field in _FIELDS.split()}
    claims = record.get("Claims")
    actor = isinstance(claims, dict) and (claims.get("actor") or claims.get("user_login"))
    has_status = row["Result"] in ("failed", "refused") and row["Status"] != "200"
    details = (row["Detail"], row["Node"] and f"on {row['Node']}")
    return row | {
        "_Time": f"{row['Time'][:19]}Z",
        "_Who": f"{row['Who']} ({actor})" if actor else row["Who"],
        "_Result": f"{row['Result']} ({row['Status']})" if has_status else row["Result"],
        "_Detail": " ".join(filter(None, details)),
    }
