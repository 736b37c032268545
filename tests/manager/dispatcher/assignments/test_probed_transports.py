"""The transports that the records tell each node to probe."""

from dataclasses import replace

import pytest

from common.features import GUARDS, HOSTS
from common.model.cluster import Cluster
from common.model.network import OVERLAY, Network, NetworkSpec
from common.model.node import Node, NodeDescription, NodeStatus
from common.protocol.network_records import EVERYWHERE, NodeRecord
from manager.dispatcher.assignments.network_records import RecordTable
from tests.support.builders import state_of


def network(name: str, driver: str = OVERLAY, **options: str) -> Network:
    spec = NetworkSpec(name=name)
    return Network(
        id=name, spec=replace(spec, driver=replace(spec.driver, name=driver, options=options))
    )


PLAIN, SECRET = network("plain"), network("secret", encrypted="")
CASES = {
    "both, without any task": (
        HOSTS,
        HOSTS,
        b"key",
        [PLAIN, SECRET],
        (4789, ("vxlan", "wireguard")),
    ),
    "only encrypted networks": (HOSTS, HOSTS, b"key", [SECRET], (4789, ("wireguard",))),
    "no overlay network": (HOSTS, HOSTS, b"key", [network("lan", "macvlan")], (4789, ())),
    "a node without WireGuard": (HOSTS, HOSTS, b"", [PLAIN, SECRET], (4789, ("vxlan",))),
    "an older node": (HOSTS, GUARDS, b"key", [PLAIN, SECRET], (0, ())),
    "older managers": (GUARDS, HOSTS, b"key", [PLAIN, SECRET], (0, ())),
}


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_a_node_probes_what_it_supports_and_the_swarm_uses(
    case: tuple[str, str, bytes, list[Network], object],
) -> None:
    enabled, supported, key, networks, expected = case
    description = NodeDescription(features=(supported,), wireguard_key=key)
    node = Node(id="n", number=1, description=description, status=NodeStatus(addr="192.0.2.1"))
    state = state_of([Cluster(id="c", features=(enabled,)), node, *networks])
    record = RecordTable(state).of(EVERYWHERE)["node/n"]
    assert isinstance(record, NodeRecord)
    assert (record.probe_port, record.probed_transports) == expected
