"""What an order needs of a challenge type."""

from contextlib import AbstractAsyncContextManager
from typing import NamedTuple, Protocol


class Challenge(NamedTuple):
    """A CA's demand for proof."""

    token: str
    validation: str
    """The body of the HTTP response, or the value of the TXT record."""


class Solver(Protocol):
    """Proves control of one host name."""

    @property
    def type(self) -> str:
        """``http-01`` or ``dns-01``."""

    def published(self, challenge: Challenge) -> AbstractAsyncContextManager[None]:
        """Enters once the CA can see the response, and withdraws it on exit; raises ``AcmeError``."""
