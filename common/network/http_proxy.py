"""Selects the HTTP proxy for a manager's own requests: to identity issuers, and to the webhook."""

import urllib.request

from yarl import URL

from common.network.addresses import is_loopback


def proxy_for(url: URL) -> str | None:
    """The proxy that ``HTTPS_PROXY`` and ``NO_PROXY`` select. aiohttp's ``trust_env`` would also send ~/.netrc."""
    proxy = urllib.request.getproxies().get(url.scheme)
    if not proxy or is_loopback(url.host or "") or urllib.request.proxy_bypass(url.authority):
        return None
    return proxy if "://" in proxy else f"http://{proxy}"
