"""Why a connection failed, as users read it."""

import errno
import socket
import ssl

import aiohttp
import pytest

from common.errors import UnavailableError
from common.text.connection_errors import reason_of


def certificate_error(text, code=1):
    error = ssl.SSLCertVerificationError(1, "[SSL: CERTIFICATE_VERIFY_FAILED] (_ssl.c:1)")
    error.verify_message, error.verify_code = text, code
    return error


REASONS = {
    "refused, in asyncio's words": (
        ConnectionRefusedError(errno.ECONNREFUSED, "Connect call failed ('10.0.0.1', 7946)"),
        "Connection refused",
    ),
    "a name that nobody knows": (
        socket.gaierror(socket.EAI_NONAME, "Name or service not known"),
        "Name or service not known",
    ),
    "a certificate": (certificate_error("expired"), "certificate verification failed: expired"),
    "a date": (
        certificate_error("not yet valid", 9),
        "certificate verification failed: not yet valid (check the clocks of both hosts)",
    ),
    "no TLS": (ssl.SSLError(1, "wrong version number"), "wrong version number"),
    "too late": (TimeoutError(), "no answer"),
    "an address with a password": (
        aiohttp.InvalidURL("http://a:b@c:x/"),
        "invalid address",
    ),
    "cut off": (aiohttp.ServerDisconnectedError(), "Server disconnected"),
    "our own words": (UnavailableError("no manager is known"), "no manager is known"),
    "no words": (ConnectionResetError(), "ConnectionResetError"),
}


@pytest.mark.parametrize(("error", "says"), REASONS.values(), ids=REASONS)
def test_a_reason_names_no_object_of_python(error, says):
    assert reason_of(error) == says


async def test_aiohttp_names_the_server_but_the_reason_does_not():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"https://127.0.0.1:{closed.getsockname()[1]}/blobs"
        async with aiohttp.ClientSession() as session:
            with pytest.raises(aiohttp.ClientConnectorError) as caught:
                await session.get(url)
    assert reason_of(caught.value) == "Connection refused"
