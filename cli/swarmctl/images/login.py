"""swarmctl login and logout: the user's credentials for registries."""

import sys
from http import HTTPStatus
from typing import Final

import click

from cli.swarmctl.client import ApiError, Client, current_client
from cli.swarmctl.credentials.store import CredentialStore, server_of
from cli.swarmctl.errors import failure
from cli.swarmctl.flags.declaration import argument, command, option, switch
from cli.swarmctl.output.display import echo
from common.images.reference import DEFAULT_DOMAIN
from common.images.registry_auth import Credentials
from common.text.plain_text import one_line, plain

PASSWORD_BYTES_MAX: Final = 64 * 1024
"""Size limit of a password from stdin; some registries use long tokens."""
_NO_TERMINAL: Final = "Cannot perform an interactive login from a non TTY device"
_UNENCRYPTED: Final = """
WARNING! Your credentials are stored unencrypted in '{}'.
Configure a credential helper to remove this warning. See
https://docs.docker.com/go/credential-store/
"""


@command(
    argument("server", "[SERVER]", default=DEFAULT_DOMAIN),
    option("-u --username NAME", "Username"),
    option(
        "-p --password PASSWORD", "Password or Personal Access Token (PAT); prefer --password-stdin"
    ),
    switch("--password-stdin", "Take the password or PAT from STDIN"),
)
def login(server: str, *, username: str | None, password: str | None, password_stdin: bool) -> None:
    """Authenticate to a registry.

    Defaults to Docker Hub if no server is specified.
    """
    if password is not None:
        echo("WARNING! Using --password via the CLI is insecure. Use --password-stdin.", err=True)
        if password_stdin:
            raise failure(
                "conflicting options: cannot specify both --password and --password-stdin"
            )
    if password_stdin:
        if not username:
            raise failure("the --password-stdin option requires --username to be set")
        password = _password_from_stdin()
    address, store, client = server_of(server), CredentialStore.of_user(), current_client()
    former = store.get(address) if username is None and password is None else None
    if former and _renew(client, store, former):
        return
    asked = _ask(address, username or "", password or "", former.username if former else "")
    _log_in(client, store, asked)


def _renew(client: Client, store: CredentialStore, former: Credentials) -> bool:
    """Logs in with the stored credentials; returns whether they were accepted."""
    shown = f" [Username: {former.username}]" if former.username else ""
    echo(f"Authenticating with existing credentials...{shown}")
    echo("To login with a different account, run 'swarmctl logout' followed by 'swarmctl login'")
    try:
        _log_in(client, store, former)
    except ApiError as error:
        if error.status not in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
            raise
        echo("Stored credentials invalid or expired", err=True)
        return False
    return True


def _ask(address: str, username: str, password: str, former: str) -> Credentials:
    """Prompts for what was not given."""
    if not (username and password) and not sys.stdin.isatty():
        raise failure(_NO_TERMINAL)
    if not username:
        username = _asked_name(former)
    if not password:
        password = click.prompt(
            "Password", hide_input=True, default="", show_default=False, err=True
        )
    if not password:
        raise failure("Password Required")
    return Credentials(username=username, password=password, server_address=address)


def _asked_name(former: str) -> str:
    text = f"Username [{one_line(former)}]" if former else "Username"
    name: str = click.prompt(text, default=former or None, show_default=False, err=True)
    return name.strip()


def _log_in(client: Client, store: CredentialStore, given: Credentials) -> None:
    """Verifies the credentials with the registry through swarmd, and stores them."""
    body = {
        "username": given.username,
        "password": given.password,
        "identitytoken": given.identity_token,
        "serveraddress": given.server_address,
    }
    answer = client.post("/auth", {key: value for key, value in body.items() if value}) or {}
    token = answer.get("IdentityToken")
    kept = given
    if token:
        kept = Credentials(
            username=given.username, identity_token=token, server_address=given.server_address
        )
    if store.put(kept):
        echo(_UNENCRYPTED.format(store.file.path), err=True)
    echo(plain(answer.get("Status") or "Login Succeeded"))


def _password_from_stdin() -> str:
    data = sys.stdin.buffer.read(PASSWORD_BYTES_MAX + 1)
    if len(data) > PASSWORD_BYTES_MAX:
        raise failure(f"the password is longer than {PASSWORD_BYTES_MAX} bytes")
    try:
        return data.decode().removesuffix("\n").removesuffix("\r")
    except UnicodeDecodeError:
        raise failure("the password is not valid UTF-8") from None


@command(argument("server", "[SERVER]", default=DEFAULT_DOMAIN))
def logout(server: str) -> None:
    """Log out from a registry.

    Defaults to Docker Hub if no server is specified.
    """
    address = server_of(server)
    echo(f"Removing login credentials for {address}")
    CredentialStore.of_user().erase(address)
