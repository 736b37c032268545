"""Overlay probes between real hosts: narrow paths, closed ports, and the previous release."""

import os
import shlex

import pytest

from integration.support import former_release
from integration.support.address_changes import FAST, problems
from integration.support.cluster import lab
from integration.support.host import Host, wait_for

NAME = f"swarmd-p{os.getpid()}"
BYTES = 300_000
SERVER = f"mkdir /big; head -c {BYTES} /dev/zero >/big/index.html; exec httpd -f -p 80 -h /big"


def drop(host: Host, packets: str = "") -> None:
    """Replaces what the host's provider drops. Without segmentation offload, packets have their size on the wire."""
    host.inside("ip", "link", "set", "eth0", "gso_max_segs", "1")
    rule = f"iifname eth0 {packets} drop;" if packets else ""
    chain = f"chain entering {{ type filter hook prerouting priority -500; {rule} }};"
    host.inside(
        "nft", f"table ip provider; delete table ip provider; table ip provider {{ {chain} }}"
    )


def wait_for_paths(manager: Host, **mtus: int) -> None:
    """Both nodes get answers on exactly these transports."""

    def are_measured() -> bool:
        nodes = manager.engine.get("/swarmd/networks/verify")["Nodes"]
        paths = [path for node in nodes for path in node.get("Paths", ()) if path["Answered"]]
        return [(path["Transport"], path["MTU"]) for path in paths] == [*mtus.items()] * 2

    wait_for(f"the paths {mtus}", are_measured, seconds=60)


def serve(manager: Host, name: str, node: str, options: str) -> None:
    """Without the kernel's own detection of black holes, only the clamp gets the page through."""
    create = (
        f"service create -q --name {name} --constraint node.hostname=={node} --update-monitor 0s"
    )
    words = f"{create} {options} --sysctl net.ipv4.tcp_mtu_probing=0 --entrypoint sh hello:1 -c"
    manager.ctl(*shlex.split(words), SERVER)


def clamped_networks(host: Host) -> int:
    return sum(
        "swarmd-mss" in host.inside("nsenter", f"--net={path}", "nft", "list", "tables").stdout
        for path in (host.exec_root / "networks").iterdir()
    )


def test_running_tasks_send_large_responses_through_a_narrow_path_without_icmp() -> None:
    with lab(NAME, ("m1", "w1")) as cluster:
        cluster.start()
        cluster.form(("m1",), ("w1",), FAST)
        m1, w1 = cluster.hosts.values()
        m1.import_hello("1")
        m1.ctl("network", "create", "-d", "overlay", "--ipv6", "plain")
        m1.ctl("network", "create", "-d", "overlay", "-o", "encrypted", "secret")
        wait_for_paths(m1, vxlan=1500, wireguard=1480)
        serve(m1, "web", "w1", "--network plain --network secret -p 8080:80")
        serve(m1, "client", "m1", "--network plain --network secret")
        assert clamped_networks(m1) == 0

        for host in (m1, w1):
            drop(host, "meta l4proto udp meta length > 1400")
        wait_for_paths(m1, vxlan=1400, wireguard=1388)
        wait_for(
            "the note",
            lambda: "m1 and w1 (MTU 1388)" in str(m1.engine.get("/swarmd/problems")["Notes"]),
        )
        wait_for(
            "the host to adapt",
            lambda: "1" in w1.inside("cat", "/proc/sys/net/ipv4/tcp_mtu_probing").stdout,
        )
        assert len(m1.page()) == BYTES
        addresses = [
            address.partition("/")[0]
            for attachment in m1.running("web")[0]["NetworksAttachments"]
            if attachment["Network"]["Spec"]["Name"] != "ingress"
            for address in attachment["Addresses"]
        ]
        targets = " ".join(f"[{address}]" if ":" in address else address for address in addresses)
        fetch = f"for to in web {targets}; do timeout 10 wget -qO- http://$to/ | wc -c; done"
        assert m1.ctl("exec", "client.1", "sh", "-c", fetch).stdout.split() == [str(BYTES)] * 4

        # With a path MTU that the host knows, VXLAN rejects large TCP packets although fragments would pass.
        m1.inside("ip", "route", "add", w1.address, "dev", "eth0", "mtu", "1420")
        for host in (m1, w1):
            drop(host)
        wait_for_paths(m1, vxlan=1420, wireguard=1480)

        m1.inside("ip", "route", "del", w1.address)
        wait_for_paths(m1, vxlan=1500, wireguard=1480)
        wait_for("full segments", lambda: clamped_networks(m1) == 0)


@pytest.mark.exhaustive
def test_a_join_warns_of_closed_ports_and_probes_need_no_ingress_network() -> None:
    with lab(NAME, ("m1", "w1")) as cluster:
        cluster.start()
        m1, w1 = cluster.hosts.values()
        m1.init()
        m1.engine.delete("/networks/ingress")
        m1.ctl("network", "create", "-d", "overlay", "plain")
        m1.ctl("network", "create", "-d", "overlay", "-o", "encrypted", "secret")
        drop(w1, "udp dport != 4789")
        token = m1.ctl("swarm", "join-token", "-q", "worker").stdout.strip()
        [warning] = w1.ctl("swarm", "join", "--token", token, m1.address).stderr.splitlines()
        assert "UDP ports 51840 and 51841" in warning
        drop(w1)
        wait_for_paths(m1, vxlan=1500, wireguard=1480)
        assert "wireguard" in m1.ctl("network", "verify", "--paths").stdout

        m1.ctl("network", "create", "-d", "overlay", "--ingress", "-o", "encrypted", "ingress")
        m1.ctl("network", "rm", "plain", "secret")
        wait_for_paths(m1, wireguard=1480)
        w1.ctl("swarm", "leave")
        assert not list(w1.exec_root.glob("probes-*"))


@pytest.mark.exhaustive
def test_a_worker_of_0_4_0_is_probed_as_before() -> None:
    release = former_release.checkout(former_release.V0_4_0)
    with lab(NAME, ("m1", "w1")) as cluster:
        cluster.start()
        cluster.form(("m1",), ("w1",), FAST)
        m1, w1 = cluster.hosts.values()
        former_release.switch(w1, release)
        m1.ctl("network", "create", "-d", "overlay", "-o", "encrypted", "secret")
        drop(w1, "udp dport 4789")
        wait_for(
            "both ends to report", lambda: ("", "overlay-partition") in problems(m1), seconds=60
        )
        drop(w1)
        wait_for("w1 to get answers", lambda: "unreachable over the overlay: none" in w1.tail())
        listing = ("network", "verify", "--paths", "--format", "{{.Transport}} {{.RoundTrip}}")
        wait_for("m1 to get answers", lambda: m1.ctl(*listing).stdout == "ingress -\n")
        assert not [kind for _, kind in problems(m1) if "overlay" in kind]


@pytest.mark.exhaustive
def test_a_join_images_and_volumes_cross_a_narrow_path_without_icmp() -> None:
    with lab(NAME, ("m1", "w1")) as cluster:
        cluster.change("w1", path_mtu=1280, drops_icmp=True, drops_fragments=True)
        cluster.start()
        cluster.form(("m1",), ("w1",), FAST)
        m1, w1 = cluster.hosts.values()
        m1.import_hello("1")
        m1.ctl(
            "service",
            "create",
            "-q",
            "--name=db",
            "--mount=src=rows,dst=/rows",
            "--constraint=node.role==manager",
            "hello:1",
        )
        m1.ctl("service", "update", "-q", "--constraint-rm=node.role==manager", "db")
        rows, path = os.urandom(10 * BYTES), "volumes/rows/_data/table"
        (m1.data_root / path).write_bytes(rows)

        wait_for_paths(m1, vxlan=1280)
        m1.ctl("volume", "move", "rows", "w1")
        assert (w1.data_root / path).read_bytes() == rows
        assert m1.ctl("exec", "db.1", "stat", "-c%s", "/rows/table").stdout.strip() == str(
            len(rows)
        )
