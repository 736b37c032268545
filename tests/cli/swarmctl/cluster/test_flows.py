import pytest

from cli.swarmctl.cluster import flows
from cli.swarmctl.cluster.facts import WORKER
from cli.swarmctl.cluster.flows import Flow
from tests.support.cluster_hosts import bare, member, swarm_of

UDP = ["4790/udp", "51840/udp", "51841/udp"]


def ports(found, source, destination):
    return [flow.port for flow in found if flow[:2] == (f"root@h{source}", f"root@h{destination}")]


def test_only_managers_need_the_manager_port():
    found = flows.host_flows([bare(1), bare(2, WORKER, share_port=8000)], None, 4790)
    assert ports(found, 2, 1) == ["2377/tcp", "7946/tcp", *UDP]
    assert ports(found, 1, 2) == ["8000/tcp", *UDP]


def test_existing_nodes_are_tested_only_against_new_hosts():
    swarm = swarm_of("LW", n1={"manager_address": "10.0.0.1:4000"})
    found = flows.host_flows([member(1), member(2), bare(3, WORKER)], swarm, 4790)
    assert ports(found, 3, 1) == ["4000/tcp", "7946/tcp"]
    assert ports(found, 2, 3) == ["7946/tcp", *UDP]
    assert ports(found, 1, 2) == []


def test_closed_ports_are_grouped_by_host():
    targets = [bare(1, firewall="ufw"), bare(2), bare(3)]
    lost = [flow for flow in flows.host_flows(targets, None, 4789) if flow.destination == "root@h1"]
    ((host, text),) = flows.closed_port_problems(lost, targets)
    assert host == "root@h1"
    assert "51841/udp at 10.0.0.1 cannot be reached from root@h2, root@h3: --open-firewall" in text
    assert "root@h1,advertise-addr=IP" in text


def test_a_full_size_packet_fills_the_smaller_mtu():
    found = flows.overlay_flows({"a": 8950, "b": 1450})
    assert [flow.size for flow in found if flow.port == flows.OVERLAY_UDP] == [0, 1422, 0, 1422]


def is_tcp(flow: Flow) -> bool:
    return flow.port == flows.OVERLAY_TCP


@pytest.mark.parametrize(
    ("is_lost", "expected"),
    [
        (lambda flow: False, []),
        (lambda flow: flow.source == "a" or is_tcp(flow), [("b", "open 4789/udp")]),
        (lambda flow: flow.source == "a" and flow.size, [("b", "those of 1450 bytes")]),
        (is_tcp, [("b", "checksum-offload")]),
    ],
)
def test_lost_overlay_traffic_is_explained_by_its_cause(is_lost, expected):
    lost = filter(is_lost, flows.overlay_flows({"a": 1450, "b": 1450}))
    found = list(flows.overlay_problems(lost, 4789))
    assert [host for host, _ in found] == [host for host, _ in expected]
    assert all(part in text for (_, text), (_, part) in zip(found, expected, strict=True))


def test_firewall_rules_admit_only_the_peers():
    assert flows.firewall_commands("ufw", ["2377/tcp", "7946/tcp", "4789/udp"], {"10.0.0.2"}) == [
        "ufw allow proto tcp from 10.0.0.2 to any port 2377,7946 comment swarmd",
        "ufw allow proto udp from 10.0.0.2 to any port 4789 comment swarmd",
    ]
    *_, runtime, permanent = flows.firewall_commands("firewalld", ["4789/udp"], {"2001:db8::2"})
    assert (
        "'rule family=ipv6 source address=2001:db8::2 port port=4789 protocol=udp accept'"
        in runtime
    )
    assert permanent.replace(" --permanent", "") == runtime != permanent


@pytest.mark.parametrize(
    "address", ["any", "0.0.0.0/0", "10.0.0.2; true", "0.0.0.0", "::", "fd00::1%$(true)"]
)
def test_an_address_that_a_node_reports_cannot_widen_a_rule_or_add_a_command(address):
    with pytest.raises(ValueError, match="address"):
        flows.firewall_commands("ufw", ["2377/tcp", "4789/udp"], {address})
