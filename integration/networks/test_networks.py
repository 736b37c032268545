"""A swarm of three hosts and its networks, from the command line to the packets."""

import collections
import json
import os
import re
from collections.abc import Iterator

import pytest

from integration.support.cluster import Cluster
from integration.support.host import Host, wait_for
from integration.support.network_cluster import (
    HOSTS,
    create,
    places,
    three_hosts,
    verify,
    virtual_ip,
)

OVERLAY_MTU, ENCRYPTED_MTU = 1450, 1370
ICMP_HEADERS = 28


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with three_hosts(f"swarmd-o{os.getpid()}") as made:
        yield made


@pytest.fixture(scope="module")
def web(cluster: Cluster) -> str:
    """One task on each host, on the networks front and back."""
    manager = cluster["m1"]
    manager.docker("network", "create", "-d", "overlay", "--attachable", "front")
    manager.docker(
        "network", "create", "-d", "overlay", "--ipv6", "--subnet", "10.77.0.0/24",
        "--subnet", "fd77::/64", "back",
    )  # fmt: skip
    create(cluster, "web", "--mode", "global", "--network", "front", "--network", "back")
    return "web"


def test_tasks_on_all_hosts_reach_each_other(cluster: Cluster, web: str) -> None:
    found = places(cluster, web, "back")
    assert sorted(place.node for place in found) == sorted(HOSTS)
    assert len({place.address for place in found}) == len(HOSTS)
    for one in found:
        for other in found:
            full = str(OVERLAY_MTU - ICMP_HEADERS)
            said = one.run("ping", "-c", "1", "-W", "10", "-s", full, other.address)
            assert "1 packets received" in said


def test_a_name_leads_to_every_task_and_a_virtual_address_to_one(
    cluster: Cluster, web: str
) -> None:
    found = places(cluster, web, "front")
    first = found[0]
    listed = first.run("nslookup", "tasks.web")
    addresses = set(re.findall(r"Address(?: \d+)?: (\d+\.\d+\.\d+\.\d+)", listed))
    on_front, on_back = (
        {place.address for place in places(cluster, web, name)} for name in ("front", "back")
    )
    assert on_front <= addresses or on_back <= addresses
    vip = virtual_ip(cluster, web, "front")
    told = first.run("nslookup", "web")
    assert vip in told or virtual_ip(cluster, web, "back") in told
    with first.host.load_from_container(first.pid, vip, 80, connections=2) as load:
        for place in found:
            assert "Hello" in place.run("wget", "-q", "-O", "-", "http://web/")
    assert load.failures == []
    pages = collections.Counter(load.result["pages"])
    assert len(pages) == len(HOSTS), pages


def test_a_worker_knows_the_networks_of_its_containers(cluster: Cluster, web: str) -> None:
    """Agents that run on each node ask their own engine where they are."""
    worker = cluster["w1"]
    [container] = worker.docker("ps", "-q", "--no-trunc", "--filter", f"name={web}").stdout.split()
    [shown] = json.loads(worker.docker("inspect", container).stdout)
    places = shown["NetworkSettings"]["Networks"]
    assert {"front", "back"} <= places.keys()
    listed = worker.docker("network", "ls", "--format", "{{.Name}} {{.Scope}}").stdout.splitlines()
    assert {"front swarm", "back swarm", "ingress swarm", "bridge local"} <= set(listed)
    for name, place in places.items():
        [network] = json.loads(worker.docker("network", "inspect", place["NetworkID"]).stdout)
        assert network["Name"] == name
        assert network["Containers"][container]["IPv4Address"].startswith(place["IPAddress"])


def test_tasks_stand_in_the_network_outside(cluster: Cluster) -> None:
    """Macvlan: each node has its own part of the addresses, or the managers give them all."""
    manager = cluster["m1"]
    for number, host in enumerate(HOSTS, start=1):
        cluster[host].docker(
            "network", "create", "--config-only", "--subnet", "10.88.0.0/24", "--ip-range", f"10.88.0.{32 * number}/27",
            "--gateway", "10.88.0.1", "-o", "parent=eth0", "here",
        )  # fmt: skip
    make = ("network", "create", "-d", "macvlan", "--scope", "swarm")
    manager.docker(*make, "--config-from", "here", "--attachable", "parts")
    manager.docker(*make, "--subnet", "10.89.0.0/24", "-o", "parent=eth0", "whole")
    for network in ("parts", "whole"):
        create(cluster, f"on-{network}", "--mode", "global", "--network", network)
        found = places(cluster, f"on-{network}", network)
        addresses = {place.node: place.address for place in found}
        assert len(set(addresses.values())) == len(HOSTS), addresses
        if network == "parts":
            by_host = [int(addresses[host].rpartition(".")[2]) // 32 for host in HOSTS]
            assert by_host == [1, 2, 3]
        for place in found:
            told = place.run("nslookup", f"on-{network}")
            assert set(addresses.values()) <= set(re.findall(r"\d+\.\d+\.\d+\.\d+", told))
            for address in addresses.values():
                assert "1 packets received" in place.run("ping", "-c", "1", "-W", "10", address)

    before = places(cluster, "on-parts", "parts")
    worker = cluster["w1"]
    cluster.kill("w1")
    worker.start()
    run = ("run", "--rm", "--network", "parts", "hello:1", "ip", "addr")
    # Only while a manager can be asked for a place: not in the first moments.
    said = wait_for("a place on it", lambda: worker.docker(*run, check=False).stdout)
    assert re.search(r"inet 10\.88\.0\.(6[4-9]|[78]\d|9[0-5])/24", said), said
    assert places(cluster, "on-parts", "parts") == before
    for place in before:
        assert "1 packets received" in before[0].run("ping", "-c", "1", "-W", "10", place.address)
    verify(cluster)
    manager.docker("service", "rm", "on-parts", "on-whole")
    for host, network in (("m1", "parts"), ("m1", "whole"), *((host, "here") for host in HOSTS)):
        remove_when_free(cluster[host], network)


def remove_when_free(host: Host, network: str) -> None:
    def is_gone() -> bool:
        return host.docker("network", "rm", network, check=False).returncode == 0

    wait_for(f"network {network} to be free", is_gone, seconds=60)


def test_networks_are_apart(cluster: Cluster, web: str) -> None:
    cluster["m1"].docker("network", "create", "-d", "overlay", "other")
    create(cluster, "alone", "--network", "other")
    lone = places(cluster, "alone", "other")[0]
    target = places(cluster, web, "back")[0]
    assert "can't find web" in lone.run("nslookup", "web", check=False)
    said = lone.run("ping", "-c", "1", "-W", "1", target.address, check=False)
    assert "0 packets received" in said or "unreachable" in said
    cluster["m1"].ctl("service", "rm", "alone")


def test_a_container_of_nobody_joins_an_attachable_network(cluster: Cluster, web: str) -> None:
    worker = cluster["w1"]
    vip = virtual_ip(cluster, web, "front")
    said = worker.docker(
        "run", "--rm", "--network", "front", "hello:1", "wget", "-q", "-O", "-", f"http://{vip}/"
    ).stdout
    assert "Hello" in said
    assert (
        "Hello"
        in worker.docker(
            "run", "--rm", "--network", "front", "hello:1", "wget", "-q", "-O", "-", "http://web/"
        ).stdout
    )
    refused = worker.docker("run", "--rm", "--network", "back", "hello:1", "true", check=False)
    assert refused.returncode == 125
    assert "back" in refused.stderr


def test_a_container_leaves_by_name_what_it_joined_by_an_id(cluster: Cluster, web: str) -> None:
    worker = cluster["w1"]
    front = cluster["m1"].docker("network", "inspect", "-f", "{{.Id}}", "front").stdout.strip()
    worker.docker("run", "-d", "--name", "moving", "--network", front[:12], "hello:1")
    before = address_on(worker, "moving", "front")
    worker.docker("network", "connect", "bridge", "moving")
    assert address_on(worker, "moving", "front") == before
    said = worker.docker("network", "connect", "front", "moving", check=False)
    assert "endpoint with name moving already exists in network front" in said.stderr
    worker.docker("network", "disconnect", "front", "moving")
    shown = worker.docker("inspect", "-f", "{{json .NetworkSettings.Networks}}", "moving").stdout
    assert list(json.loads(shown)) == ["bridge"]
    worker.docker("rm", "-f", "moving")


def test_other_nodes_find_a_renamed_container_by_its_new_name_alone(
    cluster: Cluster, web: str
) -> None:
    """Else whoever takes the old name shares its callers with it."""
    worker = cluster["w1"]
    caller = next(place for place in places(cluster, web, "front") if place.node != "w1")
    run = ("run", "-d", "--network", "front", "--name")
    worker.docker(*run, "db", "hello:1")
    worker.docker("rename", "db", "old-db")
    old = address_on(worker, "old-db", "front")
    wait_for("the new name", lambda: old in caller.run("nslookup", "old-db."), seconds=20)
    worker.docker(*run, "db", "hello:1")
    told = caller.run("nslookup", "db.")
    assert address_on(worker, "db", "front") in told
    assert old not in told
    worker.docker("rm", "-f", "db", "old-db")


def address_on(host: Host, container: str, network: str) -> str:
    shown = json.loads(host.docker("inspect", container).stdout)[0]
    address: str = shown["NetworkSettings"]["Networks"][network]["IPAddress"]
    return address


def test_every_node_is_as_stored_also_after_kill(cluster: Cluster, web: str) -> None:
    verify(cluster)
    place = next(place for place in places(cluster, web, "front") if place.node == "w1")
    other = next(place for place in places(cluster, web, "front") if place.node == "w2")
    with place.host.load_from_container(place.pid, other.address, 80) as load:
        cluster.kill("w1")
        cluster.kill("w2")
        cluster.start("w1", "w2")
    assert load.failures == []
    assert load.requests > 0
    verify(cluster)


def test_an_encrypted_network_carries_full_packets_and_leaves_nothing(cluster: Cluster) -> None:
    manager = cluster["m1"]
    manager.ctl("network", "create", "-d", "overlay", "--opt", "encrypted", "quiet")
    create(cluster, "secret", "--mode", "global", "--network", "quiet")
    found = places(cluster, "secret", "quiet")
    assert len(found) == len(HOSTS)
    for one in found:
        for other in found:
            full = str(ENCRYPTED_MTU - ICMP_HEADERS)
            said = one.run("ping", "-c", "1", "-W", "10", "-s", full, other.address)
            assert "1 packets received" in said
    verify(cluster)
    manager.ctl("service", "rm", "secret")
    wait_for(
        "the network to be unused",
        lambda: manager.ctl("network", "rm", "quiet", check=False).returncode == 0,
    )
    left = [host.exec_root / "crypt" for host in cluster.hosts.values()]
    wait_for("encryption to go", lambda: not any(path.exists() for path in left))
    verify(cluster)


_CGI = r"printf '#!/bin/sh\necho\necho $REMOTE_ADDR\n' >who && chmod 755 who"
TELLS_ITS_CLIENT = (
    f"mkdir -p /www/cgi-bin && cd /www/cgi-bin && {_CGI} && exec httpd -f -p 80 -h /www"
)


def test_a_port_of_every_node_shows_the_client_where_it_is_asked_to(cluster: Cluster) -> None:
    manager = cluster["m1"]
    preserve, client = "swarmd.publish.client-address=preserve", cluster.switch.address

    def create(name: str, port: int, *options: str) -> None:
        manager.docker(
            "service", "create", "-d", "--name", name, "-p", f"{port}:80", *options,
            "--constraint", "node.hostname==w2", "--no-healthcheck", "hello:1", "sh", "-c", TELLS_ITS_CLIENT,
        )  # fmt: skip
        manager.wait_running(name)

    create("hidden", 8091)
    create("changed", 8093)
    manager.ctl("service", "update", "--label-add", preserve, "changed")
    create("kept", 8092, "--label", preserve)
    for host in cluster.hosts.values():
        assert seen_by(host, 8092) == client
        assert seen_by(host, 8093) == client
        assert seen_by(host, 8091) not in ("", client)
    manager.ctl("service", "rm", "hidden", "changed", "kept")


def seen_by(host: Host, port: int) -> str:
    """Whom a task takes for its client that is asked at this host's port from outside."""
    url = f"http://{host.address}:{port}/cgi-bin/who"
    ask = ("curl", "-sS", "-m", "3", url)
    said = wait_for("an answer", lambda: host.from_client(*ask, check=False).stdout)
    return said.strip().strip("[]").rpartition(":")[2]
