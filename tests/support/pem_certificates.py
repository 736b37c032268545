"""Certificates with any fault that a user's file can have."""

from dataclasses import dataclass
from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding

from manager.routes.tls.keys import new_key, pem_of
from tests.support.api_swarm import NOW


@dataclass
class Made:
    certificate: x509.Certificate
    key: object

    @property
    def pem(self) -> bytes:
        return self.certificate.public_bytes(Encoding.PEM)

    @property
    def key_pem(self) -> bytes:
        return pem_of(self.key)


def made(name, *hosts, issuer=None, key=None, days=(-1, 89), now=NOW, extension=None) -> Made:
    key, subject = key or new_key(), x509.Name.from_rfc4514_string(f"CN={name}")
    signer, by = (issuer.key, issuer.certificate.subject) if issuer else (key, subject)
    validity = (datetime.fromtimestamp(now + day * 86400, UTC) for day in days)
    builder = x509.CertificateBuilder(
        by, subject, key.public_key(), x509.random_serial_number(), *validity
    )
    extensions = [
        x509.SubjectAlternativeName(map(x509.DNSName, hosts)) if hosts else None,
        x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()),
        extension,
    ]
    for one in extensions:
        builder = builder if one is None else builder.add_extension(one, critical=False)
    return Made(builder.sign(signer, hashes.SHA256()), key)
