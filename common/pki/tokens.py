"""Join tokens in Docker's format: ``SWMTKN-1-<digest of the root CA>-<secret>``, both in base 36.

The digest authenticates the managers to the joining node; the secret authorizes the node, and determines its role.
"""

import hashlib
import hmac
import re
import secrets
from dataclasses import dataclass, field
from typing import Final

from typing_extensions import override

from common.errors import InvalidInputError

PREFIX: Final = "SWMTKN"
VERSION: Final = "1"
DIGEST_DIGITS: Final = 50
SECRET_DIGITS: Final = 25
SECRET_BITS: Final = 128
TOKEN_CHARACTERS_MAX: Final = 128
"""Longer input is rejected at once; a token has 85 characters."""
_ALPHABET: Final = "0123456789abcdefghijklmnopqrstuvwxyz"
_HINT: Final = 'get the token on a manager with "swarmctl swarm join-token worker"'
_DIGITS: Final = re.compile(r"[0-9a-z]+")


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinToken:
    """A parsed join token."""

    root_digest: int
    """SHA-256 of the root certificate's PEM."""
    secret: str = field(repr=False)

    @override
    def __str__(self) -> str:
        return f"{PREFIX}-{VERSION}-{_base36(self.root_digest, DIGEST_DIGITS)}-{self.secret}"

    def is_for(self, root_certificate: bytes) -> bool:
        """Whether the token belongs to this root CA."""
        return digest_of(root_certificate) == self.root_digest


def new_token(root_certificate: bytes) -> JoinToken:
    """A token with a new random secret."""
    secret = _base36(secrets.randbits(SECRET_BITS), SECRET_DIGITS)
    return JoinToken(root_digest=digest_of(root_certificate), secret=secret)


def is_same_token(one: str, other: str) -> bool:
    """Compares tokens in constant time; empty ones never match."""
    return bool(one) and hmac.compare_digest(_octets(one), _octets(other))


def _octets(token: str) -> bytes:
    return token.encode("utf-8", "surrogatepass")  # JSON can spell half a letter


def parse_token(text: str) -> JoinToken:
    """Parses a join token.

    Raises:
        InvalidInputError: it is malformed; the message does not contain it.
    """
    parts = text.strip().split("-") if len(text) <= TOKEN_CHARACTERS_MAX else []
    if parts[:1] != [PREFIX]:
        raise InvalidInputError(
            f"invalid join token: it does not begin with {PREFIX}-{VERSION}-", hint=_HINT
        )
    if parts[1:2] != [VERSION]:
        raise InvalidInputError(
            f"invalid join token: only version {VERSION} is supported",
            hint="it comes from a newer cluster, or from one in FIPS mode",
        )
    if len(parts) != 4:  # noqa: PLR2004 - prefix, version, digest, secret
        raise InvalidInputError(
            "invalid join token: expected four parts separated by dashes", hint=_HINT
        )
    _, _, digest, secret = parts
    _check_digits("digest", digest, DIGEST_DIGITS)
    _check_digits("secret", secret, SECRET_DIGITS)
    return JoinToken(root_digest=int(digest, 36), secret=secret)


def digest_of(root_certificate: bytes) -> int:
    """SHA-256 of a root's PEM, as tokens carry it."""
    return int.from_bytes(hashlib.sha256(root_certificate).digest(), "big")


def _check_digits(name: str, text: str, digits: int) -> None:
    if len(text) != digits:
        raise InvalidInputError(
            f"invalid join token: its {name} has {len(text)} characters, not {digits}",
            hint="check that the whole token was copied",
        )
    if not _DIGITS.fullmatch(text):
        raise InvalidInputError(
            f"invalid join token: its {name} may contain only digits and lowercase letters",
            hint=_HINT,
        )


def _base36(number: int, digits: int) -> str:
    found = []
    for _ in range(digits):
        number, digit = divmod(number, 36)
        found.append(_ALPHABET[digit])
    return "".join(reversed(found))
