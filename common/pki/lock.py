"""The unlock key of managers (autolock), in Docker's format, and encryption with it.

``SWMKEY-1-<base64 of 32 bytes, unpadded>``. The key is random and not a password, so it needs no slow key derivation:
each use has its own key, derived with HKDF-SHA256. ``cryptography`` is imported only when it is used.
"""

import base64
import binascii
import hmac
import os
from typing import Final

from typing_extensions import override

from common.errors import InvalidInputError

PREFIX: Final = "SWMKEY-1-"
KEY_BYTES: Final = 32
KEY_CHARACTERS_MAX: Final = 128
"""Longer input is rejected at once; a key has 52 characters."""
INVALID_KEY: Final = "invalid key string"
"""Docker's words."""
_SALT_BYTES: Final = 32
_NONCE_BYTES: Final = 12
_SEALING, _PASSPHRASE, _WITHIN = b"swarmd sealing", b"swarmd passphrase", b"swarmd within"


class WrongKeyError(Exception):
    """The data was encrypted with another key, or is damaged."""


class Lock:
    """An unlock key. Only ``text`` reveals it."""

    __slots__ = ("_key",)

    def __init__(self, key: bytes) -> None:
        if len(key) != KEY_BYTES:
            raise ValueError(f"a key must be {KEY_BYTES} bytes, not {len(key)}")
        self._key = key

    @classmethod
    def new(cls) -> "Lock":
        """A new random key."""
        return cls(os.urandom(KEY_BYTES))

    @classmethod
    def parse(cls, text: str) -> "Lock":
        """Parses a key.

        Raises:
            InvalidInputError: it is invalid; the message does not contain it.
        """
        text = text.strip()
        if len(text) > KEY_CHARACTERS_MAX or not text.startswith(PREFIX):
            raise InvalidInputError(INVALID_KEY)
        digits = text.removeprefix(PREFIX)
        try:
            key = base64.b64decode(digits + "=" * (-len(digits) % 4), validate=True)
        except (binascii.Error, ValueError):
            raise InvalidInputError(INVALID_KEY) from None
        if len(key) != KEY_BYTES or not hmac.compare_digest(_digits(key), digits):
            raise InvalidInputError(INVALID_KEY)
        return cls(key)

    @property
    def text(self) -> str:
        """The key as users see it."""
        return PREFIX + _digits(self._key)

    @property
    def passphrase(self) -> bytes:
        """A derived passphrase for private keys in PEM."""
        return base64.b64encode(self._derived(b"", _PASSPHRASE, KEY_BYTES))

    def within(self) -> "Lock":
        """A lock with a key derived from this one."""
        return Lock(self._derived(b"", _WITHIN, KEY_BYTES))

    def seal(self, data: bytes) -> bytes:
        """Encrypts data with AES-256-GCM and a one-time key."""
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # noqa: PLC0415 - slow to load

        salt = os.urandom(_SALT_BYTES)
        key, nonce = self._sealing(salt)
        return salt + AESGCM(key).encrypt(nonce, data, _SEALING)

    def open(self, sealed: bytes) -> bytes:
        """Decrypts data.

        Raises:
            WrongKeyError: it was encrypted with another key.
        """
        from cryptography.exceptions import InvalidTag  # noqa: PLC0415 - slow to load
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # noqa: PLC0415

        key, nonce = self._sealing(sealed[:_SALT_BYTES])
        try:
            return AESGCM(key).decrypt(nonce, sealed[_SALT_BYTES:], _SEALING)
        except InvalidTag:
            raise WrongKeyError from None

    def _sealing(self, salt: bytes) -> tuple[bytes, bytes]:
        derived = self._derived(salt, _SEALING, KEY_BYTES + _NONCE_BYTES)
        return derived[:KEY_BYTES], derived[KEY_BYTES:]

    def _derived(self, salt: bytes, purpose: bytes, size: int) -> bytes:
        from cryptography.hazmat.primitives.hashes import SHA256  # noqa: PLC0415 - slow to load
        from cryptography.hazmat.primitives.kdf.hkdf import HKDF  # noqa: PLC0415

        return HKDF(algorithm=SHA256(), length=size, salt=salt, info=purpose).derive(self._key)

    @override
    def __eq__(self, other: object) -> bool:
        return isinstance(other, Lock) and hmac.compare_digest(self._key, other._key)

    @override
    def __hash__(self) -> int:
        raise TypeError("a lock is not hashable: the hash would reveal the key")

    @override
    def __repr__(self) -> str:
        return "Lock()"


def _digits(key: bytes) -> str:
    return base64.b64encode(key).decode().rstrip("=")
