"""An audit record, and its line of JSON."""

from collections.abc import Mapping
from enum import StrEnum
from functools import lru_cache
from itertools import islice
from json.encoder import encode_basestring_ascii as _quoted
from typing import Final, NamedTuple

from common.model.engine_json import NANOSECONDS, in_nanoseconds, rfc3339

FIELD_CHARACTERS_MAX: Final = 256
CLAIMS_MAX: Final = 16
REFUSALS: Final = frozenset({401, 403, 429})
FIRST_ERROR_STATUS: Final = 400
LINE_START: Final = b'{"Time":"'
"""The time follows it in a fixed width, so lines sort by time."""


class Result(StrEnum):
    """The outcome of a request."""

    OK = "ok"
    STARTED = "started"
    FAILED = "failed"
    REFUSED = "refused"
    UNKNOWN = "unknown"
    """It was cancelled or lost its connection, and may have taken effect."""


class Client(NamedTuple):
    """The sender of a request."""

    who: str
    source: str
    credential_id: str = ""
    claims: Mapping[str, str] | None = None


class Record(NamedTuple):
    """Its texts are ``bounded``."""

    at: float
    client: Client
    action: str
    result: Result
    status: int = 0
    """0 if there was no response yet."""
    object: str = ""
    object_id: str = ""
    version: int = 0
    node: str = ""
    """The node that the request was forwarded to."""
    detail: str = ""


def result_of(status: int) -> Result:
    """The outcome that a status code stands for."""
    if status < FIRST_ERROR_STATUS:
        return Result.OK
    return Result.REFUSED if status in REFUSALS else Result.FAILED


def bounded(text: str) -> str:
    """The text cut to the size of a field, with ``?`` for each character that is not printable."""
    if len(text) > FIELD_CHARACTERS_MAX:
        text = text[: FIELD_CHARACTERS_MAX - 3] + "..."
    return text if text.isprintable() else "".join(c if c.isprintable() else "?" for c in text)


def line_of(record: Record) -> bytes:
    """The record as it is stored, without empty optional fields. Formatting is faster than ``json.dumps``."""
    at, client, action, result, status, name, object_id, version, node, detail = record
    seconds, nanoseconds = divmod(in_nanoseconds(at), NANOSECONDS)
    line = (
        f'{{"Time":"{_whole_seconds(seconds)}.{nanoseconds:09d}Z","Who":{_quoted(client.who)},'
        f'"Source":{_quoted(client.source)},"Action":{_quoted(action)},"Object":{_quoted(name)},'
        f'"Status":{status:d},"Result":{_quoted(result)}'
    )
    if object_id:
        line += f',"ObjectID":{_quoted(object_id)}'
    if version:
        line += f',"Version":{version:d}'
    if node:
        line += f',"Node":{_quoted(node)}'
    if detail:
        line += f',"Detail":{_quoted(detail)}'
    if client.credential_id:
        line += f',"CredentialID":{_quoted(client.credential_id)}'
    if client.claims:
        claims = islice(client.claims.items(), CLAIMS_MAX)
        pairs = (f"{_quoted(bounded(key))}:{_quoted(bounded(text))}" for key, text in claims)
        line += f',"Claims":{{{",".join(pairs)}}}'
    return f"{line}}}\n".encode()


@lru_cache(maxsize=1)
def _whole_seconds(seconds: int) -> str:
    return rfc3339(seconds).partition(".")[0]
