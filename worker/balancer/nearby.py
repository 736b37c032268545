"""Locality-aware load balancing: chooses the tasks that this node prefers. Pure."""

from collections import defaultdict
from collections.abc import Callable, Collection, MutableMapping
from dataclasses import fields
from typing import Final

from common.protocol.network_records import EndpointRecord, NodeRecord, Record, ServiceRecord
from worker.balancer.nearby_service import NearbyService
from worker.balancer.slots import Nearby

REQUESTS_PER_TASK: Final = 16
CONNECTIONS_PER_TASK: Final = 64
"""More than requests, because clients keep idle connections."""


class NearbyTasks:
    """Adds its choice to the records of services. Unreachable tasks do not serve there, so they are never chosen."""

    def __init__(self, node_id: str, can_count: Callable[[], bool]) -> None:
        """``can_count`` says whether the kernel counts connections, without which nothing could spill over."""
        self._node_id, self._can_count = node_id, can_count
        self._sites: dict[str, int] = {}
        self._serving: defaultdict[str, dict[str, EndpointRecord]] = defaultdict(dict)
        """By the key of their service's record, and by their own."""
        self._service_keys: dict[str, str] = {}

    def update(self, records: MutableMapping[str, Record], changed: Collection[str]) -> set[str]:
        """Takes in changed records. Returns the keys of those that it has replaced."""
        touched, has_moved = set[str](), False
        for key in changed:
            record = records.get(key)
            if service_key := self._service_keys.pop(key, ""):
                del self._serving[service_key][key]
                touched.add(service_key)
            if isinstance(record, EndpointRecord) and record.is_serving and record.service_id:
                service_key = f"service/{record.network_id}/{record.service_id}"
                self._service_keys[key], self._serving[service_key][key] = service_key, record
                touched.add(service_key)
            elif isinstance(record, ServiceRecord):
                touched.add(key)
            elif isinstance(record, NodeRecord):
                has_moved |= self._sites.get(key, 0) != record.site
                self._sites[key] = record.site
            else:
                has_moved |= bool(self._sites.pop(key, 0))
        touched.update(self._serving if has_moved else ())
        return {key for key in touched if self._renew(records, key)}

    def _renew(self, records: MutableMapping[str, Record], key: str) -> bool:
        service, tasks = records.get(key), self._serving[key]
        if not tasks:
            del self._serving[key]
        if not isinstance(service, ServiceRecord) or service.locality is None:
            return False
        chosen = self._nearest(tasks.values(), service.locality.data_sites)
        # A client of a sticky service finds its task by a hash over all tasks, on every node.
        counts = bool(chosen) and not service.is_sticky and self._can_count()
        addresses = (address.partition("/")[0] for task in chosen for address in task.addresses)
        nearby = Nearby(
            addresses=frozenset(addresses),
            requests_max=len(chosen) * (service.locality.requests_per_task or REQUESTS_PER_TASK),
            connections_max=len(chosen) * CONNECTIONS_PER_TASK if counts else 0,
        )
        received = {field.name: getattr(service, field.name) for field in fields(ServiceRecord)}
        records[key] = NearbyService(**received, nearby=nearby)
        return records[key] != service

    def _nearest(
        self, tasks: Collection[EndpointRecord], data_sites: Collection[int]
    ) -> list[EndpointRecord]:
        """Empty unless some task is known to be farther away than others."""
        sites = [self._sites.get(f"node/{task.node_id}", 0) for task in tasks]
        known = set(sites) - {0}
        best = known.intersection(data_sites) or known
        best = best & {self._sites.get(f"node/{self._node_id}", 0)} or best
        nearest = [task for task, site in zip(tasks, sites, strict=True) if site in best]
        return [] if best == known else nearest
