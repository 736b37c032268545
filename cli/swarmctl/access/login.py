"""swarmctl access login: exchanges a CI job's identity token for a credential file."""

import os
from collections.abc import Callable
from http import HTTPStatus
from typing import Any, Final

from cli.swarmctl.access.connect import client_for
from cli.swarmctl.access.credential_file import CredentialFile, from_response, load
from cli.swarmctl.access.file_output import BASE64, OUTPUT, file_output
from cli.swarmctl.access.job_token import token_source
from cli.swarmctl.client import ApiError, LostConnectionError
from cli.swarmctl.errors import failure, wrong_usage
from cli.swarmctl.flags.declaration import command, option, switch
from cli.swarmctl.output.display import echo

LOGIN: Final = "/swarmd/access/login"
CONNECTION_VARIABLE: Final = "SWARM_CONNECTION"
RESPONSE_SECONDS_MAX: Final = 60.0
Json = dict[str, Any]


@command(
    option("--connection FILE", f"Connection file of the swarm (default ${CONNECTION_VARIABLE})"),
    option("--rule RULE", "Trust rule to use, if several match the job"),
    switch("--token-stdin", "Read the identity token from STDIN"),
    OUTPUT,
    BASE64,
)
def login(
    connection: str | None, rule: str | None, output: str, *, token_stdin: bool, as_base64: bool
) -> None:
    """Exchange a CI job's identity token for a credential file.

    The token is taken from SWARM_ID_TOKEN, or else requested from GitHub Actions. The connection file, or its
    base64 text, comes from `swarmctl access trust create`. Afterwards, set SWARM_ACCESS to the new file.
    """
    from common.pki.authority import new_request  # noqa: PLC0415 - slow to load

    value = connection or os.environ.get(CONNECTION_VARIABLE)
    if not value:
        raise wrong_usage(f"name the connection file with --connection or {CONNECTION_VARIABLE}")
    swarm = load(value, "--connection" if connection else CONNECTION_VARIABLE)
    next_token = token_source(os.environ, swarm.audience, from_stdin=token_stdin)
    with file_output(output, as_base64=as_base64) as write:
        key, request = new_request()
        issued = _exchange(swarm, next_token, {"CSR": request.decode(), "Rule": rule or ""})
        write(from_response(issued, key))
    expiry = issued["ExpiresAt"][: len("2006-01-02T15:04:05")]
    echo(f"Logged in as {issued['Name']} until {expiry}Z", err=output == "-")


def _exchange(swarm: CredentialFile, next_token: Callable[[], str], body: Json) -> Json:
    """Tries the next manager if one fails, or cannot reach the issuer. A token is never accepted twice."""
    try:
        client = client_for(swarm).with_timeout(RESPONSE_SECONDS_MAX)
    except ValueError as error:
        raise failure(f"invalid connection file: {error}") from None
    others = len(swarm.addresses) - 1
    while True:
        try:
            issued: Json = client.post(LOGIN, body | {"Token": next_token()})
        except (ApiError, LostConnectionError) as error:
            is_final = (
                isinstance(error, ApiError) and error.status != HTTPStatus.SERVICE_UNAVAILABLE
            )
            if is_final or not others:
                raise
            echo(f"WARNING: {error}; trying another manager", err=True)
            others -= 1
        else:
            return issued
