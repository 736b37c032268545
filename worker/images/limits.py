"""Limits for archives of images and layers."""

from dataclasses import dataclass

GIB = 1024**3


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Bounds of one archive; past any of them it is refused and nothing is kept."""

    archive_bytes: int = 64 * GIB
    """The archive as sent."""
    archive_entries: int = 20_000
    """Entries of an archive of images (layers, configs, manifests), not those in the layers."""
    layer_entries: int = 1_000_000
    layer_bytes: int = 32 * GIB
    """One layer, uncompressed."""
    sparse_file_bytes: int = 2048 * GIB
    """A sparse file with its holes, which take no room: /var/log/lastlog has 1.2 TiB where users have high numbers."""
    layers: int = 127
    """Of one image, as Docker's overlay driver has it."""
    json_bytes: int = 4 * 1024 * 1024
    """A manifest or a config."""
    archive_json_bytes: int = 128 * 1024 * 1024
    """All manifests and configs of one archive: many images may name the same large file."""
    names: int = 5_000
    """Tags of all images of one archive."""
    images: int = 1_000
    """Of one archive."""


DEFAULT_LIMITS = Limits()

HEADER_BYTES_MAX = 1024 * 1024
"""One read of a tar reader: a pax header or a long name larger than this is refused before it is in memory."""
ENTRY_HEADERS_BYTES_MAX = 4 * 1024 * 1024
"""All that stands before the content of one entry: names, attributes, where a sparse file has its data."""
EXTRACT_CHUNK_BYTES = 256 * 1024
