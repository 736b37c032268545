"""What ``status`` and a deploy say about the nodes' reports of their hosts."""

from types import SimpleNamespace

import pytest

from common.encoding.codec import encode
from common.model.endpoint import Endpoint, PortConfig, Protocol
from common.model.host import ENTRIES_MAX, BlockedPort, DataPathFault, HostReport
from common.model.network import Network, NetworkSpec
from common.model.node import Node, NodeDescription, NodeState, NodeStatus
from common.operation import OperationState, Status
from manager.dispatcher.dispatcher import DESCRIPTION_BYTES_MAX
from manager.dispatcher.status_reports import registration
from manager.services.blocked_ports import BlockedPorts
from manager.status.problems.hosts import data_path_problems, port_problems
from manager.status.progress.hosts import with_host_warnings

STATE = SimpleNamespace(networks={"n": Network(id="n", spec=NetworkSpec(name="shop"))})
WEB = SimpleNamespace(
    id="s",
    spec=SimpleNamespace(name="web"),
    endpoint=Endpoint(ports=(PortConfig(target_port=80, published_port=8080),)),
)
DEPLOYED = Status("rollout", "s", OperationState.SUCCEEDED, "")


def node(name="w1", state=NodeState.READY, **report):
    description = NodeDescription(hostname=name, host=HostReport(**report))
    return Node(id=name, description=description, status=NodeStatus(state=state))


def fault(network_id=""):
    return (DataPathFault(cause="why", network_id=network_id),)


def blocked(port=8080, protocol=Protocol.TCP):
    return (BlockedPort(protocol=protocol, port=port, cause="in use"),)


CASES = {
    "a healthy node": (node(), []),
    "a failed self-test": (node(faults=fault()), [("critical", "why")]),
    "one network": (node(faults=fault("n")), [("critical", "network shop: why")]),
    "a removed network": (node(faults=fault("gone")), []),
    "a failed update": (node(errors=("mesh: why",)), [("warning", "mesh: why")]),
    "a node that is down": (node(state=NodeState.DOWN, faults=fault()), []),
}


@pytest.mark.parametrize(("given", "expected"), CASES.values(), ids=CASES)
def test_faults_of_the_data_path(given, expected):
    problems = data_path_problems(STATE, given)
    assert [(problem.severity, *problem.reasons) for problem in problems] == expected


def test_a_held_port_names_the_ready_nodes_that_lack_it():
    nodes = [
        node("w2", blocked_ports=blocked()),
        node("w1", blocked_ports=blocked()),
        node("w3", blocked_ports=blocked(81) + blocked(protocol=Protocol.UDP)),
        node("w4", NodeState.DOWN, blocked_ports=blocked()),
    ]
    [problem] = port_problems(BlockedPorts(nodes), WEB)
    assert (problem.severity, *problem.reasons) == ("warning", "nodes w1 and w2: in use")
    warning = "service web is not published on nodes w1 and w2: in use"
    status = with_host_warnings(DEPLOYED, nodes, [WEB], is_confined=False)
    assert status == DEPLOYED._replace(warnings=(warning,))


@pytest.mark.parametrize("is_confined", [False, True])
def test_a_confined_deploy_does_not_get_the_text_of_an_error(is_confined):
    nodes = [node(errors=("other_stack",))]
    [warning] = with_host_warnings(DEPLOYED, nodes, [], is_confined=is_confined).warnings
    assert warning.startswith("node w1 cannot update")
    assert ("other_stack" in warning) is not is_confined


def test_a_hostile_report_is_bounded_before_it_is_stored():
    text, count = "\x1b[2J\n" + "x" * 5000, ENTRIES_MAX + 7
    hostile = node(
        faults=(DataPathFault(cause=text, network_id=text),) * count,
        errors=(text,) * count,
        blocked_ports=(BlockedPort(protocol=Protocol.TCP, port=-1, cause=text),) * count,
    )
    update = registration("w1", hostile.description, "").change(
        SimpleNamespace(nodes={"w1": node()})
    )
    stored = update.object.description.host
    assert len(encode(stored)) < DESCRIPTION_BYTES_MAX / 2
    assert stored.faults[0].cause.isprintable()
    assert stored.blocked_ports[-1].cause.startswith("(7 more are not reported)")
    assert stored.bounded() == stored
