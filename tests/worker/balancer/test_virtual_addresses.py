"""What virtual addresses wait for; what the kernel makes of them is tried in integration/networks/test_mesh.py."""

import pytest

from common.errors import SystemFailureError
from common.model.container_spec import Driver
from common.model.network import Network, NetworkSpec
from common.protocol.network_records import (
    CertificateRecord,
    HostRecord,
    NetworkRecord,
    RouterRecord,
    ServiceRecord,
    record_key,
)
from worker.balancer.virtual_addresses import VirtualAddresses

NETWORK = NetworkRecord(
    network=Network(id="net", spec=NetworkSpec(name="net", driver=Driver(name="overlay")))
)
WEB = ServiceRecord(service_id="web", network_id="net", name="web", virtual_ips=("10.0.1.5",))


async def test_they_wait_for_a_network_only_where_it_can_be() -> None:
    records = {record_key(record): record for record in (NETWORK, WEB)}
    waiting = VirtualAddresses(lambda _: None)
    with pytest.raises(SystemFailureError, match="no namespace"):
        await waiting.sync(records, records.keys())
    barred = VirtualAddresses(lambda _: None, lambda _: False)
    await barred.sync(records, records.keys())
    assert await barred.differences() == []
    for made in (waiting, barred):
        made.close()


async def test_the_records_of_routes_are_not_taken_for_networks():
    routes = (
        RouterRecord(),
        HostRecord(host="shop.test", routes=()),
        CertificateRecord(host="shop.test", pem=b""),
    )
    records, opened = {record_key(record): record for record in (NETWORK, *routes)}, []
    addresses = VirtualAddresses(opened.append)
    await addresses.sync(records, records.keys())
    addresses.close()
    assert opened == ["net"]
