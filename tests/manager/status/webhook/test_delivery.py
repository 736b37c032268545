"""How a message reaches its receiver."""

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from common.errors import UnavailableError
from manager.status.webhook.delivery import deliver
from tests.support.web_certificates import WebAuthority


async def test_a_tls_proxy_for_plain_http_is_verified_with_the_systems_cas(tmp_path, monkeypatch):
    """The daemon leaves aiohttp's default context without CAs."""
    authority, asked = WebAuthority(tmp_path), []

    async def accept(request):
        asked.append(request.host)
        return web.Response()

    proxy = RawTestServer(accept)
    await proxy.start_server(ssl=authority.serving("localhost"))
    async with proxy:
        monkeypatch.setenv("http_proxy", f"https://localhost:{proxy.port}")
        with pytest.raises(UnavailableError, match="certificate"):
            await deliver("http://hooks.test/swarm", None)
        monkeypatch.setenv("SSL_CERT_FILE", str(authority.file))
        await deliver("http://hooks.test/swarm", None)
    assert asked == ["hooks.test"]
