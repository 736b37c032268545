"""One-time login codes, and the session tokens that pages get for them."""

import hashlib
import secrets
from collections import deque
from typing import Final

from common.cache import BoundedCache
from common.system.clock import Clock

CODE_SECONDS: Final = 600.0
CODES_MAX: Final = 16
SESSIONS_MAX: Final = 64
"""A further code or session replaces the oldest one."""


class Sessions:
    """Keeps only hashes, so the time of a lookup says nothing about a secret."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._codes = BoundedCache[bytes, float](CODES_MAX)
        """When each one expires."""
        self._tokens: deque[bytes] = deque(maxlen=SESSIONS_MAX)

    def new_code(self) -> str:
        """A code for one login."""
        code = secrets.token_hex(16)
        self._codes[_hash(code)] = self._clock.now() + CODE_SECONDS
        return code

    def log_in(self, code: str) -> str | None:
        """The token of a new session; None if the code is unknown, used or expired."""
        expires_at = self._codes.pop(_hash(code), None)
        if expires_at is None or self._clock.now() >= expires_at:
            return None
        token = secrets.token_hex(32)
        self._tokens.append(_hash(token))
        return token

    def is_valid(self, token: str) -> bool:
        """Whether the token is that of a session."""
        return _hash(token) in self._tokens


def _hash(secret: str) -> bytes:
    return hashlib.sha256(secret.encode(errors="replace")).digest()
