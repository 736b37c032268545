"""Certificates of the API port: those of credentials, and a manager's server certificate. Slow to load.

Neither can pass as a node's: their organizational unit is not a role, and each has only one of its two key usages.
"""

import hashlib
import ipaddress
import secrets
import ssl
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID

from common.pki.authority import (
    ROOT_SECONDS,
    UNRENEWED_BACKDATED_SECONDS,
    Leaf,
    Root,
    public_key_of_request,
    sign_leaf,
)
from common.pki.identity import CREDENTIAL_UNIT
from common.pki.tls_contexts import server_context

SERVER_UNIT: Final = "swarm-api"


def sign_credential(
    root: Root, request: bytes, credential_id: str, cluster_id: str, now: float
) -> bytes:
    """Signs a credential's certificate (PEM). It lasts as long as the root: the store decides when it expires.

    Raises:
        InvalidInputError: the certificate request is invalid.
    """
    leaf = Leaf(
        key=public_key_of_request(request),
        cluster_id=cluster_id,
        unit=CREDENTIAL_UNIT,
        common_name=credential_id,
        purposes=(ExtendedKeyUsageOID.CLIENT_AUTH,),
    )
    return _sign_for_good(root, leaf, now)


def _sign_for_good(root: Root, leaf: Leaf, now: float) -> bytes:
    backdated = UNRENEWED_BACKDATED_SECONDS
    return sign_leaf(root, leaf, now - backdated, backdated + ROOT_SECONDS)


def fingerprint(certificate: bytes) -> bytes:
    """SHA-256 of the first certificate in some PEM."""
    first = x509.load_pem_x509_certificates(certificate)[0]
    return hashlib.sha256(first.public_bytes(serialization.Encoding.DER)).digest()


def api_server_context(
    root: Root, trust: bytes, names: Iterable[str], cluster_id: str, now: float
) -> ssl.SSLContext:
    """A TLS context with a new certificate for these DNS names and IP addresses. Its key is never stored.

    Raises:
        OSError: there is no room for a temporary file.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    leaf = Leaf(
        key=key.public_key(),
        cluster_id=cluster_id,
        unit=SERVER_UNIT,
        common_name=SERVER_UNIT,
        purposes=(ExtendedKeyUsageOID.SERVER_AUTH,),
        names=tuple(map(_general_name, dict.fromkeys(names))),
    )
    passphrase = secrets.token_hex().encode()  # Python loads a key only from a file
    encrypted = key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.BestAvailableEncryption(passphrase),
    )
    with tempfile.NamedTemporaryFile(prefix="swarmd-api-") as file:
        file.write(_sign_for_good(root, leaf, now) + encrypted)
        file.flush()
        return server_context(trust, Path(file.name), Path(file.name), passphrase)


def _general_name(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)
