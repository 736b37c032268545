"""Validates storage locations and their environment variables. Pure.

restic runs as root on every node, so neither may make it run a command.
"""

import json
import re
from collections.abc import Iterator, Mapping
from typing import Final
from urllib.parse import quote, unquote

from common.errors import InvalidInputError
from common.text.assignments import QUOTED, decode_text, parse_value

LOCATION_CHARS_MAX: Final = 1024
ENVIRONMENT_BYTES_MAX: Final = 32 * 1024
_NAMES: Final = """
    AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY AWS_SESSION_TOKEN AWS_DEFAULT_REGION AWS_REGION
    AZURE_ACCOUNT_NAME AZURE_ACCOUNT_KEY AZURE_ACCOUNT_SAS AZURE_ENDPOINT_SUFFIX
    B2_ACCOUNT_ID B2_ACCOUNT_KEY
    GOOGLE_PROJECT_ID GOOGLE_APPLICATION_CREDENTIALS GOOGLE_ACCESS_TOKEN GOOGLE_SERVICE_ACCOUNT_KEY
    RESTIC_REST_USERNAME RESTIC_REST_PASSWORD RESTIC_COMPRESSION RESTIC_PACK_SIZE
    SSL_CERT_FILE SSL_CERT_DIR HTTP_PROXY HTTPS_PROXY NO_PROXY http_proxy https_proxy no_proxy
"""
ALLOWED_VARIABLES: Final = frozenset(_NAMES.split())
GOOGLE_KEY: Final = "GOOGLE_SERVICE_ACCOUNT_KEY"
"""The content of a key file. Under Google's name, older nodes would take it for a path, and quote it in errors."""
_GOOGLE_KEY_PATH: Final = "GOOGLE_APPLICATION_CREDENTIALS"
_SECRET_VARIABLE: Final = re.compile(r"KEY$|TOKEN|PASSWORD|SAS")
_CREDENTIALS: Final = {
    "s3": (("AWS_ACCESS_KEY_ID",), ("AWS_SECRET_ACCESS_KEY",)),
    "b2": (("B2_ACCOUNT_ID",), ("B2_ACCOUNT_KEY",)),
    "azure": (("AZURE_ACCOUNT_NAME",), ("AZURE_ACCOUNT_KEY", "AZURE_ACCOUNT_SAS")),
    "gs": ((GOOGLE_KEY, _GOOGLE_KEY_PATH, "GOOGLE_ACCESS_TOKEN"),),
}
"""One variable of each group is required. Without them restic would look for the host's own cloud identity."""
_BUCKET: Final = r"[A-Za-z0-9][A-Za-z0-9_.-]{2,}"
_FORMS: Final = {
    "s3": (rf"(https?://)?[^/\s@]+/{_BUCKET}(/[^\s?#]*)?", "s3:https://HOST/BUCKET[/PATH]"),
    "rest": (r"https?://[^/\s]+(/[^\s?#]*)?", "rest:https://HOST[/PATH]"),
    "b2": (rf"{_BUCKET}(:\S*)?", "b2:BUCKET[:PATH]"),
    "azure": (rf"{_BUCKET}(:/\S*)?", "azure:CONTAINER[:/PATH]"),
    "gs": (rf"{_BUCKET}(:/\S*)?", "gs:BUCKET[:/PATH]"),
}
_URL_PASSWORD: Final = re.compile(r"(://[^/\s:@\[]*:)((?!\d+/)\S*)@")
"""Also matches a password with an unescaped slash, as base64 has them, but not a port and a path."""
QUOTING_HINT: Final = 'quote the value: NAME="a #b" keeps the #, and NAME="a" #b has a comment'
_NEEDS_ESCAPE: Final = re.compile(r"[/?#]|%(?![0-9A-Fa-f]{2})")


def parse_location(text: str) -> str:
    """A valid location: an absolute directory, or the address of an object store or REST server."""
    location = text.strip()
    if location.startswith("local:"):
        location = location.removeprefix("local:")
    if len(location) > LOCATION_CHARS_MAX or not location.isprintable():
        raise InvalidInputError("invalid repository: it is too long or has control characters")
    scheme, _, rest = location.partition(":")
    if scheme in _FORMS:
        pattern, form = _FORMS[scheme]
        if (match := _URL_PASSWORD.search(location)) and _NEEDS_ESCAPE.search(match[2]):
            raise InvalidInputError(  # restic's message would quote a part of the password
                f"invalid repository {public_location(location)!r}",
                hint="percent-encode the password, or set RESTIC_REST_USERNAME and RESTIC_REST_PASSWORD",
            )
        if not re.fullmatch(pattern, rest):
            hint = "" if scheme == "rest" else "; a bucket name has at least 3 characters"
            raise InvalidInputError(
                f"invalid repository {public_location(location)!r}", hint=f"expected {form}{hint}"
            )
    elif not location.startswith("/") or not location.strip("/"):
        raise InvalidInputError(
            f"unsupported repository {public_location(location)!r}",
            hint="use s3:, rest:, b2:, azure:, gs: or an absolute directory that all nodes share",
        )
    return location


def public_location(location: str) -> str:
    """The location without the password of its URL."""
    return _URL_PASSWORD.sub(r"\1***@", location)


def with_credentials(location: str, environment: Mapping[str, str]) -> str:
    """The location with the credentials of a REST server in its URL: restic 0.14 ignores their variables."""
    user, password = (environment.get(f"RESTIC_REST_{key}", "") for key in ("USERNAME", "PASSWORD"))
    if not (user and re.match(r"rest:https?://[^/@]+(/|$)", location)):
        return location
    return location.replace("://", f"://{quote(user, safe='')}:{quote(password, safe='')}@", 1)


def parse_environment(data: bytes, *, has_comments: bool = True) -> dict[str, str]:
    """The variables in a file or secret with lines of ``NAME=value``, or with the key file of a Google service account.

    Without ``has_comments``, a value ends at the end of its line, as in release 0.2.0. Errors never quote the content.
    """
    text = _decoded(data)
    if text.lstrip().startswith("{"):
        _check_google_key(text)
        return {GOOGLE_KEY: text}
    read = parse_value if has_comments else _whole_value
    variables = {name: read(value) for _, name, value in _assignments(text)}
    if variables.get(_GOOGLE_KEY_PATH, "").startswith("{"):
        variables[GOOGLE_KEY] = variables.pop(_GOOGLE_KEY_PATH)
    _check_variables(variables)
    return variables


def ambiguous_lines(data: bytes) -> list[int]:
    """The numbers of the lines in which a ``#`` may be part of the value. After the closing quote, it cannot be."""
    text = _decoded(data)
    return [
        number
        for number, _, value in (() if text.lstrip().startswith("{") else _assignments(text))
        if parse_value(value) != _whole_value(value)
        and (_is_quoted(value.lstrip()) or not QUOTED.fullmatch(value.lstrip()))
    ]


def _decoded(data: bytes) -> str:
    return decode_text(data, "the storage environment", ENVIRONMENT_BYTES_MAX)


def _assignments(text: str) -> Iterator[tuple[int, str, str]]:
    """The number of each line that sets a variable, the name, and the text after the equals sign."""
    for number, line in enumerate(map(str.strip, text.splitlines()), 1):
        if not line or line.startswith("#"):
            continue
        match = re.fullmatch(r"(?:export\s+)?([A-Z][A-Z0-9_]*|[a-z]+_proxy)\s*=([^\0]*)", line)
        if match is None:
            raise InvalidInputError(f"line {number} of the storage environment is not NAME=value")
        yield number, match[1], match[2]


def _whole_value(text: str) -> str:
    value = text.lstrip()
    return value[1:-1] if _is_quoted(value) else value


def _is_quoted(value: str) -> bool:
    return len(value) > 1 and value[0] == value[-1] and value[0] in "'\""


def check_storage(location: str, environment: Mapping[str, str]) -> None:
    """Refuses an unsupported location or variable, and missing credentials."""
    scheme = parse_location(location).partition(":")[0]
    _check_variables(environment)
    for names in _CREDENTIALS.get(scheme, ()):
        if not any(environment.get(name) for name in names):
            raise InvalidInputError(
                f"a repository of type {scheme} needs {' or '.join(names)}",
                hint="add it to the storage environment as a line NAME=value",
            )


def split_secret_files(environment: Mapping[str, str]) -> tuple[dict[str, str], dict[str, str]]:
    """The variables that restic gets as they are, and the content of the files that others must name."""
    variables = dict(environment)
    key = variables.pop(GOOGLE_KEY, "")
    return variables, {_GOOGLE_KEY_PATH: key} if key else {}


def secrets_in(location: str, environment: Mapping[str, str]) -> Iterator[str]:
    """The values that must not appear in messages."""
    yield from (value for name, value in environment.items() if _SECRET_VARIABLE.search(name))
    for text in (with_credentials(location, environment), *environment.values()):
        for match in _URL_PASSWORD.finditer(text):
            yield from (match[2], unquote(match[2]))


def _check_google_key(text: str) -> None:
    """Other types of Google credentials make restic read files, query a metadata server or run a program."""
    try:
        key = json.loads(text)
    except (ValueError, RecursionError):
        key = None
    if not (isinstance(key, dict) and _is_service_account(key)):
        raise InvalidInputError(
            "the JSON in the storage environment is not the key of a Google service account",
            hint="create one with `gcloud iam service-accounts keys create`",
        )


def _is_service_account(key: Mapping[str, object]) -> bool:
    # Go matches field names without regard to case.
    types = [value for name, value in key.items() if name.lower() == "type"]
    return types == ["service_account"] and bool(key.get("private_key"))


def _check_variables(environment: Mapping[str, str]) -> None:
    if environment.get(GOOGLE_KEY):
        _check_google_key(environment[GOOGLE_KEY])
    for name in environment:
        if name not in ALLOWED_VARIABLES:
            raise InvalidInputError(
                f"the storage environment must not set {name[:64]}",
                hint=f"allowed: {', '.join(sorted(filter(str.isupper, ALLOWED_VARIABLES)))}",
            )
