"""The files that users have."""

import random
import ssl
from itertools import permutations

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization as formats
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import pkcs12

from common.errors import InvalidInputError
from common.model.routes import Source
from manager.routes.tls.pem_files import read_certificate
from tests.support.api_swarm import NOW
from tests.support.pem_certificates import made
from worker.router.certificates import is_sound

ROOT = made("root")
MIDDLE = made("middle", issuer=ROOT, days=(-9, 50))
LEAF = made("leaf", "*.Shop.test", "shop.test", "_odd.shop.test", issuer=MIDDLE)
CHAIN, KEY = LEAF.pem + MIDDLE.pem, LEAF.key_pem
PEM, DER = formats.Encoding.PEM, formats.Encoding.DER
OLD_STYLE, PKCS8 = formats.PrivateFormat.TraditionalOpenSSL, formats.PrivateFormat.PKCS8
PLAIN, LOCKED = formats.NoEncryption(), formats.BestAvailableEncryption(b"password")
PARAMETERS = b"-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n"


def read(*files):
    return read_certificate(files, Source.USER, "own", NOW)


def both(*hosts, **more):
    one = made("leaf", *hosts, issuer=MIDDLE, **more)
    return [one.pem, one.key_pem]


def with_sha1():
    """cryptography signs with it no longer, so the algorithm's identifier is replaced."""
    one = made("leaf", "shop.test", key=rsa.generate_private_key(65537, 2048))
    prefix = bytes.fromhex("2a864886f70d0101")
    der = one.certificate.public_bytes(DER).replace(prefix + b"\x0b", prefix + b"\x05")
    return [ssl.DER_cert_to_PEM_cert(der).encode(), one.key_pem]


GOOD = {
    "two files": [CHAIN, KEY],
    "swapped": [KEY, CHAIN],
    "one file": [CHAIN + KEY],
    "key first, and twice": [KEY + CHAIN, KEY],
    "with the root": [CHAIN + ROOT.pem, KEY],
    "root first": [LEAF.pem, ROOT.pem + MIDDLE.pem, KEY],
    "leaf last": [MIDDLE.pem + LEAF.pem, KEY],
    "leaf twice": [LEAF.pem + CHAIN, KEY],
    "CRLF and BOM": [b"\xef\xbb\xbf" + CHAIN.replace(b"\n", b"\r\n"), KEY.replace(b"\n", b"\r\n")],
    "UTF-16": [(CHAIN + KEY).decode().encode("utf-16")],
    "blank lines and text": [b"Bag Attributes\n\n" + CHAIN.replace(b"\n", b"\n\n  ") + b"end", KEY],
    "no final newline": [LEAF.pem.strip() + MIDDLE.pem.strip(), KEY.strip()],
    "openssl ecparam": [CHAIN, PARAMETERS + LEAF.key.private_bytes(PEM, OLD_STYLE, PLAIN)],
}
CLIENTS = x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.CLIENT_AUTH])
BAD = [
    ("does not match", lambda: [CHAIN, made("other").key_pem]),
    ("'root' is not in the chain, which ends with the certificate 'leaf'", lambda: [LEAF.pem + ROOT.pem, KEY]),
    ("'middle' is not in the chain", lambda: [LEAF.pem + made("middle").pem, KEY]),
    ("more than one certificate", lambda: [CHAIN + made("old", "shop.test", key=LEAF.key).pem, KEY]),
    ("more than 20 certificates", lambda: [CHAIN * 11, KEY]),
    ("no private key", lambda: [CHAIN]),
    ("more than one private key", lambda: [CHAIN + KEY, ROOT.key_pem]),
    ("no certificate was found, only: PRIVATE KEY", lambda: [KEY]),
    ("key is encrypted", lambda: [CHAIN, LEAF.key.private_bytes(PEM, PKCS8, LOCKED)]),
    ("is encrypted", lambda: [CHAIN, LEAF.key.private_bytes(PEM, OLD_STYLE, LOCKED)]),
    ("DER, not PEM", lambda: [LEAF.certificate.public_bytes(DER), KEY]),
    ("format DER", lambda: [CHAIN, LEAF.key.private_bytes(DER, OLD_STYLE, PLAIN)]),
    ("PKCS #12", lambda: [pkcs12.serialize_key_and_certificates(b"", LEAF.key, LEAF.certificate, None, PLAIN)]),
    ("not in the format PEM", lambda: [b"<html>"]),
    ("cut off", lambda: [CHAIN[:-40], KEY]),
    ("certificate is damaged", lambda: [CHAIN[:40] + CHAIN[48:], KEY]),
    ("key is damaged", lambda: [CHAIN, KEY[:40] + KEY[48:]]),
    ("larger than", lambda: [CHAIN * 100, KEY]),
    ("'leaf' expired on 2023-11-13", lambda: both("shop.test", days=(-9, -1))),
    ("'middle' expired", lambda: [LEAF.pem + made("middle", issuer=ROOT, key=MIDDLE.key, days=(-9, -1)).pem, KEY]),
    ("not valid before 2023-11-15", lambda: both("shop.test", days=(1, 9))),
    ("RSA key of 1024 bits", lambda: both("shop.test", key=rsa.generate_private_key(65537, 1024))),
    ("browsers do not support", lambda: both("shop.test", key=ec.generate_private_key(ec.SECP256K1()))),
    ("signed with SHA1", with_sha1),
    ("no DNS name", both),
    ("not for servers", lambda: both("shop.test", extension=CLIENTS)),
    ("at most 12000", lambda: both(*(f"{'x' * 50}{n}.test" for n in range(200)))),
]  # fmt: skip


@pytest.mark.parametrize("case", GOOD)
def test_every_form_is_stored_alike(case):
    certificate, hosts = read(*GOOD[case])
    assert (certificate.chain, certificate.key) == (CHAIN, KEY)
    assert hosts == ("*.shop.test", "shop.test")
    assert (certificate.issuer, certificate.not_after) == ("middle", NOW + 50 * 86400)
    assert is_sound("shop.test", certificate.chain + certificate.key)


@pytest.mark.parametrize(("cause", "files"), BAD)
def test_a_refusal_names_its_cause(cause, files):
    with pytest.raises(InvalidInputError, match=cause):
        read(*files())


@pytest.mark.filterwarnings("ignore::cryptography.utils.CryptographyDeprecationWarning")
def test_a_damaged_certificate_is_refused_or_sound():
    rng, der, refused = random.Random(1), LEAF.certificate.public_bytes(DER), 0
    for at in range(len(der)):
        damaged = der[:at] + bytes([rng.randrange(256)]) + der[at + 1 :]
        try:
            certificate, _ = read(ssl.DER_cert_to_PEM_cert(damaged).encode(), KEY)
        except InvalidInputError:
            refused += 1
        else:
            assert is_sound("shop.test", certificate.chain + certificate.key)
    assert refused > len(der) / 4


@pytest.mark.parametrize("has_old_root", [False, True])
def test_a_root_that_is_also_cross_signed_gives_one_chain_in_any_order(has_old_root):
    old = made("old root")
    crossed = made("root", issuer=old, key=ROOT.key)
    given = [LEAF.pem, MIDDLE.pem, crossed.pem, *[old.pem] * has_old_root]
    chains = {read(KEY, *files)[0].chain for files in permutations([*given, ROOT.pem])}
    assert chains == {CHAIN + crossed.pem}
    with pytest.raises(InvalidInputError, match="'root' is not in the chain"):
        read(KEY, *given, made("root").pem)
