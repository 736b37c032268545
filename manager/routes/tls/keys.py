"""Creates keys, and encodes certificates in the one form that routers accept."""

import base64
import hashlib
import json
from collections.abc import Sequence
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

from common.model.routes import Certificate, Source

ISSUER_CHARACTERS_MAX: Final = 100
_COORDINATE_BYTES: Final = 32


def new_key() -> ec.EllipticCurvePrivateKey:
    """An ECDSA P-256 key."""
    return ec.generate_private_key(ec.SECP256R1())


def pem_of(key: PrivateKeyTypes) -> bytes:
    """PKCS #8, not encrypted."""
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def base64url(data: bytes) -> str:
    """Without padding, as everywhere in ACME."""
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def thumbprint_of(key: ec.EllipticCurvePrivateKey) -> str:
    """The JWK thumbprint (RFC 7638) of a P-256 key."""
    point = key.public_key().public_numbers()
    x, y = (base64url(one.to_bytes(_COORDINATE_BYTES)) for one in (point.x, point.y))
    jwk = json.dumps({"crv": "P-256", "kty": "EC", "x": x, "y": y}, separators=(",", ":"))
    return base64url(hashlib.sha256(jwk.encode()).digest())


def encoded(
    source: Source, chain: Sequence[x509.Certificate], key: bytes, origin: str = ""
) -> Certificate:
    """The stored form. It is valid while the whole chain is, apart from a root, of which clients have their own."""
    needed = [chain[0], *(one for one in chain[1:] if one.subject != one.issuer)]
    return Certificate(
        source=source,
        chain=b"".join(one.public_bytes(serialization.Encoding.PEM) for one in needed),
        key=key,
        not_before=chain[0].not_valid_before_utc.timestamp(),
        not_after=min(one.not_valid_after_utc.timestamp() for one in needed),
        issuer=short_name(chain[0].issuer),
        origin=origin,
    )


def short_name(name: x509.Name) -> str:
    """The common name if there is one, safe to print."""
    common = name.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    text = str(common[0].value) if common else name.rfc4514_string()
    return "".join(one if one.isprintable() else " " for one in text[:ISSUER_CHARACTERS_MAX])
