"""Gets the identity token of the CI job in which swarmctl runs. No error quotes a token."""

import http.client
import json
import re
import sys
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable, Mapping
from typing import Final

from cli.swarmctl.errors import failure
from common.pki.web_tls import client_context

TOKEN_VARIABLE: Final = "SWARM_ID_TOKEN"  # noqa: S105 - its name
GITHUB_URL: Final = "ACTIONS_ID_TOKEN_REQUEST_URL"
GITHUB_BEARER: Final = "ACTIONS_ID_TOKEN_REQUEST_TOKEN"
TOKEN_BYTES_MAX: Final = 24 * 1024
REQUEST_SECONDS_MAX: Final = 30.0
_JWT: Final = re.compile(r"[\w-]+\.[\w-]+\.[\w-]*", re.ASCII)
_SECURE_URL: Final = re.compile(r"https://|http://(127\.0\.0\.1|localhost|\[::1\])(:[0-9]+)?/")


def token_source(
    environment: Mapping[str, str], audience: str, *, from_stdin: bool
) -> Callable[[], str]:
    """A function that returns the job's token; on GitHub, a new one at each call."""
    if from_stdin:
        piped = _checked(sys.stdin.read(TOKEN_BYTES_MAX + 1), "STDIN")
        return lambda: piped
    if environment.get(TOKEN_VARIABLE):
        given = _checked(environment[TOKEN_VARIABLE], TOKEN_VARIABLE)
        return lambda: given
    url, bearer = environment.get(GITHUB_URL), environment.get(GITHUB_BEARER)
    if not (url and bearer):
        raise failure(
            "this job has no identity token. On GitHub Actions, give it the permission `id-token: write`. "
            f"On GitLab, add {TOKEN_VARIABLE} to its `id_tokens`, with `aud: {audience or 'AUDIENCE'}`"
        )
    if not audience:
        raise failure(
            "the connection file names no audience: write it with `swarmctl access trust export`"
        )
    return lambda: _checked(_from_github(url, bearer, audience), "GitHub's response")


def _checked(text: str, source: str) -> str:
    if len(text) > TOKEN_BYTES_MAX or not _JWT.fullmatch(text.strip()):
        raise failure(f"{source} does not contain an identity token (a JWT)")
    return text.strip()


def _from_github(url: str, bearer: str, audience: str) -> str:
    if not _SECURE_URL.match(url):
        raise failure(f"{GITHUB_URL} must be an https:// URL")
    query = ("&" if "?" in url else "?") + urllib.parse.urlencode({"audience": audience})
    try:
        request = urllib.request.Request(url + query)  # noqa: S310 - its scheme was checked
        request.add_unredirected_header("Authorization", f"Bearer {bearer}")
        with urllib.request.urlopen(  # noqa: S310
            request, timeout=REQUEST_SECONDS_MAX, context=client_context()
        ) as response:
            return str(json.loads(response.read(2 * TOKEN_BYTES_MAX))["value"])
    except urllib.error.HTTPError as error:
        error.close()
        reason = f"status {error.code}"
    except OSError as error:
        reason = str(getattr(error, "reason", error))
    except (http.client.HTTPException, ValueError, LookupError, TypeError):
        reason = "invalid request or response"
    raise failure(f"cannot get an identity token from GitHub: {reason}")
