"""Why a task has no node, in SwarmKit's words."""

from dataclasses import replace

import pytest

from common.model.container_spec import ContainerSpec
from common.model.node import HOST_ADDRESSES, Availability, Node, NodeState
from common.model.task import NetworkAttachment, Task, TaskSpec, TaskState
from manager.scheduler.cluster import Cluster
from manager.scheduler.explain import Explanation, explain, explain_preassigned
from tests.support.placing import (
    cluster_of,
    host_port,
    node,
    settle,
    spec,
    task,
    tasks,
    units,
)

CASES: dict[str, tuple[list[Node], Task, str]] = {
    "there are no nodes": ([], task("t"), "no suitable node"),
    "one node is down": (
        [node("a", state=NodeState.DOWN)],
        task("t"),
        "no suitable node (1 node not available for new tasks)",
    ),
    "several are not open": (
        [node("a", availability=Availability.PAUSE), node("b", availability=Availability.DRAIN)],
        task("t"),
        "no suitable node (2 nodes not available for new tasks)",
    ),
    "resources are short": (
        [node("a", cpus=1)],
        task("t", of=spec(cpus=2)),
        "no suitable node (insufficient resources on 1 node)",
    ),
    "the reason that most nodes have stands first": (
        [
            node("a", cpus=1),
            *(node(f"b{n}", cpus=4) for n in range(3)),
            node("c", state=NodeState.DOWN),
            node("d", state=NodeState.DOWN),
        ],
        task("t", of=spec(cpus=2, constraints=["node.role==manager"])),
        (
            "no suitable node (scheduling constraints not satisfied on 3 nodes; "
            "2 nodes not available for new tasks; insufficient resources on 1 node)"
        ),
    ),
    "the platform is another": (
        [node("a", platform="linux/aarch64")],
        task("t", of=spec(platforms=["linux/amd64"])),
        "no suitable node (unsupported platform on 1 node)",
    ),
    "networks of the cluster are more than a node knows": (
        [node("a"), node("b")],
        task("t", networks=(NetworkAttachment(network_id="net"),)),
        "no suitable node (missing plugin on 2 nodes)",
    ),
}


@pytest.mark.parametrize(("nodes", "waiting", "expected"), CASES.values(), ids=CASES)
def test_explain(nodes: list[Node], waiting: Task, expected: str) -> None:
    cluster = cluster_of(nodes)
    assert expected == explain(cluster.requirement_of(waiting), waiting.service_id, cluster).reasons


def test_a_port_that_is_taken() -> None:
    waiting = task("t", ports=(host_port(80),))
    cluster = cluster_of([node("a")], [task("o", on="a", ports=(host_port(80),))])
    expected = "no suitable node (host-mode port already in use on 1 node)"
    assert expected == explain(cluster.requirement_of(waiting), "web", cluster).reasons


def at_address(address: str) -> TaskSpec:
    label = {"swarmd.run.publish": f"{address}:80:80"}
    return replace(spec(), container_spec=ContainerSpec(image="a", labels=label))


AT_ADDRESSES = {
    "taken on all addresses": (
        task("o", on="a", ports=(host_port(80),)),
        "no suitable node (host-mode port already in use on 1 node)",
    ),
    "taken at this one": (
        task("o", on="a", of=at_address("127.0.0.1")),
        "no suitable node (host-mode port already in use on 1 node)",
    ),
    "taken at another one": (task("o", on="a", of=at_address("127.0.0.2")), "no suitable node"),
}


@pytest.mark.parametrize("case", AT_ADDRESSES)
def test_a_port_at_one_address_of_the_host(case: str) -> None:
    there, expected = AT_ADDRESSES[case]
    waiting = task("t", of=at_address("127.0.0.1"))
    cluster = cluster_of([node("a", plugins=[HOST_ADDRESSES])], [there])
    assert expected == explain(cluster.requirement_of(waiting), "web", cluster).reasons


def test_agents_that_would_not_publish_it_get_no_task_with_such_a_port() -> None:
    waiting = task("t", of=at_address("127.0.0.1"))
    cluster = cluster_of([node("a")])
    expected = "no suitable node (ports at a host address need a newer swarmd on 1 node)"
    assert expected == explain(cluster.requirement_of(waiting), "web", cluster).reasons


def test_what_the_group_itself_has_filled_counts() -> None:
    cluster = cluster_of([node("a", cpus=1), node("b", cpus=1)])
    waiting = tasks(3, of=spec(cpus=1, max_replicas=1))
    settle(waiting, cluster)
    expected = "no suitable node (insufficient resources on 2 nodes)"
    assert expected == explain(cluster.requirement_of(waiting[0]), "web", cluster).reasons


def test_the_limit_of_replicas() -> None:
    cluster = cluster_of([node("a")])
    waiting = tasks(2, of=spec(max_replicas=1))
    settle(waiting, cluster)
    expected = "no suitable node (max replicas per node limit exceed)"
    assert expected == explain(cluster.requirement_of(waiting[0]), "web", cluster).reasons


def test_a_task_of_a_global_service_speaks_of_its_node_only() -> None:
    waiting = task("t", of=spec(cpus=2), on="a", state=TaskState.PENDING)
    cluster = cluster_of([node("a", cpus=1), node("b", state=NodeState.DOWN)])
    assert str(explain_preassigned(waiting, cluster)) == (
        "insufficient resources on 1 node: needs 2 CPUs, most free is 1 (host-a)"
    )


DETAILS: dict[str, tuple[list[Node], Task, str]] = {
    "there are no nodes": ([], task("t"), ""),
    "the nodes that are not open, and why": (
        [
            node("a", availability=Availability.PAUSE),
            node("b", availability=Availability.DRAIN),
            *(node(f"c{n}", state=NodeState.DOWN) for n in range(3)),
        ],
        task("t"),
        "host-a is paused, host-b is drained, host-c0 is down, and 2 more",
    ),
    "the node with the most memory": (
        [node("a", memory=1.5), node("b", memory=23.5), node("c", memory=2)],
        task("t", of=spec(memory=200)),
        "needs 200 GiB of memory, most free is 23.5 GiB (host-b)",
    ),
    "each resource that is short": (
        [node("a", cpus=0.5, memory=0.25, generic=[units("gpu", 1)]), node("b", memory=4)],
        task("t", of=spec(cpus=2, memory=1, generic=[units("gpu", 2)])),
        "needs 2 CPUs, most free is 0.5 (host-a); needs 2 gpu, most free is 1 (host-a)",
    ),
    "each node lacks something else": (
        [node("a", cpus=4, memory=1), node("b", cpus=1, memory=4)],
        task("t", of=spec(cpus=2, memory=2)),
        "needs 2 CPUs, 2 GiB of memory on one node",
    ),
    "the constraint that excludes the most nodes": (
        [node("a", labels={"disk": "ssd"}), node("b"), node("c")],
        task("t", of=spec(constraints=["node.role != worker", "node.labels.disk==ssd"])),
        "node.role!=worker excludes 3 nodes, node.labels.disk==ssd excludes 2 nodes",
    ),
    "the image's platform": (
        [node("a")],
        task("t", of=spec(platforms=["linux/arm64"])),
        "the image is for linux/arm64",
    ),
    "the plugin": (
        [node("a")],
        task("t", networks=(NetworkAttachment(network_id="net"),)),
        "needs Network/overlay",
    ),
}


@pytest.mark.parametrize(("nodes", "waiting", "expected"), DETAILS.values(), ids=DETAILS)
def test_details(nodes: list[Node], waiting: Task, expected: str) -> None:
    cluster = cluster_of(nodes)
    assert explain(cluster.requirement_of(waiting), waiting.service_id, cluster).details == expected


def test_details_of_what_others_have_taken() -> None:
    cluster = cluster_of([node("a")], [task("o", on="a", ports=(host_port(80),))])
    waiting = task("t", ports=(host_port(80), host_port(81)))
    assert explain(cluster.requirement_of(waiting), "web", cluster).details == "80/tcp"
    replicas = tasks(2, of=spec(max_replicas=1))
    settle(replicas, cluster)
    why = explain(cluster.requirement_of(replicas[0]), "web", cluster)
    assert why.details == "at most 1 on each node"


def test_tells_new_reasons_from_new_details() -> None:
    why = Explanation("no suitable node (insufficient resources on 2 nodes)", "most free is 2")
    assert why.has_reasons_of("no suitable node (insufficient resources on 2 nodes)")
    assert why.has_reasons_of(f"{why.reasons}: most free is 1")
    assert not why.has_reasons_of("no suitable node (insufficient resources on 1 node)")
    assert not why.has_reasons_of("")


def test_a_task_that_needs_a_newer_agent_names_the_nodes_to_upgrade() -> None:
    cluster = Cluster()
    cluster.node_changed(None, node("n1"))
    needy = Task(id="t", service_labels={"swarmd.volume.keep-anonymous": "true"})
    expected = "no suitable node (the task needs a newer swarmd on 1 node): upgrade host-n1"
    assert str(explain(cluster.requirement_of(needy), "web", cluster)) == expected


def test_a_task_with_a_route_needs_an_agent_that_waits_for_its_requests() -> None:
    cluster = Cluster()
    old = node("n1")
    description = replace(old.description, features=("volumes", "jobs", "access"))
    cluster.node_changed(None, replace(old, description=description))
    routed = Task(id="t", service_labels={"swarmd.route": "shop.test:80"})
    expected = "no suitable node (the task needs a newer swarmd on 1 node): upgrade host-n1"
    assert str(explain(cluster.requirement_of(routed), "web", cluster)) == expected
