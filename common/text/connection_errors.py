"""Why another server cannot be reached, in words for users: libraries name objects of Python and whole URLs."""

import os
import ssl
from typing import Final

import aiohttp

_OUT_OF_DATE: Final = (9, 10)
"""OpenSSL's codes for a certificate that is not yet valid, or has expired."""


def reason_of(error: BaseException) -> str:
    """The reason alone, such as "Connection refused"; the caller names the server."""
    text = str(error)
    match error:
        case aiohttp.ClientConnectorCertificateError():
            text = reason_of(error.certificate_error)
        case ssl.SSLCertVerificationError(verify_message=reason):
            text = f"certificate verification failed: {reason}"
            if getattr(error, "verify_code", 0) in _OUT_OF_DATE:
                text += " (check the clocks of both hosts)"
        case TimeoutError():
            text = "no answer"
        case aiohttp.InvalidURL():
            text = "invalid address"
        case OSError(errno=int(number)) if number > 0 and not isinstance(error, ssl.SSLError):
            text = os.strerror(number)
        case OSError(strerror=str(reason)):
            text = reason
        case _:
            pass
    return text or type(error).__name__
