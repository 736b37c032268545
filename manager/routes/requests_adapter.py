"""Makes ``requests`` use swarmd's TLS context, for the ACME client and the DNS providers."""

import ssl
from typing import Any

from requests.adapters import HTTPAdapter
from typing_extensions import override


class ContextAdapter(HTTPAdapter):
    """Trusts the CAs of our TLS context, and not those that ``requests`` brings."""

    def __init__(self, context: ssl.SSLContext) -> None:
        super().__init__()
        self._context = context

    @override
    def build_connection_pool_key_attributes(self, *args: Any, **kwargs: Any) -> Any:
        host, _ = super().build_connection_pool_key_attributes(*args, **kwargs)
        return host, {"ssl_context": self._context, "cert_reqs": "CERT_REQUIRED"}

    @override
    def cert_verify(self, *args: Any, **kwargs: Any) -> None:
        """Would add the bundle of ``requests`` to the context."""

    @override
    def close(self) -> None:
        """urllib3 would leave the connections to the garbage collector."""
        for pools in (one.pools for one in (self.poolmanager, *self.proxy_manager.values())):
            for key in pools.keys():  # noqa: SIM118 - it cannot be iterated
                pools[key].close()
        super().close()
