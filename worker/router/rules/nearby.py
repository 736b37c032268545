"""Sends requests to nearby tasks until these are saturated. Pure.

Further requests and all retries are balanced over all tasks. A sticky session takes precedence.
"""

from collections.abc import Iterator
from typing import Final

from worker.balancer.slots import Nearby
from worker.router import maps
from worker.router.pool import Backend
from worker.router.rules.backends import HAS_SESSION
from worker.router.rules.terms import has

TABLE: Final = "nearby"
TABLE_LINE: Final = "stick-table type string len 24 size 1m store conn_cur"


def backend_lines(*, is_grpc: bool) -> Iterator[str]:
    """Requests that spill over do not count: they are slow, and would keep the count up. gRPC has no free counter."""
    lookup = f"map_str({maps.NEARBY})"
    count = "be_conn,sub(1)" if is_grpc else f"be_name,table_conn_cur({TABLE})"
    has_room = f"{has('near_max')} !{{ {count},sub(txn.near_max) -m int ge 0 }}"
    yield f"http-request set-var(txn.near_max) var(txn.to),{lookup} unless {HAS_SESSION}"
    yield f"http-request set-var(txn.near_tasks) var(txn.to),concat(/),{lookup} if {has_room}"
    yield f"http-request set-var(txn.near_lot) rand,mod(txn.near_tasks) if {has('near_tasks')}"
    # Within "use-server", converters would overwrite the buffer of the name.
    server = f"var(txn.to),concat(/,txn.near_lot),{lookup}"
    yield f"http-request set-var(txn.near) {server} if {has('near_lot')}"
    if not is_grpc:
        yield f"http-request track-sc0 be_name table {TABLE} if {has('near')}"
    yield f"use-server %[var(txn.near)] if {has('near')}"


def entries_of(backend: Backend, nearby: Nearby) -> maps.Entries:
    """The entries of a backend; none if it has no nearby task."""
    near, closed = nearby.stand_ins(), backend.draining | backend.sticky_only
    addresses = enumerate(target.partition(":")[0] for target in backend.slots)
    slots = [slot for slot, address in addresses if address in near and slot not in closed]
    values = {f"/{number}": f"s{slot}" for number, slot in enumerate(slots)}
    if slots:
        values |= {"": str(nearby.requests_max), "/": str(len(slots))}
    return {(maps.NEARBY, backend.name + key): value for key, value in values.items()}
