"""The format of a manager's local snapshot: a directory with two files.

    key     a random key (32 bytes), in clear or, with autolock, encrypted with the unlock key
    state   a saved cluster (``saved_cluster``) in frames: length (4 bytes, big-endian), data encrypted with that key

Only ``key`` is replaced when the unlock key changes. The saved cluster's checksum detects missing or reordered frames.
"""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO, Final

from common.encoding.saved_cluster import PART_BYTES_MAX, SavedClusterError
from common.errors import InvalidInputError
from common.pki.lock import KEY_BYTES, Lock, WrongKeyError

KEY_FILE: Final = "key"
STATE_FILE: Final = "state"
_LENGTH_BYTES: Final = 4
_FRAME_BYTES_MAX: Final = 2 * PART_BYTES_MAX


def pack_key(key: bytes, lock: Lock | None) -> bytes:
    """The content of the key file."""
    return key if lock is None else lock.seal(key)


def is_locked(directory: Path) -> bool:
    """Whether a snapshot needs an unlock key.

    Raises:
        OSError: its key file cannot be read.
    """
    return (directory / KEY_FILE).stat().st_size > KEY_BYTES


def read_key(directory: Path, *locks: Lock | None) -> bytes:
    """A snapshot's key, decrypted with the first lock that fits.

    Raises:
        InvalidInputError: none fits, or the file is damaged.
        OSError: the file cannot be read.
    """
    packed = (directory / KEY_FILE).read_bytes()
    if len(packed) == KEY_BYTES:
        return packed
    if len(packed) < KEY_BYTES:
        raise SavedClusterError(f"snapshot {directory.name} is damaged: its key is truncated")
    for lock in filter(None, locks):
        try:
            return lock.open(packed)
        except WrongKeyError:
            continue
    if not any(locks):
        raise InvalidInputError(f"snapshot {directory.name} is locked: the unlock key is required")
    raise InvalidInputError(
        f"snapshot {directory.name} could not be unlocked: invalid key provided"
    )


def write_state(file: IO[bytes], key: bytes, pieces: Iterable[bytes]) -> None:
    """Encrypts the pieces of a saved cluster into the state file."""
    cipher = Lock(key)
    for piece in pieces:
        sealed = cipher.seal(piece)
        file.write(len(sealed).to_bytes(_LENGTH_BYTES, "big") + sealed)


def read_state(directory: Path, key: bytes) -> Iterator[bytes]:
    """The pieces of the saved cluster; the caller verifies its checksum.

    Raises:
        SavedClusterError: a frame is damaged.
        OSError: the file cannot be read.
    """
    cipher = Lock(key)
    with (directory / STATE_FILE).open("rb") as file:
        while prefix := file.read(_LENGTH_BYTES):
            try:
                yield cipher.open(file.read(min(int.from_bytes(prefix, "big"), _FRAME_BYTES_MAX)))
            except WrongKeyError:
                raise SavedClusterError(
                    f"snapshot {directory.name} is damaged: decryption failed"
                ) from None
