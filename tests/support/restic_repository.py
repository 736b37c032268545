"""An empty restic repository that is cheap to open.

``restic init`` calibrates scrypt, so that every later command spends up to half a second of CPU time on the password.
It has no option for that. The format is described in restic's ``doc/design.rst``.
"""

import hashlib
import json
import os
import subprocess
from base64 import b64encode
from pathlib import Path

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

CHUNKER_POLYNOMIAL = "25b468838dcb75"


def create_repository(directory: Path, password: str) -> None:
    """Writes what ``restic init --repository-version=2`` would, with the lowest cost of scrypt."""
    for name in ("data", "index", "keys", "locks", "snapshots"):
        (directory / name).mkdir(parents=True, exist_ok=True)
    for name, content in _files(password).items():
        (directory / name).write_bytes(content)


def replace_init(client: type) -> None:
    """Has ``Restic`` of any release create such repositories, in a directory or on a test's S3 server."""
    real_init = client.init

    async def init(self) -> None:
        repository = self._repository
        if repository.location.startswith("/"):
            create_repository(Path(repository.location), repository.password)
        elif repository.location.startswith("s3:http://"):
            for name, content in _files(repository.password).items():
                _put(f"{repository.location[3:]}/{name}", content, repository.environment)
        else:
            await real_init(self)

    client.init = init


def _put(url: str, content: bytes, environment: dict[str, str]) -> None:
    user = f"{environment['AWS_ACCESS_KEY_ID']}:{environment['AWS_SECRET_ACCESS_KEY']}"
    command = [
        "curl", "-fsS", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3", "--user", user, "-X", "PUT",
        "-H", f"x-amz-content-sha256: {hashlib.sha256(content).hexdigest()}", "--data-binary", "@-",
        "-H", "Content-Type: application/octet-stream", url,
    ]  # fmt: skip
    subprocess.run(command, input=content, stdout=subprocess.DEVNULL, check=True)


def _files(password: str) -> dict[str, bytes]:
    master, salt = os.urandom(64), os.urandom(64)
    derived = hashlib.scrypt(password.encode(), salt=salt, n=2, r=1, p=1)
    parts = {"encrypt": master[:32], "mac": {"k": master[32:48], "r": master[48:]}}
    sealed = _seal(derived, _json(parts))
    key = _json({"kdf": "scrypt", "N": 2, "r": 1, "p": 1, "salt": salt, "data": sealed})
    config = {"version": 2, "id": os.urandom(32).hex(), "chunker_polynomial": CHUNKER_POLYNOMIAL}
    return {f"keys/{hashlib.sha256(key).hexdigest()}": key, "config": _seal(master, _json(config))}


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
