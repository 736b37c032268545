"""Differences to send to an agent: secrets and configs, and network records. Pure."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Final, TypeGuard

from common.encoding.codec import encode
from common.model.config import Config
from common.model.secret import Secret
from common.protocol.messages import PAYLOAD_BYTES_PER_MESSAGE_MAX, RECORDS_PER_MESSAGE_MAX
from common.protocol.network_records import (
    CertificateRecord,
    EndpointRecord,
    HostRecord,
    Record,
    ServiceRecord,
)
from common.routes.hosts import is_wildcard
from manager.store.weights import PORT_WEIGHT, WEIGHT_MAX

ROUTE_BYTES_PER_MESSAGE: Final = 512 * 1024
Key = tuple[str, str]
"""The kind ("secret" or "config") and the id."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DependencyDiff:
    """Secrets and configs to send, and ids of those to remove."""

    given: tuple[Secret | Config, ...] = ()
    taken: tuple[Key, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.given or self.taken)

    def taken_of(self, kind: str) -> tuple[str, ...]:
        """The ids to remove of one kind."""
        return tuple(item_id for taken_kind, item_id in self.taken if taken_kind == kind)

    def parts(self) -> Iterator[tuple[Secret | Config, ...]]:
        """The secrets and configs to send, split into parts that each fit a message."""
        part: list[Secret | Config] = []
        size = 0
        for item in self.given:
            if part and size + len(item.spec.data) > PAYLOAD_BYTES_PER_MESSAGE_MAX:
                yield tuple(part)
                part, size = [], 0
            part.append(item)
            size += len(item.spec.data)
        if part:
            yield tuple(part)


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordDiff:
    """Network records to send, and keys of those to remove."""

    parts: tuple[tuple[Record, ...], ...] = ()
    """The records to send, in parts that each fit a message. Many agents share the same parts."""
    taken: tuple[str, ...] = ()
    withdraws: bool = False
    """Whether an endpoint is removed that new connections could use until now."""
    kept: tuple[str, ...] = ()
    """Networks whose records the agent kept from its last session and that are still right."""

    def __bool__(self) -> bool:
        return bool(self.parts or self.taken or self.kept)

    @property
    def given(self) -> tuple[Record, ...]:
        """All records to send."""
        return tuple(chain.from_iterable(self.parts))


def split_records(records: Sequence[Record]) -> tuple[tuple[Record, ...], ...]:
    """Splits records into parts that each fit a message.

    Agents up to release 0.3.0 apply each part by itself. So wildcards come last, after the names that must not reach
    them, and endpoints are withdrawn after their successors were added.
    """
    records = sorted(records, key=_comes_last)
    parts: list[tuple[Record, ...]] = []
    start = weight = 0
    for end, record in enumerate(records, 1):
        if isinstance(record, EndpointRecord | ServiceRecord) and record.ports:
            weight += PORT_WEIGHT * len(record.ports)
        elif isinstance(record, HostRecord | CertificateRecord):
            weight += WEIGHT_MAX * len(encode(record)) // ROUTE_BYTES_PER_MESSAGE + 1
        if end - start >= RECORDS_PER_MESSAGE_MAX or weight >= WEIGHT_MAX or end == len(records):
            parts.append(tuple(records[start:end]))
            start, weight = end, 0
    return tuple(parts)


def _comes_last(record: Record) -> bool:
    if isinstance(record, EndpointRecord):
        return not record.is_serving
    return isinstance(record, HostRecord) and is_wildcard(record.host)


def diff_records(sent: Mapping[str, Record | None], now: Mapping[str, Record]) -> RecordDiff:
    """The difference between the records that an agent was sent and the present ones."""
    given: list[Record] = []
    taken: list[str] = []
    withdraws = False
    for key, before in sent.items():
        record = now.get(key)
        if record == before:
            continue
        if record is None:
            taken.append(key)
        else:
            given.append(record)
        withdraws = withdraws or (is_usable(before) and not is_usable(record))
    return RecordDiff(parts=split_records(given), taken=tuple(taken), withdraws=withdraws)


def merge_diffs(diffs: Iterable[RecordDiff]) -> RecordDiff:
    """Merges several differences into one."""
    found = tuple(diffs)
    return RecordDiff(
        parts=tuple(chain.from_iterable(one.parts for one in found)),
        taken=tuple(chain.from_iterable(one.taken for one in found)),
        withdraws=any(one.withdraws for one in found),
        kept=tuple(chain.from_iterable(one.kept for one in found)),
    )


def is_usable(record: Record | None) -> TypeGuard[EndpointRecord]:
    """Whether the record is an endpoint for new connections."""
    return isinstance(record, EndpointRecord) and record.is_serving
