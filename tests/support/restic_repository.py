"""An empty restic repository that is cheap to open.

``restic init`` calibrates scrypt, so that every later command spends up to half a second of CPU time on the password.
It has no option for that. The format is described in restic's ``doc/design.rst``.
"""

import hashlib
import json
import os
from base64 import b64encode
from pathlib import Path

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

CHUNKER_POLYNOMIAL = "25b468838dcb75"


def create_repository(directory: Path, password: str) -> None:
    """Writes what ``restic init --repository-version=2`` would, with the lowest cost of scrypt."""
    for name in ("data", "index", "keys", "locks", "snapshots"):
        (directory / name).mkdir(parents=True)
    master, salt = os.urandom(64), os.urandom(64)
    derived = hashlib.scrypt(password.encode(), salt=salt, n=2, r=1, p=1)
    parts = {"encrypt": master[:32], "mac": {"k": master[32:48], "r": master[48:]}}
    sealed = _seal(derived, _json(parts))
    key = _json({"kdf": "scrypt", "N": 2, "r": 1, "p": 1, "salt": salt, "data": sealed})
    (directory / "keys" / hashlib.sha256(key).hexdigest()).write_bytes(key)
    config = {"version": 2, "id": os.urandom(32).hex(), "chunker_polynomial": CHUNKER_POLYNOMIAL}
    (directory / "config").write_bytes(_seal(master, _json(config)))


def _json(value: object) -> bytes:
    return json.dumps(value, default=lambda data: b64encode(data).decode()).encode()


def _seal(key: bytes, plaintext: bytes) -> bytes:
    """AES-256-CTR, then Poly1305-AES."""
    nonce = os.urandom(16)

    def encrypt(aes_key: bytes, data: bytes) -> bytes:
        return Cipher(algorithms.AES(aes_key), modes.CTR(nonce)).encryptor().update(data)

    ciphertext = encrypt(key[:32], plaintext)
    encrypted_nonce = encrypt(key[32:48], bytes(16))
    return nonce + ciphertext + Poly1305.generate_tag(key[48:] + encrypted_nonce, ciphertext)
