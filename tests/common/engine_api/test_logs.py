"""How log lines travel: framed or raw, with times and details when asked for."""

import pytest
from aiohttp import web
from aiohttp.test_utils import make_mocked_request

from common.engine_api.logs import STDERR, STDOUT, SYSTEM_ERROR, LogResponse, frame, log_options
from tests.support.api_client import api_client

AT = 1_700_000_000_500_000_001
TIME = b"2023-11-14T22:13:20.500000001Z "
DETAILS = {"b": "x y", "a": "1"}


def _endpoints(*, tty: bool) -> list[web.RouteDef]:
    async def logs(request: web.Request) -> web.StreamResponse:
        options = log_options(request)
        answer = await LogResponse.begin(request, options, tty=tty)
        await answer.line("stdout", AT, b"hello\n", DETAILS)
        await answer.line("stderr", AT, b"oops\n")
        await answer.fault("node n1 is gone")
        return await answer.end()

    return [web.get("/logs", logs)]


FAULT = b"Error grabbing logs: node n1 is gone\n"
CASES = {
    "framed": (
        False,
        "",
        frame(STDOUT, b"hello\n") + frame(STDERR, b"oops\n") + frame(SYSTEM_ERROR, FAULT),
    ),
    "raw, for a terminal": (True, "", b"hello\noops\n" + FAULT),
    "with times": (True, "&timestamps=1", TIME + b"hello\n" + TIME + b"oops\n" + FAULT),
    "with details": (True, "&details=1", b"a=1,b=x+y hello\n oops\n" + FAULT),
    "the time before the details": (
        True,
        "&details=1&timestamps=1",
        TIME + b"a=1,b=x+y hello\n" + TIME + b" oops\n" + FAULT,
    ),
}
TYPES = {
    "/v1.41/logs": "application/vnd.docker.raw-stream",
    "/v1.42/logs": "application/vnd.docker.multiplexed-stream",
}
REFUSED = {
    "no stream": ("", "Bad parameters: you must choose at least one stream"),
    "a time that is none": ("stdout=1&since=soon", "invalid value 'soon' for parameter since"),
}
TAILS = {"7": 7, "0": 0, "": -1, "all": -1, "-1": -1, "-5": -1, "ten": -1, "9" * 5000: -1}


@pytest.mark.parametrize(("tty", "query", "expected"), CASES.values(), ids=CASES)
async def test_writes(query: str, expected: bytes, *, tty: bool) -> None:
    async with api_client(_endpoints(tty=tty)) as client:
        answer = await client.get("/logs?stdout=1" + query)
        assert await answer.read() == expected


@pytest.mark.parametrize(("path", "expected"), TYPES.items())
async def test_names_the_multiplexed_type_to_clients_that_know_it(path: str, expected: str) -> None:
    async with api_client(_endpoints(tty=False)) as client:
        answer = await client.get(path + "?stderr=1")
        assert answer.headers["Content-Type"] == expected


@pytest.mark.parametrize(("text", "expected"), TAILS.items(), ids=lambda value: str(value)[:5])
def test_a_tail_that_is_no_number_or_below_zero_means_all(text: str, expected: int) -> None:
    request = make_mocked_request("GET", f"/logs?stdout=1&tail={text}")
    assert log_options(request).tail == expected


@pytest.mark.parametrize(("query", "expected"), REFUSED.values(), ids=REFUSED)
async def test_refuses(query: str, expected: str) -> None:
    async with api_client(_endpoints(tty=False)) as client:
        answer = await client.get("/logs?" + query)
        assert answer.status == 400
        assert (await answer.json())["message"].startswith(expected)
