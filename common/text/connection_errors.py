"""Why another server cannot be reached, in words for users: libraries name objects of Python and whole URLs."""

import os
import ssl

import aiohttp


def reason_of(error: BaseException) -> str:
    """The reason alone, such as "Connection refused"; the caller names the server."""
    text = str(error)
    match error:
        case aiohttp.ClientConnectorCertificateError():
            text = reason_of(error.certificate_error)
        case ssl.SSLCertVerificationError(verify_message=reason):
            text = f"certificate verification failed: {reason}"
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
