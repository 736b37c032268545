"""An audit record, and its line of JSON."""

import json
from collections.abc import Mapping
from enum import StrEnum
from itertools import islice
from typing import Final, NamedTuple

from common.model.engine_json import rfc3339

FIELD_CHARACTERS_MAX: Final = 256
CLAIMS_MAX: Final = 16
REFUSALS: Final = frozenset({401, 403, 429})
FIRST_ERROR_STATUS: Final = 400
LINE_START: Final = b'{"Time":"'
"""The time follows it in a fixed width, so lines sort by time."""
_ENCODER: Final = json.JSONEncoder(separators=(",", ":"), check_circular=False)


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
    """The record as it is stored. Optional fields are omitted if they are empty."""
    client = record.client
    fields: dict[str, object] = {
        "Time": rfc3339(record.at),
        "Who": client.who,
        "Source": client.source,
        "Action": record.action,
        "Object": record.object,
        "Status": record.status,
        "Result": record.result,
    }
    claims = client.claims and islice(client.claims.items(), CLAIMS_MAX)
    optional = {
        "ObjectID": record.object_id,
        "Version": record.version,
        "Node": record.node,
        "Detail": record.detail,
        "CredentialID": client.credential_id,
        "Claims": claims and {bounded(name): bounded(text) for name, text in claims},
    }
    fields |= {key: value for key, value in optional.items() if value}
    return f"{_ENCODER.encode(fields)}\n".encode()
