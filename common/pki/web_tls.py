"""TLS client contexts for servers with ordinary certificates: registries, issuers, downloads, the Engine API."""

import os
import ssl
from collections.abc import Iterator
from contextlib import contextmanager

_CA_FILE_VARIABLE = "SSL_CERT_FILE"


def client_context(*, cafile: str | None = None, cadata: str | None = None) -> ssl.SSLContext:
    """Verifies the chain and the host name, against these CAs or else the system's.

    Since 3.13, Python also enforces the certificate profile of RFC 5280, which a CA from a plain
    ``openssl req -x509`` does not meet. Docker accepts such a CA, so that check is turned off.
    """
    context = ssl.create_default_context(cafile=cafile, cadata=cadata)  # noqa: TID251 - the one use
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


@contextmanager
def without_system_bundle() -> Iterator[None]:
    """TLS contexts that are created meanwhile do not read the system's CA bundle. Use it before any thread starts."""
    configured = os.environ.get(_CA_FILE_VARIABLE)
    os.environ[_CA_FILE_VARIABLE] = os.devnull
    try:
        yield
    finally:
        if configured is None:
            del os.environ[_CA_FILE_VARIABLE]
        else:
            os.environ[_CA_FILE_VARIABLE] = configured
