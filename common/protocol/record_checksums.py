"""Checksums of sets of network records, so that a node does not get records again that it already has.

The checksum of a set is the sum of its records' SHA-256 modulo 2**256: adding or removing a record takes constant time.
"""

import asyncio
import hashlib
from collections.abc import Iterable, Mapping
from typing import Final

from common.encoding.codec import encode
from common.protocol.network_records import Record, network_of

SUM_BYTES: Final = 32
RECORDS_AT_A_TIME: Final = 500
"""Records hashed before the event loop gets control."""
_MODULUS: Final = 1 << 8 * SUM_BYTES


class RecordSum:
    """The sum of a set of records that changes."""

    def __init__(self, records: Iterable[Record] = ()) -> None:
        self._total = sum(map(_weight, records))

    def change(self, before: Record | None, now: Record | None) -> None:
        """Replaces a record by another; None stands for no record."""
        if before is not None:
            self._total -= _weight(before)
        if now is not None:
            self._total += _weight(now)

    def __bytes__(self) -> bytes:
        return (self._total % _MODULUS).to_bytes(SUM_BYTES, "big")


async def sums_of(records: Mapping[str, Record]) -> Mapping[str, bytes]:
    """The checksum of the records of each network."""
    found: dict[str, RecordSum] = {}
    for number, record in enumerate(records.values(), 1):
        found.setdefault(network_of(record), RecordSum()).change(None, record)
        if number % RECORDS_AT_A_TIME == 0:
            await asyncio.sleep(0)
    return {network_id: bytes(total) for network_id, total in found.items()}


def _weight(record: Record) -> int:
    return int.from_bytes(hashlib.sha256(encode(record)).digest(), "big")
