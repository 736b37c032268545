"""swarmctl access trust: create, export, inspect, ls and rm."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from cli.swarmctl.access.commands import PORT, require_access_endpoints
from cli.swarmctl.access.credential_file import CredentialFile
from cli.swarmctl.access.file_output import BASE64, OUTPUT, file_output
from cli.swarmctl.access.rights_flags import RIGHTS_FLAGS, grant_flags, lifetime, rights_of
from cli.swarmctl.client import ApiError, Client, current_client
from cli.swarmctl.errors import failure, wrong_usage
from cli.swarmctl.flags.declaration import argument, command, option, switch
from cli.swarmctl.flags.list_flags import FORMAT, INSPECT_FORMAT, QUIET
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import each, exit_on_failure, inspect_each, show_list

RULES: Final = "/swarmd/access/trust"
CA_BYTES_MAX: Final = 64 * 1024
_CLOSED: Final = "the API port is closed: open it with `swarmctl swarm update --api-port 2376`"
_COLUMNS: Final = {
    "Name": "NAME",
    "Provider": "PROVIDER",
    "RepositoryID": "REPOSITORY ID",
    "Branch": "BRANCH",
    "Environment": "ENVIRONMENT",
    "Role": "ROLE",
    "Stacks": "STACKS",
    "Logins": "ACTIVE LOGINS",
}
Json = dict[str, Any]


@command()
def setup() -> None:
    """Manage the rules that let CI jobs log in without a stored secret."""


@contextmanager
def _daemon() -> Iterator[Client]:
    try:
        yield current_client()
    except ApiError as error:
        require_access_endpoints(error)
        raise


@command(
    argument("name"),
    option("--provider", "CI system", choices=("github", "gitlab"), required=True),
    option("--repository-id ID", "Numeric id of the repository or project (required)"),
    option("--branch BRANCH", "Admit only jobs on this branch"),
    option("--environment NAME", "Admit only jobs of this deployment environment"),
    switch("--allow-pull-requests", "Also admit jobs of pull or merge requests"),
    option("--issuer URL", "Issuer of the tokens, for a self-hosted CI system"),
    option("--issuer-ca FILE", "Verify the issuer with this CA instead of the system's"),
    option("--audience AUDIENCE", "Audience of the tokens (default swarmd:SWARM_ID)"),
    *RIGHTS_FLAGS,
    option("--expires DURATION", "Lifetime of a login (default and maximum 1h)", read=lifetime),
    option("-o --output FILE", "Write the connection file here, or to STDOUT for -"),
    BASE64,
)
def create(name: str, output: str | None, *, as_base64: bool, **flags: Any) -> None:  # noqa: ANN401 - the options
    """Create a trust rule.

    It needs a repository id, and a branch or an environment. Jobs pass the connection file to
    `swarmctl access login`; that file is not secret.
    """
    if as_base64 and output is None:
        raise wrong_usage("--base64 requires --output")
    spec = {
        "Name": name,
        "Provider": flags["provider"],
        "RepositoryID": flags["repository_id"] or "",
        "Branch": flags["branch"] or "",
        "Environment": flags["environment"] or "",
        "AllowPullRequests": flags["allow_pull_requests"],
        "Issuer": flags["issuer"] or "",
        "IssuerCA": _read_ca(flags["issuer_ca"]) if flags["issuer_ca"] else "",
        "Audience": flags["audience"] or "",
        "Rights": rights_of(flags),
        "Lifetime": flags["expires"] or 0,
    }
    with _daemon() as client:
        if output is None:
            port, rule = client.get(PORT), client.post(RULES, spec)
        else:
            with file_output(output, as_base64=as_base64) as write:
                port, rule = _open_port(client), client.post(RULES, spec)
                try:
                    write(_connection_file(rule, port))
                except OSError as error:
                    raise failure(
                        f"cannot write {output}: {error.strerror}; the rule was created, "
                        f"and `swarmctl access trust export {name}` writes its file"
                    ) from None
    for warning in [*rule["Warnings"], *([] if port["Port"] else [_CLOSED])]:
        echo(f"WARNING: {warning}", err=True)
    audience = rule["Spec"]["Audience"]
    echo(f"Created trust rule {name} for tokens with the audience {audience}", err=output == "-")


def _read_ca(path: str) -> str:
    with Path(path).open("rb") as file:
        text = file.read(CA_BYTES_MAX).decode("utf-8-sig", "replace")
    if "BEGIN CERTIFICATE" not in text or "PRIVATE KEY" in text:
        raise failure(f"--issuer-ca: {path} must contain PEM certificates, and no key")
    return text


def _open_port(client: Client) -> Json:
    port: Json = client.get(PORT)
    if not port["Port"]:
        raise failure(_CLOSED)
    return port


def _connection_file(rule: Json, port: Json) -> CredentialFile:
    return CredentialFile(
        name=rule["Spec"]["Name"],
        addresses=tuple(port["Addresses"]),
        ca=port["TrustRoot"].encode(),
        audience=rule["Spec"]["Audience"],
    )


@command(argument("name", "RULE"), OUTPUT, BASE64)
def export(name: str, output: str, *, as_base64: bool) -> None:
    """Write the connection file of a trust rule.

    It contains the managers' addresses, the root CA and the audience. Write it again when one of them changes.
    """
    with _daemon() as client, file_output(output, as_base64=as_base64) as write:
        write(_connection_file(client.get(f"{RULES}/{name}"), _open_port(client)))


@command(FORMAT, QUIET)
def ls(format_: str | None, *, quiet: bool) -> None:
    """List trust rules."""
    with _daemon() as client:
        show_list([_row(one) for one in client.get(RULES)], _COLUMNS, format_=format_, quiet=quiet)


def _row(rule: Json) -> dict[str, str]:
    spec, rights = rule["Spec"], rule["Spec"]["Rights"]
    texts = ("Name", "Provider", "Issuer", "Audience", "RepositoryID", "Branch", "Environment")
    return {
        "ID": rule["ID"],
        **{key: spec.get(key, "") for key in texts},
        "Role": rights["Role"],
        "Stacks": ",".join(rights.get("Stacks") or ()),
        "Grants": " ".join(grant_flags(rights)),
        "Logins": str(rule["ActiveLogins"]),
    }


@command(argument("names", "RULE..."), INSPECT_FORMAT)
def inspect(names: tuple[str, ...], format_: str | None) -> None:
    """Display detailed information on one or more trust rules."""

    def get(name: str) -> Any:  # noqa: ANN401 - JSON
        with _daemon() as client:
            return client.get(f"{RULES}/{name}")

    inspect_each(names, get, format_=format_)


@command(argument("names", "RULE..."))
def rm(names: tuple[str, ...]) -> None:
    """Remove one or more trust rules, and revoke their logins."""

    def act(name: str) -> None:
        with _daemon() as client:
            client.delete(f"{RULES}/{name}")
        echo(name)

    exit_on_failure(each(names, act)[1])
