"""Which networks of the cluster a node is to make for itself."""

from collections.abc import Mapping

from common.model.container_spec import Driver
from common.model.network import Network, NetworkSpec
from common.protocol.network_records import NetworkRecord, NodeRecord, Record, record_key
from worker.dataplane.cluster_networks import NodeNetworks

HERE = NodeRecord(node_id="n1", number=1, address="192.0.2.1")


class Own:
    """Notes what it is told."""

    def __init__(self) -> None:
        self.configured: list[list[str]] = []

    def prepare_for_narrow_path(self) -> None:
        raise AssertionError("no path is narrow")

    async def follow_cluster(self, networks: Mapping[str, Network]) -> None:
        self.configured.append(sorted(networks))


def network(name: str, driver: str) -> NetworkRecord:
    spec = NetworkSpec(name=name, driver=Driver(name=driver), scope="swarm")
    return NetworkRecord(network=Network(id=name, spec=spec))


def by_key(*records: Record) -> dict[str, Record]:
    return {record_key(record): record for record in records}


async def test_those_that_are_no_overlays_as_long_as_they_are_told_of() -> None:
    own = Own()
    part = NodeNetworks(own)
    await part.sync({}, set())
    records = by_key(HERE, network("lan", "macvlan"), network("app", "overlay"))
    await part.sync(records, set(records))
    assert [one.id for one in part.known()] == ["lan"]
    await part.sync(records, {"endpoint/app/t1"})
    await part.sync(by_key(HERE), {"network/lan"})
    assert own.configured == [["lan"], []]
