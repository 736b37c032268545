"""Encryption at rest of the log and the snapshots, with a key of this manager alone.

AES-256-GCM. Every file has a random salt of its own, from which, the manager's key and the file's header its key is
derived (HKDF-SHA256), so a file is of use only under its own header. Within a file each sealing has a number of its
own, which is its nonce: no nonce is ever used twice with one key, because a process writes only to files it created.
"""

import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

KEY_BYTES: Final = 32
SALT_BYTES: Final = 16
MARK_BYTES: Final = 8
PROOF_BYTES: Final = 8
TAG_BYTES: Final = 16
"""The overhead of encryption in bytes."""
SEALED_PREFIXES: Final = ("log-", "snapshot-")
"""The name prefixes of the encrypted files beside the key."""


class SealBrokenError(Exception):
    """Decryption failed: the data is damaged, or encrypted with another key."""


@dataclass(frozen=True, slots=True)
class Cipher:
    """Encrypts the records of one file."""

    key: AESGCM
    mark: bytes
    """Bytes that cannot be predicted without the key, which mark the records in this file."""
    proof: bytes
    """Proves that the file was encrypted with this key."""
    origin: bytes = field(repr=False)
    """The key of the manager from which it was derived."""

    def seal(self, number: int, data: bytes) -> bytes:
        """Encrypts data; each number may be used once per file."""
        return self.key.encrypt(number.to_bytes(12, "big"), data, None)

    def open(self, number: int, sealed: bytes | memoryview) -> bytes:
        """Decrypts the data with that number.

        Raises:
            SealBrokenError: it is something else.
        """
        try:
            return self.key.decrypt(number.to_bytes(12, "big"), sealed, None)
        except InvalidTag as error:
            raise SealBrokenError from error


class Seal:
    """The keys of a manager, and the source of salts for new files (never the same twice).

    New files are encrypted with the newest key, existing ones keep theirs.
    """

    def __init__(
        self,
        key: bytes,
        random_bytes: Callable[[int], bytes] = os.urandom,
        *,
        older: Sequence[bytes] = (),
    ) -> None:
        for one in (key, *older):
            if len(one) != KEY_BYTES:
                raise ValueError(f"a key must be {KEY_BYTES} bytes, not {len(one)}")
        self._keys, self._random_bytes = (key, *older), random_bytes
        self._used = {key}

    def renew(self, keys: Sequence[bytes]) -> None:
        """Replaces the keys: the first encrypts new files, all decrypt. May be called in any thread."""
        self._keys = tuple(keys)

    def used(self) -> tuple[bytes, ...]:
        """The newest key and all others that were needed to open a file, in order."""
        newest, *older = self._keys
        return (newest, *(key for key in older if key in self._used))

    def is_newest(self, cipher: Cipher) -> bool:
        """Whether the file is encrypted with the newest key."""
        return cipher.origin == self._keys[0]

    def new_salt(self) -> bytes:
        """A salt for a new file."""
        return self._random_bytes(SALT_BYTES)

    def cipher(self, salt: bytes, header: bytes) -> Cipher:
        """The cipher of a new file with this salt and header."""
        return _cipher(self._keys[0], salt, header)

    def opening(self, salt: bytes, header: bytes, proof: bytes) -> Cipher | None:
        """The cipher of an existing file; None if no key fits."""
        for key in self._keys:
            cipher = _cipher(key, salt, header)
            if cipher.proof == proof:
                self._used.add(key)
                return cipher
        return None


def _cipher(origin: bytes, salt: bytes, header: bytes) -> Cipher:
    size = KEY_BYTES + MARK_BYTES + PROOF_BYTES
    derived = HKDF(algorithm=SHA256(), length=size, salt=salt, info=header).derive(origin)
    mark_end = KEY_BYTES + MARK_BYTES
    key, mark, proof = derived[:KEY_BYTES], derived[KEY_BYTES:mark_end], derived[mark_end:]
    return Cipher(AESGCM(key), mark, proof, origin)
