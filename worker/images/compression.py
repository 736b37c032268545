"""Compression of layers and archives: gzip, zstd, bzip2, xz or none, detected by the first bytes."""

import bz2
import gzip
import io
import lzma
import zlib
from collections.abc import Callable
from contextlib import suppress
from typing import IO, Any, Final, cast

import zstandard
from typing_extensions import override

_gzip_file: Any = gzip.GzipFile
_gzip_library: Any = zlib
_gzip_errors: tuple[Any, ...] = (zlib.error, gzip.BadGzipFile)
with suppress(ImportError):  # it is not there for every processor; zlib takes twice as long
    from isal import igzip, isal_zlib

    _gzip_file, _gzip_library = igzip.IGzipFile, isal_zlib
    _gzip_errors += (isal_zlib.error,)

MAGIC_BYTES: Final = 6
GZIP_LEVEL: Final = 1
"""A tenth larger than gzip's usual level, and ten times as fast."""
XZ_MEMORY_BYTES_MAX: Final = 256 * 1024 * 1024
"""xz's highest level needs 65 MiB; a file may ask for 4 GiB."""
ZSTD_WINDOW_BYTES_MAX: Final = 512 * 1024 * 1024
"""As in containerd; the library's default refuses ``zstd --long=28``."""
DECOMPRESSION_ERRORS: Final[tuple[type[Exception], ...]] = (
    EOFError,
    lzma.LZMAError,
    zstandard.ZstdError,
    *_gzip_errors,
)
"""What readers raise on damaged bytes."""
_READ_BYTES: Final = 256 * 1024
_GZIP_WINDOW: Final = 31
"""zlib's number for the largest window, with gzip's header."""
_Opener = Callable[[IO[bytes]], IO[bytes]]


def plain(source: IO[bytes]) -> IO[bytes]:
    """Opens a compressed or plain file for reading its uncompressed content."""
    magic = source.read(MAGIC_BYTES)
    source.seek(0)
    for prefix, opener in _OPENERS.items():
        if magic.startswith(prefix):
            return opener(source)
    return source


def is_compressed(magic: bytes) -> bool:
    """Whether a file that starts with these bytes is compressed."""
    return magic.startswith(tuple(_OPENERS))


def gzip_compressor() -> Any:  # noqa: ANN401 - two libraries with one interface
    """A gzip compressor with zlib's interface; equal input gives equal output."""
    return _gzip_library.compressobj(GZIP_LEVEL, wbits=_GZIP_WINDOW)


def load_decompressors() -> None:
    """Loads the modules of all decompressors in advance."""
    for opener in set(_OPENERS.values()):
        opener(io.BytesIO()).close()


def _open_zstd(source: IO[bytes]) -> IO[bytes]:
    """Several frames one after the other are one content, as parallel and seekable compressors write them."""
    decompressor = zstandard.ZstdDecompressor(max_window_size=ZSTD_WINDOW_BYTES_MAX)
    reader = decompressor.stream_reader(source, read_across_frames=True)
    return cast("IO[bytes]", reader)


def _open_xz(source: IO[bytes]) -> IO[bytes]:
    return cast("IO[bytes]", io.BufferedReader(_XzReader(source)))


class _XzReader(io.RawIOBase):
    """As ``lzma.LZMAFile``, which knows no bound of memory: several streams one after the other are one content."""

    def __init__(self, source: IO[bytes]) -> None:
        self._source = source
        self._stream = lzma.LZMADecompressor(memlimit=XZ_MEMORY_BYTES_MAX)

    @override
    def readable(self) -> bool:
        return True

    @override
    def readinto(self, buffer: Any) -> int:
        while True:
            data = b""
            if self._stream.eof:
                data = self._stream.unused_data or self._source.read(_READ_BYTES)
                while data and not (data := data.lstrip(b"\0")):  # padding between streams
                    data = self._source.read(_READ_BYTES)
                if not data:
                    return 0
                self._stream = lzma.LZMADecompressor(memlimit=XZ_MEMORY_BYTES_MAX)
            elif self._stream.needs_input and not (data := self._source.read(_READ_BYTES)):
                raise EOFError("Compressed file ended before the end-of-stream marker was reached")
            found = self._stream.decompress(data, len(buffer))
            if found:
                buffer[: len(found)] = found
                return len(found)


_ZSTD_MAGICS: Final = (
    b"\x28\xb5\x2f\xfd",
    *(bytes((n, 0x2A, 0x4D, 0x18)) for n in range(0x50, 0x60)),
)
_BZIP2_MAGICS: Final = tuple(
    b"BZh%d%s" % (level, block) for level in range(1, 10) for block in (b"1A", b"\x17r")
)
"""With the start of the first block: a plain tar may start with a file named "BZh"."""
_OPENERS: Final[dict[bytes, _Opener]] = {
    b"\x1f\x8b": lambda source: cast("IO[bytes]", _gzip_file(fileobj=source, mode="rb")),
    **dict.fromkeys(_BZIP2_MAGICS, lambda source: cast("IO[bytes]", bz2.BZ2File(source, "rb"))),
    b"\xfd7zXZ\x00": _open_xz,
    **dict.fromkeys(_ZSTD_MAGICS, _open_zstd),
}
