"""swarmctl access: create, update, renew, revoke, ls, inspect, whoami and port."""

from typing import Any, Final

from cli.swarmctl.access.credential_file import from_response
from cli.swarmctl.access.file_output import BASE64, OUTPUT, file_output
from cli.swarmctl.access.rights_flags import (
    RIGHTS_FLAGS,
    UPDATE_FLAGS,
    grant_change,
    grant_flags,
    lifetime,
    rights_of,
)
from cli.swarmctl.client import (
    ApiError,
    CannotConnectError,
    Client,
    LostConnectionError,
    current_client,
    is_unknown_endpoint,
    on_unknown_endpoint,
)
from cli.swarmctl.errors import failure, wrong_usage
from cli.swarmctl.flags.declaration import argument, command, option, switch
from cli.swarmctl.flags.list_flags import FORMAT, INSPECT_FORMAT, QUIET
from cli.swarmctl.output import formatting
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import (
    each,
    exit_on_failure,
    inspect_each,
    show_list,
    show_objects,
    show_warnings,
)
from common.engine_client.client import UNAVAILABLE, is_not_attempted
from common.error_codes import ErrorCode
from common.system.stopwatch import now

CREDENTIALS: Final = "/swarmd/access/credentials"
PORT: Final = "/swarmd/access/port"
DAY_SECONDS: Final = 24 * 3600
_COLUMNS: Final = {
    "ID": "ID",
    "Name": "NAME",
    "Role": "ROLE",
    "Stacks": "STACKS",
    "State": "STATE",
    "Expires": "EXPIRES",
    "CreatedBy": "CREATED BY",
}
Json = dict[str, Any]


@command(
    argument("name"),
    *RIGHTS_FLAGS,
    option("--expires DURATION", "Lifetime (default 90d)", read=lifetime),
    OUTPUT,
    BASE64,
)
def create(name: str, expires: int | None, output: str, *, as_base64: bool, **flags: Any) -> None:  # noqa: ANN401 - the options
    """Create a credential and write its file.

    The private key is created here and is stored only in that file.
    """
    body = {"Name": name, "Rights": rights_of(flags), "Lifetime": expires or 0}
    issued = _issue(CREDENTIALS, body, name, output, as_base64=as_base64)
    echo(f"Created credential {name}; it expires {_expiry(issued)}.", err=output == "-")


@command(
    argument("name", "CREDENTIAL"),
    option("--expires DURATION", "Lifetime from now (default: as before)", read=lifetime),
    OUTPUT,
    BASE64,
)
def renew(name: str, expires: int | None, output: str, *, as_base64: bool) -> None:
    """Write a new file for a credential; its previous file stops working."""
    body = {"Lifetime": expires or 0}
    issued = _issue(f"{CREDENTIALS}/{name}/renew", body, name, output, as_base64=as_base64)
    echo(
        f"Renewed credential {issued['Name']}; it expires {_expiry(issued)}. "
        "Its previous file no longer works.",
        err=output == "-",
    )


@command(argument("name", "CREDENTIAL|RULE"), *UPDATE_FLAGS)
def update(name: str, **flags: Any) -> None:  # noqa: ANN401 - the options
    """Add or remove grants and stacks of a credential, or of a trust rule and its logins.

    The credential's file stays valid. Removing a grant or a stack closes its open connections.
    """
    change = grant_change(flags)
    if not any(change.values()):
        raise wrong_usage("name a grant to add or remove, such as --allow-port-add 8080")
    with on_unknown_endpoint(
        "this manager cannot change grants: upgrade it to swarmd 0.4.0 or later"
    ):
        updated = current_client().post(f"/swarmd/access/grants/{name}", change)
    noun = "trust rule" if updated["TrustRule"] else "credential"
    grants = " ".join(grant_flags(updated["Rights"])) or "none"
    echo(f"Updated {noun} {updated['Name']}; its grants: {grants}")
    if change.keys() & {"AddStacks", "RemoveStacks"}:
        echo(f"Its stacks: {', '.join(updated['Rights']['Stacks'])}")
    show_warnings(updated)


def _issue(path: str, body: Json, name: str, output: str, *, as_base64: bool) -> Json:
    from common.pki.authority import new_request  # noqa: PLC0415 - slow to load

    client, again = current_client(), f"run `swarmctl access renew {name}` to get a file"
    with file_output(output, as_base64=as_base64) as write:
        key, request = new_request()
        try:
            issued: Json = client.post(path, body | {"CSR": request.decode()})
        except (ApiError, LostConnectionError) as error:
            if isinstance(error, ApiError):
                require_access_endpoints(error)
                if error.status != UNAVAILABLE or is_not_attempted(error):
                    raise
            raise failure(
                f"{error}\nThe request may have been applied. If `swarmctl access ls` lists {name}, {again}"
            ) from None
        try:
            write(from_response(issued, key))
        except OSError as error:
            is_undone = path == CREDENTIALS and _try_to_revoke(client, issued["ID"])
            outcome = "the new credential was revoked" if is_undone else f"the key is lost: {again}"
            raise failure(f"cannot write {output}: {error.strerror}; {outcome}") from None
    return issued


def _try_to_revoke(client: Client, credential_id: str) -> bool:
    try:
        client.delete(f"{CREDENTIALS}/{credential_id}")
    except (ApiError, CannotConnectError):
        return False
    return True


def require_access_endpoints(error: ApiError) -> None:
    """Explains the 404 of a daemon that has no credentials; does nothing for other errors."""
    if is_unknown_endpoint(error):
        raise failure("this daemon does not support credentials: upgrade all managers") from None


def _get(path: str, **query: str) -> Any:  # noqa: ANN401 - JSON
    try:
        return current_client().get(path, **query)
    except ApiError as error:
        require_access_endpoints(error)
        raise


@command(argument("names", "CREDENTIAL..."))
def revoke(names: tuple[str, ...]) -> None:
    """Revoke one or more credentials, and close their connections."""

    def act(name: str) -> None:
        current_client().delete(f"{CREDENTIALS}/{name}")
        echo(name)

    exit_on_failure(each(names, act)[1])


@command(
    switch("-a --all", "Also show revoked credentials and those of logins", to="shows_all"),
    FORMAT,
    QUIET,
)
def ls(format_: str | None, *, shows_all: bool, quiet: bool) -> None:
    """List credentials."""
    found = _get(CREDENTIALS, **({"all": "1"} if shows_all else {}))
    show_list([_row(one) for one in found], _COLUMNS, format_=format_, quiet=quiet)


def _row(credential: Json) -> dict[str, str]:
    rights = credential["Rights"]
    return {
        "ID": credential["ID"],
        "Name": credential["Name"],
        "Role": rights["Role"],
        "Stacks": ",".join(rights.get("Stacks") or ()),
        "Grants": " ".join(grant_flags(rights)),
        "State": credential["State"],
        "Expires": "" if credential["State"] == "revoked" else _expiry(credential),
        "ExpiresAt": credential["ExpiresAt"],
        "CreatedAt": formatting.ago(credential["CreatedAt"], now()),
        "CreatedBy": credential.get("CreatedBy", ""),
    }


def _expiry(credential: Json) -> str:
    left = formatting.seconds_of(credential["ExpiresAt"]) - now()
    if left >= 2 * DAY_SECONDS:  # Docker's words would call 90 days "2 months"
        return f"in {round(left / DAY_SECONDS)} days"
    return f"in {formatting.span(left).lower()}" if left > 0 else f"{formatting.span(-left)} ago"


@command(argument("names", "CREDENTIAL..."), INSPECT_FORMAT)
def inspect(names: tuple[str, ...], format_: str | None) -> None:
    """Display detailed information on one or more credentials."""
    inspect_each(names, lambda name: _get(f"{CREDENTIALS}/{name}"), format_=format_)


@command(INSPECT_FORMAT)
def whoami(format_: str | None) -> None:
    """Show the credential in use and its rights."""
    try:
        own = _get("/swarmd/access/self")
    except ApiError as error:
        if format_ or error.code is not ErrorCode.NO_CREDENTIAL:
            raise
        echo("This connection uses no credential, and has all rights.")
        return
    show_objects([own], format_=format_, pretty=_pretty_credential)


def _pretty_credential(credential: Json) -> str:
    row = _row(credential) | {"Expires": f"{credential['ExpiresAt']} ({_expiry(credential)})"}
    return _fields({key: row[key] for key in ("Name", "ID", "Role", "Stacks", "Grants", "Expires")})


@command(INSPECT_FORMAT)
def port(format_: str | None) -> None:
    """Show the API port, its names, and whether each manager listens."""
    show_objects([_get(PORT)], format_=format_, pretty=_pretty_port)


def _pretty_port(settings: Json) -> str:
    if not settings["Port"]:
        hint = "closed (open it with `swarmctl swarm update --api-port 2376`)"
        return _fields({"Port": hint, "Names": ", ".join(settings["Names"])})
    head = {
        "Port": str(settings["Port"]),
        "Names": ", ".join(settings["Names"]),
        "Addresses": ", ".join(settings["Addresses"]),
    }
    managers = [f" {one['Name']}: {one['Error'] or 'listening'}" for one in settings["Managers"]]
    return "\n".join([_fields(head), "Managers:", *managers])


def _fields(values: dict[str, str]) -> str:
    return "\n".join(f"{name + ':':<11}{value}" for name, value in values.items() if value)
