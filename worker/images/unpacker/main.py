"""The unpacker's program: extracts layers, one after the other, in a chroot with few capabilities.

Layers are untrusted: decompressor and tar reader run in a process of their own, with little memory and few
capabilities, whose root is the directory that it extracts into. What it reads it gets as an open file.

Standard input is a socket of messages. An order is a message with a descriptor; while the file of an order still grows,
messages of eight bytes say how much of it is there. Standard output has lines of JSON: how far it has come, then the
result. Lists of directories may be long, so they go to the files ``TARGET.opaque`` and ``TARGET.implicit``.
"""

import array
import hashlib
import io
import json
import os
import resource
import socket
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any, Final, cast

sys.path.insert(0, str(Path(__file__).resolve().parents[3]))

from typing_extensions import override

from common.encoding.error_lines import error_line
from common.errors import SwarmdError, SystemFailureError
from worker.images.archive import Window
from worker.images.compression import gzip_compressor, is_compressed, load_decompressors
from worker.images.limits import Limits
from worker.images.unpack import unpack
from worker.kernel import syscalls

READ_BYTES: Final = 256 * 1024
PROGRESS_BYTES: Final = 4 * 1024 * 1024
"""Read between two reports."""


class PartialFile(Window):
    """A file that is still being downloaded: reading waits for the bytes."""

    def __init__(
        self,
        file: IO[bytes],
        *,
        start: int,
        size: int,
        available: int,
        more: Callable[[], int],
        progress: Callable[[int], None],
    ) -> None:
        """``more`` waits and says how many bytes are there now; ``progress`` hears now and then how many were read."""
        super().__init__(file, start, size)
        self._available, self._more = available, more
        self._progress, self._reported = progress, 0

    @override
    def readinto(self, buffer: Any) -> int:
        self._wait_for(min(self._position + 1, self._size))
        wanted = min(len(buffer), self._available - self._position)
        if wanted <= 0:
            return 0
        place = self._offset + self._position
        count = os.preadv(self._file.fileno(), [memoryview(buffer)[:wanted]], place)
        if count == 0:
            raise SystemFailureError("the layer file is shorter than its declared size")
        self._position += count
        if self._position - self._reported >= PROGRESS_BYTES:
            self._reported = self._position
            self._progress(self._position)
        return count

    def _wait_for(self, position: int) -> None:
        while self._available < position:
            available = self._more()
            if available <= self._available:
                raise SystemFailureError("the layer download was interrupted")
            self._available = available

    def finish(self) -> None:
        """Waits until all of it is there: only then does swarmd say no more about this file."""
        self._wait_for(self._size)

    def reader(self) -> IO[bytes]:
        """The same with a buffer."""
        return cast("IO[bytes]", io.BufferedReader(self, READ_BYTES))


_PIECE_BYTES: Final = 1024 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class MadeBlob:
    """Digest and size of a blob that was written."""

    digest: str
    size: int


def make_blob(source: PartialFile, target: str) -> MadeBlob:
    """Writes the blob of a layer to a new file.

    Raises:
        OSError: the disk failed.
    """
    source.seek(0)
    piece = source.read(_PIECE_BYTES) or b""
    compressor = _Unchanged() if is_compressed(piece) else gzip_compressor()
    found, size = hashlib.sha256(), 0
    descriptor = os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    with os.fdopen(descriptor, "wb") as out:
        while True:
            data = compressor.compress(piece) if piece else compressor.flush()
            found.update(data)
            size += out.write(data)
            if not piece:
                break
            piece = source.read(_PIECE_BYTES) or b""
    return MadeBlob(digest=f"sha256:{found.hexdigest()}", size=size)


class _Unchanged:
    """A compressor that does nothing."""

    @staticmethod
    def compress(data: bytes) -> bytes:
        return data

    @staticmethod
    def flush() -> bytes:
        return b""


MEMORY_BYTES_MAX: Final = 1024**3
"""Of address space: what a layer makes its decompressor take is bounded by it."""
ORDER_BYTES_MAX: Final = 64 * 1024
_SIGKILL: Final = 9
_CHOWN, _DAC_OVERRIDE, _FOWNER, _FSETID, _SETFCAP = 0, 1, 3, 4, 31
_KEPT: Final = (_CHOWN, _DAC_OVERRIDE, _FOWNER, _FSETID, _SETFCAP)


def main() -> int:
    """Follows orders until no more can come."""
    syscalls.make_undumpable()
    syscalls.die_with_parent(_SIGKILL)
    resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    os.umask(0)
    load_decompressors()  # from here on no module can be loaded
    os.chroot(sys.argv[1])
    os.chdir("/")
    mask = sum(1 << number for number in _KEPT)
    syscalls.set_capabilities(effective=mask, permitted=mask, inheritable=0)
    syscalls.set_no_new_privileges()
    orders = socket.socket(fileno=os.dup(0))
    while True:
        message, held = _receive(orders)
        if not message:
            return 0
        with os.fdopen(held, "rb", buffering=0) as file:
            _say(_followed(json.loads(message), cast("IO[bytes]", file), orders))


def _receive(orders: socket.socket) -> tuple[bytes, int]:
    """An order and the file that it is about."""
    room = socket.CMSG_LEN(array.array("i").itemsize)
    message, control, _, _ = orders.recvmsg(ORDER_BYTES_MAX, room)
    held = array.array("i")
    for _, _, data in control:
        held.frombytes(data[: len(data) - len(data) % held.itemsize])
    return message, held[0] if held else -1


def _say(value: dict[str, Any]) -> None:
    sys.stdout.buffer.write(json.dumps(value).encode() + b"\n")
    sys.stdout.buffer.flush()


def _followed(order: dict[str, Any], file: IO[bytes], orders: socket.socket) -> dict[str, Any]:
    """Does what an order says; an error is an answer, too."""
    source = PartialFile(
        file,
        start=order["start"],
        size=order["size"],
        available=order["available"],
        more=lambda: int.from_bytes(orders.recv(8), "big"),
        progress=lambda position: _say({"read": position}),
    )
    try:
        return _unpacked(order, source)
    except SwarmdError as error:
        return error_line(error)
    except (OSError, MemoryError, RecursionError) as error:
        return error_line(SystemFailureError(_described(error)))


def _unpacked(order: dict[str, Any], source: PartialFile) -> dict[str, Any]:
    os.mkdir(order["target"], 0o755)  # noqa: PTH102 - pathlib is not needed here
    found = unpack(
        source.reader(),
        order["target"],
        Limits(**order["limits"]),
        marked_end=order["marked_end"],
        is_layer=order["is_layer"],
    )
    source.finish()
    for kind, paths in (("opaque", found.opaque), ("implicit", found.implicit)):
        Path(f"{order['target']}.{kind}").write_bytes(b"\0".join(paths))
    result: dict[str, Any] = {"diff_id": found.diff_id, "size": found.size_bytes}
    if order["blob"]:
        made = make_blob(source, order["blob"])
        result |= {"blob": made.digest, "blob_size": made.size}
    return result


def _described(error: BaseException) -> str:
    if isinstance(error, OSError):
        return str(error.strerror or error)
    return f"unpacking the layer needs more than {MEMORY_BYTES_MAX} bytes of memory"


if __name__ == "__main__":
    code = main()
    os._exit(code)
