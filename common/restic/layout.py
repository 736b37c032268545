"""The repositories below a backup location, and their keys.

All keys of one restic repository unlock the same master key, so data with separate keys needs separate repositories:

    LOCATION/state            the user's password
    LOCATION/volume-SERIES    a key that is derived from the password and SERIES

They are one level deep, because rest-server allows only that below the directory of a user.
Stored backups depend on these names and on the derivation: never change them.
"""

import hashlib
import hmac
import re
import threading
from collections.abc import Mapping
from functools import lru_cache
from pathlib import Path
from typing import Final

from common.errors import InvalidInputError
from common.restic.repository import Repository

HOST: Final = "swarmd"
"""The host name of every snapshot, so that a volume that moves keeps its history."""
DATA_DIRECTORY: Final = "_data"
"""The only top-level entry in the snapshot of a volume. It has the owner and mode of the volume's root."""
DUMP_FILE: Final = "dump"
"""The only file in the snapshot of a dump."""
PASSWORD_BYTES_MAX: Final = 4096
_READABLE_CHARS_MAX: Final = 100
_DERIVING: Final = threading.Lock()
_SALT: Final = b"swarmd backup volume keys v1"
_SERIES: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,127}")


def parse_password(data: bytes) -> str:
    """The password in a file or secret, as ``restic --password-file`` reads it: without BOM and surrounding space."""
    is_utf16 = data[:2] in (b"\xff\xfe", b"\xfe\xff")
    try:
        password = data.decode("utf-16" if is_utf16 else "utf-8-sig").strip()
    except UnicodeDecodeError:
        password = None
    if password is None or "\0" in password:
        raise InvalidInputError(
            "the backup password is not text", hint="create one with: openssl rand -hex 32"
        )
    if not password:
        raise InvalidInputError("the backup password is empty")
    if len(password.encode()) > PASSWORD_BYTES_MAX:
        raise InvalidInputError(f"the backup password is longer than {PASSWORD_BYTES_MAX} bytes")
    return password


def series_name(volume: str, owner: str = "") -> str:
    """The directory name for the backups of a volume; ``owner`` distinguishes several copies of one name."""
    readable = re.sub(r"[^A-Za-z0-9_.-]", "_", f"{volume}.{owner}" if owner else volume)
    digest = hashlib.sha256(f"{volume}\0{owner}".encode()).hexdigest()[:16]
    return f"{readable.lstrip('_.-')[:_READABLE_CHARS_MAX] or 'volume'}-{digest}"


def derive_root_key(password: str) -> bytes:
    """The key from which volume keys are derived. Blocks for about 0.1 s, and needs 32 MiB meanwhile.

    It is slow so that a worker cannot cheaply test guesses of the password against the key of its volume. The
    latest result is cached, because all sessions of a leader need it at the same time.
    """
    with _DERIVING:
        return _derive(password)


@lru_cache(maxsize=1)
def _derive(password: str) -> bytes:
    return hashlib.scrypt(password.encode(), salt=_SALT, n=2**15, r=8, p=2, maxmem=2**26, dklen=32)


def volume_key(root_key: bytes, series: str) -> str:
    """The password of the repository of a series."""
    return hmac.new(root_key, series.encode(), "sha256").hexdigest()


def state_repository(location: str, password: str, environment: Mapping[str, str]) -> Repository:
    """The repository with the swarm's state, images and manifests. Only managers may get it."""
    return Repository(location=_join(location, "state"), password=password, environment=environment)


def volume_repository(
    location: str, series: str, key: str, environment: Mapping[str, str]
) -> Repository:
    """The repository of a series; ``key`` is its ``volume_key``."""
    if not _SERIES.fullmatch(series):
        raise InvalidInputError(f"invalid backup series name {series[:200]!r}")
    return Repository(
        location=_join(location, f"volume-{series}"), password=key, environment=environment
    )


def state_directory(volume: Repository) -> Path | None:
    """The state's repository beside that of a volume; None unless they are directories."""
    return Path(volume.location).with_name("state") if volume.location.startswith("/") else None


def _join(location: str, path: str) -> str:
    scheme, _, rest = location.partition(":")
    if scheme in ("azure", "b2", "gs", "swift") and ":" not in rest:
        return f"{location}:/{path}"
    return f"{location.rstrip('/')}/{path}"
