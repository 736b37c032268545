"""An OpenID Connect identity token (a JWT): its form, its signature and its validity period.

No error quotes the token, or a message of the library that could.
"""

import hashlib
import json
from dataclasses import dataclass, field
from typing import Final

import jwt
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey

from common.errors import UnauthorizedError
from common.ids import id_from_number
from common.model.engine_json import rfc3339
from manager.security.access.ci_jobs import Claims, text_claim

ALGORITHM: Final = "RS256"
LEEWAY_SECONDS: Final = 30.0
AGE_SECONDS_MAX: Final = 6 * 3600.0
"""GitLab's tokens last as long as the job may. This bounds how long a used one must be remembered."""
CLOCK_SKEW_SECONDS: Final = 300.0
"""Between the manager that deletes the record of a used token, and one that is offered the token again."""
_TIME_MAX: Final = 2**36
_CLOCK_HINT: Final = "log in earlier in the job, and check the manager's clock"


@dataclass(frozen=True, slots=True, kw_only=True)
class IdentityToken:
    """A well-formed token. Its claims are not trustworthy until ``verify`` has returned."""

    text: str = field(repr=False)
    key_id: str
    claims: Claims = field(repr=False)
    issuer: str
    valid_from: float
    valid_until: float

    @property
    def credential_id(self) -> str:
        """The same on every manager, so that the store refuses a second use."""
        digest = hashlib.sha256(json.dumps([self.issuer, self.claims["jti"]]).encode()).digest()
        return id_from_number(int.from_bytes(digest))

    @property
    def keep_until(self) -> float:
        """When no manager accepts it any more."""
        return self.valid_until + LEEWAY_SECONDS + CLOCK_SKEW_SECONDS

    def verify(self, key: RSAPublicKey, now: float) -> None:
        """Checks the signature and the validity period.

        Raises:
            UnauthorizedError: one of them is invalid.
        """
        try:
            jwt.PyJWS().decode(self.text, key, algorithms=[ALGORITHM])
        except jwt.PyJWTError:
            raise UnauthorizedError("the identity token has an invalid signature") from None
        if now >= self.valid_until + LEEWAY_SECONDS:
            expiry = rfc3339(int(self.valid_until))
            raise UnauthorizedError(f"the identity token expired at {expiry}", hint=_CLOCK_HINT)
        if now < self.valid_from - LEEWAY_SECONDS:
            raise UnauthorizedError(
                f"the identity token is not valid before {rfc3339(int(self.valid_from))}",
                hint="check the manager's clock",
            )


def parse_token(text: str) -> IdentityToken:
    """Reads a token without verifying it.

    Raises:
        UnauthorizedError: it is malformed, has another algorithm, or lacks a required claim.
    """
    try:
        parts = jwt.decode_complete(text, options={"verify_signature": False})
    except (jwt.PyJWTError, ValueError, TypeError, RecursionError):
        raise UnauthorizedError("the identity token is not a valid JWT") from None
    header, claims = parts["header"], parts["payload"]
    if header.get("alg") != ALGORITHM:
        raise UnauthorizedError(f"the identity token must be signed with {ALGORITHM}")
    if not text_claim(header, "kid"):
        raise UnauthorizedError("the identity token does not name its signing key")
    for name in ("iss", "jti"):
        if not text_claim(claims, name):
            raise _invalid_claim(name)
    issued_at = _time(claims, "iat")
    return IdentityToken(
        text=text,
        key_id=header["kid"],
        claims=claims,
        issuer=claims["iss"],
        valid_from=max(issued_at, _time(claims, "nbf") if "nbf" in claims else 0.0),
        valid_until=min(_time(claims, "exp"), issued_at + AGE_SECONDS_MAX),
    )


def _time(claims: Claims, name: str) -> float:
    value = claims.get(name)
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 < value < _TIME_MAX:
        raise _invalid_claim(name)
    return float(value)


def _invalid_claim(name: str) -> UnauthorizedError:
    return UnauthorizedError(f"the identity token has no valid claim {name}")
