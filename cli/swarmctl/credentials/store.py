"""The user's registry credentials: in Docker's ``config.json``, or in the credential helpers that it names."""

import base64
import os
from collections.abc import Callable, Mapping
from typing import Any, Final

from cli.swarmctl.client import Client
from cli.swarmctl.credentials.config_file import (
    ConfigFile,
    config_path,
    with_member,
    without_member,
)
from cli.swarmctl.credentials.helper import CredentialHelper
from cli.swarmctl.output.display import echo
from common.errors import InvalidInputError, SwarmdError
from common.images.registry_auth import (
    ANONYMOUS,
    AUTH_HEADER,
    Credentials,
    credentials_of,
    encode_credentials,
)

HUB_SERVER: Final = "https://index.docker.io/v1/"
"""The name under which Docker stores the credentials of Docker Hub."""
_HUB_HOSTS: Final = frozenset({"docker.io", "index.docker.io", "registry-1.docker.io"})


def server_of(address: str) -> str:
    """The name under which a registry's credentials are stored; ``address`` may have a scheme and a path.

    Raises:
        InvalidInputError: it has no host, or contains credentials.
    """
    host = _host(address)
    if not host or "@" in host or any(character.isspace() for character in host):
        shown = address.rpartition("@")[2]
        raise InvalidInputError(
            f"invalid registry {shown!r}: use a host such as registry.example:5000"
        )
    return HUB_SERVER if host in _HUB_HOSTS else host


class CredentialStore:
    """Gets, stores and erases credentials. Server names are those of ``server_of``."""

    def __init__(
        self, file: ConfigFile, helper: Callable[[str], CredentialHelper] = CredentialHelper
    ) -> None:
        self.file, self._make_helper = file, helper

    @classmethod
    def of_user(cls, environment: Mapping[str, str] = os.environ) -> "CredentialStore":
        """The store of the current user."""
        return cls(ConfigFile(config_path(environment)))

    def get(self, server: str) -> Credentials:
        """The credentials for a server; anonymous if there are none.

        Raises:
            InvalidInputError: the file is damaged.
            SystemFailureError: the helper is missing, fails or hangs.
            OSError: the file cannot be read.
        """
        config = self.file.read()
        helper = self._helper(config, server)
        if helper is not None:
            return helper.get(server)
        entries = self._section(config, "auths")
        for key in _spellings(entries, server):
            try:
                found = credentials_of({**(entries[key] or {}), "serveraddress": server})
            except (InvalidInputError, TypeError):
                raise InvalidInputError(
                    f"cannot use the configuration file {self.file.path}: "
                    f"the credentials for {key} are invalid",
                    hint="log in again",
                ) from None
            if found:
                return found
        return ANONYMOUS

    def all(self) -> dict[str, Credentials]:
        """The credentials for each server that the user has logged in to.

        Raises:
            As ``get``.
        """
        config = self.file.read()
        servers = [*self._section(config, "auths"), *self._section(config, "credHelpers")]
        found = {server: self.get(server) for server in dict.fromkeys(servers)}
        return {server: credentials for server, credentials in found.items() if credentials}

    def put(self, credentials: Credentials) -> bool:
        """Stores credentials; returns whether they were written to the file unencrypted.

        Raises:
            As ``get``.
        """
        config, server = self.file.read(), credentials.server_address
        helper = self._helper(config, server)
        entry: dict[str, str] = {}
        if helper is not None:
            helper.store(credentials)
        else:
            pair = f"{credentials.username}:{credentials.password}"
            entry["auth"] = base64.b64encode(pair.encode()).decode()
            if credentials.identity_token:
                entry["identitytoken"] = credentials.identity_token
        entries = self._section(config, "auths")
        others = [key for key in _spellings(entries, server) if key != server]
        if not others and entries.get(server) == entry:
            return False

        def edit(text: str) -> str:
            for key in others:
                text = without_member(text, ("auths", key))
            return with_member(text, ("auths", server), entry)

        self.file.change(edit)
        return helper is None

    def erase(self, server: str) -> None:
        """Erases the credentials for a server, in the file and in its helper.

        Raises:
            As ``get``.
        """
        config = self.file.read()
        keys = _spellings(self._section(config, "auths"), server)

        def edit(text: str) -> str:
            for key in keys:
                text = without_member(text, ("auths", key))
            return text

        if keys:
            self.file.change(edit)
        helper = self._helper(config, server)
        if helper is not None:
            helper.erase(server)

    def _helper(self, config: Mapping[str, Any], server: str) -> CredentialHelper | None:
        """The helper for this registry, or else the default one."""
        own = self._section(config, "credHelpers")
        name = next((own[key] for key in _spellings(own, server)), config.get("credsStore"))
        return self._make_helper(str(name)) if name else None

    def _section(self, config: Mapping[str, Any], name: str) -> Mapping[str, Any]:
        found = config.get(name) or {}
        if not isinstance(found, dict):
            raise InvalidInputError(
                f"cannot use the configuration file {self.file.path}: {name} is not a JSON object",
                hint="repair or remove it",
            )
        return found


def _spellings(entries: Mapping[str, Any], server: str) -> list[str]:
    """The keys that refer to a server, the exact name first: others have a scheme or a path."""
    hosts = _HUB_HOSTS if server == HUB_SERVER else {server}
    found = [key for key in entries if key == server or _host(key) in hosts]
    return sorted(found, key=lambda key: key != server)


def _host(address: str) -> str:
    return address.strip().partition("://")[2 if "://" in address else 0].partition("/")[0].lower()


def authorized(client: Client, domain: str) -> Client:
    """The client with the credentials for a registry in ``X-Registry-Auth``.

    Raises:
        SwarmdError: they cannot be read: the file is damaged, or a helper is missing, fails or hangs.
        OSError: the file cannot be read.
    """
    return client.with_headers(**{AUTH_HEADER: auth_header(domain)})


def auth_header(domain: str) -> str:
    """The value of ``X-Registry-Auth`` for a registry; raises as ``authorized``."""
    return encode_credentials(CredentialStore.of_user().get(server_of(domain)))


def authorized_if_possible(client: Client, domain: str) -> Client:
    """Like ``authorized``, but if that fails it prints a warning and sends none: the image may be public."""
    try:
        return authorized(client, domain)
    except (SwarmdError, OSError) as error:
        echo(f"WARNING: Continuing without credentials for {domain}: {error}", err=True)
        return _with_credentials(client, ANONYMOUS)


def _with_credentials(client: Client, credentials: Credentials) -> Client:
    return client.with_headers(**{AUTH_HEADER: encode_credentials(credentials)})
