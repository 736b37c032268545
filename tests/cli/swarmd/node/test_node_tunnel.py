"""A tunnel keeps the rights that it begins with, whatever the client sends through it."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from aiohttp import web

from cli.swarmd.local_api import LocalApi, api_runner
from cli.swarmd.node.node_tunnel import NodeTunnel
from common.access.audit import quiet
from common.access.caller import ROOT, Caller, NodeScope
from common.access.permissions import ADMIN_ONLY, ANY_ROLE, caller_of
from common.access.tunnel import preamble
from common.engine_api.application import engine_application
from common.engine_api.endpoints import LOCAL, Endpoint, restricted
from common.model.access import AccessRole, Rights
from common.protocol.byte_stream import BOUNDS, ByteStream
from tests.support.stream_pairs import stream_pair

TASKS = {f"{number:025}": True for number in range(5000)}
CI = Caller(
    name="ci", rights=Rights(role=AccessRole.DEPLOY, stacks=("shop",)), scope=NodeScope(tasks=TASKS)
)


async def describe(request):
    caller = caller_of(request)
    return web.Response(text=f"<{caller.rights.role} {len(caller.scope.tasks)}>")


class Applications:
    endpoints = (
        Endpoint("GET /open", describe, ANY_ROLE, quiet("test"), LOCAL),
        Endpoint("GET /closed", describe, ADMIN_ONLY, quiet("test"), LOCAL),
    )

    def for_tunnels(self, identify):
        endpoints = restricted(self.endpoints)
        return engine_application(endpoints, server="test", middlewares=[identify])


@asynccontextmanager
async def tunnel():
    api, runner = LocalApi(), api_runner(engine_application(Applications.endpoints, server="test"))
    await runner.setup()
    api.server = runner.server
    api.applications.set_result(Applications())
    ours, theirs = map(ByteStream, await stream_pair(BOUNDS))
    serving = asyncio.create_task(NodeTunnel(None, api.connect).serve(theirs))
    try:
        yield ours
    finally:
        ours.close()
        await serving
        await api.close()
        await runner.cleanup()


def request(path, connection="close"):
    return f"GET {path} HTTP/1.1\r\nHost: a\r\nConnection: {connection}\r\n\r\n".encode()


async def exchange(data):
    async with tunnel() as stream:
        await stream.write(data)
        answer = b""
        while piece := await stream.read():
            answer += piece
        return answer


@pytest.mark.parametrize(("caller", "expected"), [(ROOT, b"<admin 0>"), (CI, b"<deploy 5000>")])
async def test_rights_reach_the_handler(caller, expected):
    assert (await exchange(preamble(caller) + request("/open"))).endswith(expected)


@pytest.mark.parametrize("first", ["/open", "/v0.1/open", "/nothing"])
async def test_a_second_request_has_no_more_rights(first):
    answer = await exchange(preamble(CI) + request(first, "Upgrade") + request("/closed"))
    assert b"403 Forbidden" in answer
    assert b"<admin" not in answer


async def test_a_damaged_preamble_closes_the_tunnel():
    async with tunnel() as stream:
        await stream.write(b"\0\0\0\3abc" + request("/closed"))
        with pytest.raises(Exception, match="connection to the other node was lost"):
            await stream.read()
