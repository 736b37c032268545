"""Distributes records over partitions with separate size limits, so that a flood evicts no others. It blocks."""

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from common.cache import BoundedCache
from manager.cluster.rate_limit import TokenBucket
from manager.security.audit.record import Record, Result, line_of
from manager.security.audit.segments import Partition

_MIB: Final = 1024 * 1024
BYTES_MAX: Final = {
    "changes": 64 * _MIB,
    "changes-overflow": 32 * _MIB,
    "failures": 16 * _MIB,
    "failures-overflow": 8 * _MIB,
}
QUOTA_BYTES: Final = 512 * 1024
"""What one client may add with one action at once; further records go to an overflow partition."""
QUOTA_BYTES_PER_SECOND: Final = 256 * 1024 / 86400
QUOTAS_MAX: Final = 4096
NOTICE_SECONDS: Final = 3600.0
"""How often an overflow is recorded in the main partition, where it outlasts the flood."""


def is_failure(record: Record) -> bool:
    """Whether the record belongs to the partitions of requests without effect."""
    return record.result in (Result.REFUSED, Result.FAILED)


class _Quota:
    def __init__(self) -> None:
        self.bytes = TokenBucket(QUOTA_BYTES, QUOTA_BYTES_PER_SECOND)
        self.notices = TokenBucket(1, 1 / NOTICE_SECONDS)


class Partitions:
    """Keeps the lines that it could not write, and retries them with the next ``write``."""

    def __init__(self, directory: Path) -> None:
        self._files = {name: Partition(directory, name, size) for name, size in BYTES_MAX.items()}
        self._lines: dict[str, list[bytes]] = {name: [] for name in BYTES_MAX}
        self._quotas = BoundedCache[tuple[str, str, str], _Quota](QUOTAS_MAX)

    @property
    def unwritten(self) -> int:
        """The number of lines that wait for a retry."""
        return sum(map(len, self._lines.values()))

    def write(self, records: Iterable[Record], now: float) -> None:
        """``now`` is monotonic.

        Raises:
            OSError: a partition cannot be written.
        """
        for record in records:
            self._add(record, now)
        for name, lines in self._lines.items():
            if lines:
                self._files[name].append(b"".join(lines))
                lines.clear()

    def sync(self) -> None:
        """As ``Partition.sync``."""
        for partition in self._files.values():
            partition.sync()

    def _add(self, record: Record, now: float) -> None:
        line, name = line_of(record), "failures" if is_failure(record) else "changes"
        key = name, record.client.who, record.action
        quota = self._quotas.use(key) or self._quotas.put(key, _Quota())
        if quota.bytes.take(now, len(line)):
            self._lines[name].append(line)
            return
        self._lines[f"{name}-overflow"].append(line)
        if quota.notices.take(now):
            detail = f"many records of {record.action}: they may be kept for a shorter time"
            notice = Record(record.at, record.client, "audit overflow", Result.OK, detail=detail)
            self._lines[name].append(line_of(notice))
