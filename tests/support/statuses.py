"""Responses of the route for the status of an operation, for ``UnixApi``."""

from typing import Any

from common.operation import OperationState, Status, to_json
from tests.support.unix_api import Answer

NO_ENDPOINT = Answer(status=404, body={"message": "page not found"})
"""The response of an older manager."""
NO_LEADER = Answer(status=503, body={"message": "no leader"})
SINCE = 1000.5


def status(state: str, reason: str = "", **fields: Any) -> dict[str, Any]:
    found = Status("", "", OperationState(state), reason, **fields)
    return to_json(found) | {"Tag": state, "Since": SINCE}
