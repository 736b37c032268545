"""Credentials for a registry, as Docker's clients send them in ``X-Registry-Auth``."""

import base64
import binascii
import json
from dataclasses import dataclass, field
from typing import Final

from common.errors import InvalidInputError

AUTH_HEADER: Final = "X-Registry-Auth"
AUTH_CHARACTERS_MAX: Final = 64 * 1024
"""Of the header; some registries give long tokens."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Credentials:
    """Credentials for one registry; anonymous if all fields are empty. Secrets are not in the ``repr``."""

    username: str = ""
    password: str = field(default="", repr=False)
    identity_token: str = field(default="", repr=False)
    """An OAuth2 refresh token, which stands for user and password."""
    registry_token: str = field(default="", repr=False)
    """A bearer token that is sent as it is."""
    server_address: str = ""

    def __bool__(self) -> bool:
        return bool(self.username or self.password or self.identity_token or self.registry_token)


ANONYMOUS: Final = Credentials()
_NO_LOGIN: Final = frozenset({"e30=", "", "null", "{}"})
"""What clients send without a login; Docker's own sends the first."""
_KEYS: Final = {
    "username": "username",
    "password": "password",
    "identitytoken": "identity_token",
    "registrytoken": "registry_token",
    "serveraddress": "server_address",
}
"""Docker's names of the fields."""


def encode_credentials(credentials: Credentials) -> str:
    """The value of ``X-Registry-Auth``."""
    given = {key: getattr(credentials, name) for key, name in _KEYS.items()}
    text = json.dumps({key: value for key, value in given.items() if value})
    return base64.urlsafe_b64encode(text.encode()).decode()


def decode_credentials(header: str) -> Credentials:
    """Reads ``X-Registry-Auth``, also from clients that leave out the padding or use the other alphabet.

    Raises:
        InvalidInputError: it is none. The message does not repeat it.
    """
    if header.strip() in _NO_LOGIN:
        return ANONYMOUS
    if len(header) > AUTH_CHARACTERS_MAX:
        raise InvalidInputError(f"{AUTH_HEADER} is longer than {AUTH_CHARACTERS_MAX} characters")
    text = header.strip().rstrip("=").replace("+", "-").replace("/", "_")
    try:
        raw = json.loads(base64.urlsafe_b64decode(text + "=" * (-len(text) % 4)))
    except (ValueError, binascii.Error, RecursionError):
        raise InvalidInputError(
            f"invalid {AUTH_HEADER}: not a base64-encoded JSON object"
        ) from None
    return credentials_of(raw)


def credentials_of(raw: object) -> Credentials:
    """Reads Docker's ``AuthConfig``.

    Raises:
        InvalidInputError: it is none.
    """
    if raw is None:
        return ANONYMOUS
    if not isinstance(raw, dict):
        raise InvalidInputError("invalid credentials: not a JSON object")
    given = {str(key).lower(): value for key, value in raw.items()}
    fields = {name: given.get(key) or "" for key, name in _KEYS.items()}
    if not all(isinstance(value, str) for value in fields.values()):
        raise InvalidInputError("invalid credentials: a field is not a string")
    if not fields["username"] and not fields["password"] and isinstance(given.get("auth"), str):
        fields["username"], fields["password"] = split_basic(str(given["auth"]))
    if not (fields["registry_token"].isascii() and fields["registry_token"].isprintable()):
        raise InvalidInputError("invalid credentials: the token is not a valid HTTP header value")
    return Credentials(**fields)


def split_basic(text: str) -> tuple[str, str]:
    """User and password of the base64 of "user:password", as config.json keeps them.

    Raises:
        InvalidInputError: it is none.
    """
    if not text:
        return "", ""
    try:
        user, colon, password = base64.b64decode(text, validate=True).decode().partition(":")
    except (ValueError, binascii.Error):
        raise InvalidInputError("invalid credentials: auth is not base64") from None
    if not colon:
        raise InvalidInputError("invalid credentials: auth is not user:password")
    return user, password.strip("\0")
