"""A path finds the same endpoint with and without an API version."""

import pytest
from aiohttp import web

from common.engine_api.http import json_response
from tests.support.api_client import api_client

ENDPOINTS = ("GET /things/{id:.+}", "GET /things", "GET /things/", "POST /things/create")
CASES = {
    "GET /things": "GET /things",
    "GET /things/": "GET /things/",
    "POST /things/create": "POST /things/create",
    "GET /things/create": "GET /things/{id:.+}",
    "DELETE /things/create": {"message": "page not found"},
}


def _endpoint(text: str) -> web.RouteDef:
    async def answer(_request: web.Request) -> web.Response:
        return json_response(text)

    method, path = text.split()
    return web.route(method, path, answer)


@pytest.mark.parametrize("version", ["", "/v1.41"])
async def test_a_version_changes_no_endpoint(version):
    found = {}
    async with api_client(map(_endpoint, ENDPOINTS)) as client:
        for case in CASES:
            method, path = case.split()
            found[case] = await (await client.request(method, version + path)).json()
    assert found == CASES
