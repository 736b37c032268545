"""Reads a certificate and its key as users and CAs supply them, and refuses what routers or browsers would."""

import re
from collections.abc import Sequence
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID

from common.errors import InvalidInputError
from common.model.engine_json import rfc3339, rfc3339_seconds
from common.model.routes import Certificate, Source
from common.routes.hosts import host_pattern
from manager.routes.tls.keys import encoded, pem_of, short_name

FILE_BYTES_MAX: Final = 64 * 1024
PEM_BYTES_MAX: Final = 12_000
"""Of a chain and its key: they must fit into one command of HAProxy's socket."""
CHAIN_LENGTH_MAX: Final = 20
BUNDLE_LENGTH_MAX: Final = 100
RSA_BITS: Final = range(2048, 8193)
CLOCK_SKEW_SECONDS: Final = 300.0
_CURVES: Final = (ec.SECP256R1, ec.SECP384R1)
_BLOCK: Final = re.compile(
    rb"-----BEGIN ([A-Z0-9 ]{1,40})-----((?:(?!-----).)*)-----END \1-----", re.DOTALL
)
_UNREADABLE: Final = (
    ValueError,
    UnsupportedAlgorithm,
    x509.InvalidVersion,
    x509.DuplicateExtension,
)


def read_certificate(
    files: Sequence[bytes], source: Source, origin: str, now: float
) -> tuple[Certificate, tuple[str, ...]]:
    """The certificate in some files, in any order, and the hosts that it covers. Large RSA keys take a second.

    Raises:
        InvalidInputError: names the cause.
    """
    blocks = [block for data in files for block in _blocks(data)]
    try:
        found, key = _certificates(blocks, CHAIN_LENGTH_MAX), _key(blocks)
        chain = _chain(found, key)
        for one in chain:
            if one is chain[0] or not _is_root(one):
                _check_one(one, now)
        hosts = _hosts(chain[0])
        certificate = encoded(source, chain, pem_of(key), origin)
    except (*_UNREADABLE, x509.UnsupportedGeneralNameType):
        raise InvalidInputError("a certificate is damaged, or of an unsupported kind") from None
    if (size := len(certificate.chain + certificate.key)) > PEM_BYTES_MAX:
        raise InvalidInputError(
            f"the chain and the key have {size} bytes, and at most {PEM_BYTES_MAX} are allowed",
            hint="use a certificate with fewer names, or a shorter chain",
        )
    return certificate, hosts


def lacks_issuer(certificate: Certificate) -> bool:
    """Whether it is alone, and not self-signed."""
    leaf, *issuers = x509.load_pem_x509_certificates(certificate.chain)
    return not issuers and leaf.issuer != leaf.subject


def read_ca_bundle(data: bytes) -> str:
    """The certificates in a file, encoded again; raises ``InvalidInputError``."""
    try:
        found = _certificates(_blocks(data), BUNDLE_LENGTH_MAX)
    except _UNREADABLE:
        raise InvalidInputError("a certificate is damaged, or of an unsupported kind") from None
    return b"".join(one.public_bytes(serialization.Encoding.PEM) for one in found).decode()


def _blocks(data: bytes) -> list[tuple[bytes, bytes]]:
    """The label and the text of each PEM block, whatever surrounds or indents it."""
    if len(data) > FILE_BYTES_MAX:
        raise InvalidInputError(f"a file is larger than {FILE_BYTES_MAX} bytes")
    if data.startswith((b"\xff\xfe", b"\xfe\xff")):  # as PowerShell writes
        data = data.decode("utf-16", "replace").encode()
    blocks = []
    for label, body in _BLOCK.findall(data):
        if b"ENCRYPTED" in label or b"4,ENCRYPTED" in body:
            raise InvalidInputError(
                "the private key is encrypted",
                hint="decrypt it with `openssl pkey -in FILE -out key.pem`",
            )
        lines = (b"-----BEGIN %s-----" % label, *body.split(), b"-----END %s-----\n" % label)
        blocks.append((label, b"\n".join(lines)))
    if len(blocks) != data.count(b"-----BEGIN "):
        raise InvalidInputError("a PEM block is cut off: its END line is missing")
    if not blocks:
        raise _not_pem(data)
    return blocks


def _not_pem(data: bytes) -> InvalidInputError:
    if re.match(rb"\x30(?:\x80|\x82..|\x83...)\x02\x01\x03", data, re.DOTALL):
        return InvalidInputError(
            "a file is in the format PKCS #12, not PEM",
            hint="convert it with `openssl pkcs12 -in FILE -nodes -out all.pem`",
        )
    if re.match(rb"\x30(?:[\x81\x82]|.\x02\x01)", data, re.DOTALL):
        return InvalidInputError(
            "a file is in the format DER, not PEM",
            hint="convert it with `openssl x509 -inform der -in FILE`, or a key with `openssl pkey`",
        )
    return InvalidInputError("a file is not in the format PEM: it has no line with -----BEGIN")


def _certificates(blocks: Sequence[tuple[bytes, bytes]], most: int) -> list[x509.Certificate]:
    texts = [text for label, text in blocks if label == b"CERTIFICATE"]
    if not texts:
        labels = ", ".join(sorted({label.decode() for label, _ in blocks})[:3])
        raise InvalidInputError(f"no certificate was found, only: {labels}")
    if len(texts) > most:
        raise InvalidInputError(f"more than {most} certificates were found")
    return list(dict.fromkeys(map(x509.load_pem_x509_certificate, texts)))


def _key(blocks: Sequence[tuple[bytes, bytes]]) -> PrivateKeyTypes:
    texts = {text for label, text in blocks if label.endswith(b"PRIVATE KEY")}
    if not texts:
        raise InvalidInputError("no private key was found", hint="give its file too")
    if len(texts) > 1:
        raise InvalidInputError("more than one private key was found")
    try:
        return serialization.load_pem_private_key(texts.pop(), password=None)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        raise InvalidInputError("the private key is damaged, or of an unsupported kind") from None


def _chain(found: Sequence[x509.Certificate], key: PrivateKeyTypes) -> list[x509.Certificate]:
    """The key's certificate, then the issuer of each: the bundles of some CAs start with the root."""
    chain = [one for one in found if one.public_key() == key.public_key()]
    if not chain:
        raise InvalidInputError("the private key does not match the certificate")
    if len(chain) > 1:
        raise InvalidInputError("more than one certificate was found for the private key")
    others = [one for one in found if one is not chain[0]]
    # A root may be there twice. The cross-signed copy serves the clients of the old root too.
    others.sort(key=_is_root)
    while issuer := next((one for one in others if _has_issued(one, chain[-1])), None):
        others.remove(issuer)
        chain.append(issuer)
    others = [one for one in others if not _is_root_of(one, chain)]
    if others:
        raise InvalidInputError(
            f"{_called(others[0])} is not in the chain, which ends with {_called(chain[-1])}",
            hint="remove it, or add the missing intermediate certificate",
        )
    return chain


def _is_root(one: x509.Certificate) -> bool:
    return one.subject == one.issuer


def _is_root_of(one: x509.Certificate, chain: Sequence[x509.Certificate]) -> bool:
    """Whether it is the self-signed copy of a CA in the chain."""
    same = (other for other in chain if other.subject == one.subject)
    return _is_root(one) and any(other.public_key() == one.public_key() for other in same)


def _has_issued(issuer: x509.Certificate, one: x509.Certificate) -> bool:
    if issuer.subject != one.issuer:
        return False
    _check_strength(one)  # a signature with SHA-1 cannot be verified
    try:
        one.verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True


def _check_one(one: x509.Certificate, now: float) -> None:
    _check_strength(one)
    start, end = one.not_valid_before_utc.timestamp(), one.not_valid_after_utc.timestamp()
    if end <= now:
        raise InvalidInputError(f"{_called(one)} expired on {rfc3339(end)[:10]}")
    if start > now + CLOCK_SKEW_SECONDS:
        raise InvalidInputError(f"{_called(one)} is not valid before {rfc3339_seconds(start)}")


def _check_strength(one: x509.Certificate) -> None:
    key = one.public_key()
    if isinstance(key, rsa.RSAPublicKey):
        if key.key_size not in RSA_BITS:
            raise InvalidInputError(
                f"{_called(one)} has an RSA key of {key.key_size} bits: use {RSA_BITS[0]} to {RSA_BITS[-1]}"
            )
    elif not (isinstance(key, ec.EllipticCurvePublicKey) and isinstance(key.curve, _CURVES)):
        raise InvalidInputError(
            f"{_called(one)} has a key that browsers do not support: use RSA, or ECDSA with P-256 or P-384"
        )
    if isinstance(digest := one.signature_hash_algorithm, hashes.SHA1 | hashes.MD5):
        raise InvalidInputError(
            f"{_called(one)} is signed with {digest.name.upper()}, which OpenSSL refuses: use SHA-256"
        )


def _hosts(leaf: x509.Certificate) -> tuple[str, ...]:
    hosts: list[str] = []
    for extension in leaf.extensions:
        value = extension.value
        if isinstance(value, x509.SubjectAlternativeName):
            hosts = [*filter(None, map(_pattern, value.get_values_for_type(x509.DNSName)))]
        elif isinstance(value, x509.ExtendedKeyUsage) and not _allows_servers(value):
            raise InvalidInputError(
                "the certificate is not for servers: its extended key usage lacks serverAuth"
            )
    if not hosts:
        raise InvalidInputError(
            "the certificate has no DNS name in its subjectAltName",
            hint="browsers ignore the common name",
        )
    return tuple(dict.fromkeys(hosts))


def _allows_servers(usage: x509.ExtendedKeyUsage) -> bool:
    wanted = {ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE}
    return not wanted.isdisjoint(usage)


def _pattern(name: str) -> str:
    """Empty for a name that no route can have."""
    try:
        return host_pattern(name)
    except ValueError:
        return ""


def _called(one: x509.Certificate) -> str:
    name = short_name(one.subject)
    return f"the certificate {name!r}" if name else "the certificate"
