"""Spreads requests over all tasks while the nearby ones are saturated. Pure.

Weights send all other requests to nearby tasks. A sticky session takes precedence over both.
"""

from collections.abc import Iterator
from typing import Final

from worker.router import maps
from worker.router.pool import Backend
from worker.router.rules.terms import has

TABLE: Final = "nearby"
TABLE_LINE: Final = "stick-table type string len 24 size 1m store conn_cur"


def backend_lines(*, is_grpc: bool) -> Iterator[str]:
    """Requests that spill over do not count: they are slow, and would keep the count up. gRPC has no free counter."""
    count = "be_conn" if is_grpc else f"be_name,table_conn_cur({TABLE}),add(1)"
    yield f"http-request set-var(txn.room) var(txn.to),map_str_int({maps.SPILL})"
    is_full = f"{has('room')} {{ {count},sub(txn.room) gt 0 }}"
    yield f"http-request set-var(txn.tasks) var(txn.to),concat(/),map_str_int({maps.SPILL}) if {is_full}"
    yield f"http-request set-var(txn.spill) rand,mod(txn.tasks) if {has('tasks')}"
    if not is_grpc:
        yield f"http-request track-sc0 be_name table {TABLE} if {has('room')} !{has('spill')}"
    yield f"use-server s%[var(txn.to),concat(/,txn.spill),map_str_int({maps.SPILL})] if {has('spill')}"


def entries_of(backend: Backend, requests_max: int) -> maps.Entries:
    """The entries of a backend that prefers some tasks."""
    closed = backend.draining | backend.sticky_only
    slots = [slot for slot, target in enumerate(backend.slots) if target and slot not in closed]
    values = {f"/{number}": slot for number, slot in enumerate(slots)}
    values |= {"": requests_max, "/": len(slots)}
    return {(maps.SPILL, backend.name + key): str(value) for key, value in values.items()}
