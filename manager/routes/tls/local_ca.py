"""The local CA, for hosts without another certificate. Nodes do not trust it: it is not the swarm's CA."""

from typing import Final

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from common.model.routes import Certificate, Source
from common.pki.authority import Leaf, Root, new_root, sign_leaf
from manager.routes.certificates import LOCAL_SECONDS
from manager.routes.tls.keys import encoded, new_key, pem_of

_COMMON_NAME_CHARACTERS_MAX: Final = 64
_ID_CHARACTERS: Final = 12


def new_ca(unique_id: str, now: float) -> Certificate:
    """Its name differs between swarms: a browser confuses CAs with one name."""
    root = new_root(now, f"swarmd local CA {unique_id[:_ID_CHARACTERS]}")
    return encoded(Source.LOCAL, x509.load_pem_x509_certificates(root.certificate), root.key)


def issue(ca: Certificate, host: str, now: float) -> Certificate:
    """A certificate with a new key."""
    key = new_key()
    leaf = Leaf(
        key=key.public_key(),
        cluster_id="swarmd",
        unit="routes",
        common_name=host[:_COMMON_NAME_CHARACTERS_MAX],
        purposes=(ExtendedKeyUsageOID.SERVER_AUTH,),
        names=(x509.DNSName(host),),
    )
    chain = sign_leaf(Root(certificate=ca.chain, key=ca.key), leaf, now, LOCAL_SECONDS)
    return encoded(Source.LOCAL, x509.load_pem_x509_certificates(chain), pem_of(key))
