"""The record by which the choice of nearby tasks reaches load balancers."""

from dataclasses import dataclass

from common.protocol.network_records import Record, ServiceRecord
from worker.balancer.slots import Nearby


@dataclass(frozen=True, slots=True, kw_only=True)
class NearbyService(ServiceRecord):
    """A service as this node sees it. Never sent over the network."""

    nearby: Nearby


def nearby_of(record: Record | None) -> Nearby:
    """The preferred tasks of a service, if any."""
    return record.nearby if isinstance(record, NearbyService) else Nearby()
