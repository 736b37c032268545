"""Traffic stays near the database when hosts are far apart."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from integration.support.distant_shop import PORT, distant_shop, visit, wait_until_served_by
from integration.support.host import wait_for
from worker.balancer.nearby import CONNECTIONS_PER_TASK
from worker.kernel.namespaces import in_network_namespace_at


@pytest.fixture(scope="module")
def cluster():
    with distant_shop() as made:
        yield made


def container(host, service):
    return host.ctl("ps", "-q", "--filter", f"name=shop_{service}").stdout.strip()


def answering(address):
    found = set()
    for _ in range(4):
        with socket.create_connection(address, 30) as client, client.makefile() as answer:
            client.sendall(b"GET / HTTP/1.0\r\n\r\n")
            found.add(answer.read().split()[-1])
    return found


def test_nodes_show_their_sites_and_have_the_expected_rules(cluster):
    assert "Site:\t\t\t2\n" in cluster["m1"].ctl("node", "inspect", "--pretty", "w1").stdout
    assert cluster["m1"].ctl("network", "verify").returncode == 0


@pytest.mark.parametrize("is_published", [True, False])
def test_connections_spill_over_only_while_many_are_open(cluster, is_published):
    host = cluster["m1"]
    namespace, address = f"/run/netns/{cluster.switch.namespace}", (host.address, PORT)
    if not is_published:
        pid = host.ctl("inspect", "-f", "{{.State.Pid}}", container(host, "db")).stdout.strip()
        template = "{{(index .Endpoint.VirtualIPs 1).Addr}}"
        virtual = host.ctl("service", "inspect", "-f", template, "shop_web").stdout
        namespace, address = f"/proc/{pid}/ns/net", (virtual.partition("/")[0], 80)
    with in_network_namespace_at(namespace):
        assert answering(address) == {"m1"}
        with ExitStack() as idle:
            for number in range(CONNECTIONS_PER_TASK):
                idle.enter_context(socket.create_connection(address, 30))
                if number % 8 == 0:  # the server's backlog is short
                    answering(address)
            assert answering(address) == {"m1", "w1"}
        wait_for("the preference to return", lambda: answering(address) == {"m1"})


@pytest.mark.exhaustive
def test_an_update_loses_no_request(cluster):
    with ThreadPoolExecutor() as pool:
        update = pool.submit(cluster["m1"].ctl, "service", "update", "--force", "shop_web")
        while not update.done():
            assert {visit(cluster, router)[0] for router in cluster.hosts} <= {"m1", "w1"}
        update.result()
    wait_until_served_by(cluster, "w1", {"m1"})


def test_the_distant_task_answers_when_the_nearby_one_dies(cluster):
    with ThreadPoolExecutor() as pool:
        kill = pool.submit(cluster["m1"].ctl, "kill", container(cluster["m1"], "web"))
        wait_until_served_by(cluster, "m1", {"w1"})
        assert kill.result().returncode == 0
