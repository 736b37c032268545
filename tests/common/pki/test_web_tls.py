"""A CA without key usage and key identifiers is accepted, also with the defaults of Python 3.13."""

import contextlib
import ssl

import pytest

from common.pki.web_tls import client_context
from tests.support.web_certificates import WebAuthority


@pytest.fixture
def authority(tmp_path, monkeypatch):
    create = ssl.create_default_context

    def strict(*arguments, **options):
        context = create(*arguments, **options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", strict)
    return WebAuthority(tmp_path)


def handshake(context, server_context, name):
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(down, up, server_hostname=name)
    for side in (client, server_context.wrap_bio(up, down, server_side=True)):
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()
    client.do_handshake()
    return client.getpeercert()["subjectAltName"]


def test_a_minimal_ca_is_accepted(authority):
    context = client_context(cafile=str(authority.file))
    assert handshake(context, authority.serving("a.test"), "a.test") == (("DNS", "a.test"),)


def test_another_name_or_ca_is_refused(authority, tmp_path_factory):
    context = client_context(cadata=authority.file.read_text())
    other = WebAuthority(tmp_path_factory.mktemp("other"))
    for server in (authority.serving("b.test"), other.serving("a.test")):
        with pytest.raises(ssl.SSLCertVerificationError):
            handshake(context, server, "a.test")
