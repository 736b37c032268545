"""swarmctl route cert: add, ls and rm."""

import base64
from typing import Any, Final
from urllib.parse import quote

from cli.swarmctl.client import current_client
from cli.swarmctl.commands.route import PATH, supported
from cli.swarmctl.commands.route_settings import read_file
from cli.swarmctl.flags.declaration import argument, command
from cli.swarmctl.flags.list_flags import FORMAT, QUIET
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import Row, each, exit_on_failure, show_list, show_warnings
from common.text.wording import and_more

_CERTIFICATES: Final = f"{PATH}/certificates"
_COLUMNS: Final = {
    "Name": "NAME",
    "Hosts": "HOSTS",
    "Issuer": "ISSUER",
    "Expires": "EXPIRES",
    "InUse": "HOSTS IN USE",
}


@command()
def setup() -> None:
    """Manage your own certificates for routes.

    A route uses one that covers its host name in place of one from ACME or the local CA.
    """


@command(argument("name"), argument("files", "FILE..."))
def add(name: str, files: tuple[str, ...]) -> None:
    """Add a certificate, or replace the one of that name.

    The files have the certificate, its chain and its private key in PEM, in any order. - reads STDIN.
    """
    body = {"Files": [base64.b64encode(read_file(path)).decode() for path in dict.fromkeys(files)]}
    with supported():
        added = current_client().post(f"{_CERTIFICATES}/{quote(name, safe='')}", body)
    show_warnings(added)
    verb, hosts = "Replaced" if added["Replaced"] else "Added", and_more(added["Hosts"])
    echo(f"{verb} certificate {name} for {hosts}. It expires on {added['NotAfter'][:10]}.")


@command(FORMAT, QUIET._replace(help="Only display names"))
def ls(format_: str | None, *, quiet: bool) -> None:
    """List the certificates that were added."""
    with supported():
        rows = [*map(_row, current_client().get(_CERTIFICATES))]
    show_list(rows, _COLUMNS, format_=format_, quiet=quiet, key="Name")


@command(argument("names", "NAME..."))
def rm(names: tuple[str, ...]) -> None:
    """Remove certificates; their hosts get one from ACME or the local CA."""
    with supported():
        used = {one["Name"]: one["UsedBy"] for one in current_client().get(_CERTIFICATES)}

    def remove(name: str) -> None:
        current_client().delete(f"{_CERTIFICATES}/{quote(name, safe='')}")
        if hosts := used.get(name):
            echo(f"WARNING: certificate {name} was in use for {and_more(hosts)}", err=True)
        echo(name)

    exit_on_failure(each(names, remove)[1])


def _row(certificate: dict[str, Any]) -> Row:
    return {
        "Name": certificate["Name"],
        "Hosts": ", ".join(certificate["Hosts"]),
        "Issuer": certificate["Issuer"],
        "Expires": certificate["NotAfter"][:10],
        "NotAfter": certificate["NotAfter"],
        "InUse": str(len(certificate["UsedBy"])),
        "UsedBy": ", ".join(certificate["UsedBy"]),
    }
