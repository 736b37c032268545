"""The users of a route's basic authentication. Routers get digests of them, never the passwords. Pure."""

import codecs
import hashlib
import re
from typing import Final

USERS_MAX: Final = 100
_HASH: Final = rb"\$(?:apr1|2[abxy]?|[156]|y|argon2i?d?)\$.+|\{S?SHA\}.+"


def users_in(data: bytes) -> list[bytes]:
    """The ``USER:PASSWORD`` lines of a secret, without blank lines and comments.

    Raises:
        ValueError: says what is wrong, without quoting the secret.
    """
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) or b"\0" in data:
        raise ValueError("it is UTF-16 or binary: save it as UTF-8")
    users = []
    for number, raw in enumerate(data.removeprefix(codecs.BOM_UTF8).splitlines(), 1):
        line = raw.strip()
        if not line or line.startswith(b"#"):
            continue
        user, _, password = line.partition(b":")
        if not (user and password):
            raise ValueError(f"line {number} is not USER:PASSWORD")
        if re.fullmatch(_HASH, password):
            raise ValueError(
                f"line {number} has a hash, as in htpasswd files: write the password itself"
            )
        users.append(line)
    if not 0 < len(users) <= USERS_MAX:
        raise ValueError(f"it must have from 1 to {USERS_MAX} lines of USER:PASSWORD")
    return users


def salt_of(secret_id: str, route_name: str) -> str:
    """Makes a digest valid for one route only."""
    return hashlib.sha256(f"{secret_id} {route_name}".encode()).hexdigest()[:32]


def digest_of(user: bytes, salt: str) -> str:
    """What a router computes from the ``Authorization`` header of that user."""
    return hashlib.sha256(user + b":" + salt.encode()).hexdigest().upper()
