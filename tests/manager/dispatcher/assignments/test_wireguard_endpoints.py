"""The WireGuard endpoints in the record of a node."""

import pytest

from common.model.node import Node, NodeDescription, NodeSpec, NodeStatus, Role
from common.model.traffic import TrafficStage
from common.protocol.network_records import NodeRecord
from manager.dispatcher.assignments.node_paths import with_connectivity

OBSERVED = "192.0.2.1"


def record(
    *claimed: str, stage: TrafficStage = TrafficStage.TESTING, role: Role = Role.WORKER
) -> NodeRecord:
    node = Node(
        id="n",
        spec=NodeSpec(role=role),
        status=NodeStatus(addr=OBSERVED),
        description=NodeDescription(source_addresses=claimed),
    )
    return with_connectivity(
        NodeRecord(node_id="n", number=1, address=claimed[0], stage=stage), {"n": node}
    )


def test_many_claimed_addresses_displace_neither_the_observed_one_nor_ipv6() -> None:
    found = record(*(f"10.0.0.{host}" for host in range(1, 17)), "invalid", "fd00::1")
    assert found.endpoints == ("10.0.0.1", OBSERVED, "10.0.0.2", "fd00::1")


@pytest.mark.parametrize(
    "claimed",
    [
        "127.0.0.2",
        "::1",
        "::ffff:127.0.0.1",
        "169.254.0.9",
        "fe80::1",
        "0.0.0.1",
        "224.0.0.1",
        "ff02::1",
        "255.255.255.255",
        "250.0.0.7",
    ],
)
def test_a_special_address_is_no_endpoint(claimed: str) -> None:
    assert record(claimed).endpoints == (OBSERVED,)


def test_only_managers_relay_and_a_plain_swarm_is_unchanged() -> None:
    assert [role for role in Role if record(OBSERVED, role=role).is_relay] == [Role.MANAGER]
    plain = record(OBSERVED, stage=TrafficStage.PLAIN, role=Role.MANAGER)
    assert plain == NodeRecord(node_id="n", number=1, address=OBSERVED)
