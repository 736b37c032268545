"""Hosts whose addresses change, hosts behind 1:1 NAT, and a swarm over an existing WireGuard link."""

import ipaddress
import os
import socket
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from cli.lab.links import BRIDGE
from cli.lab.programs import inside
from integration.support.address_changes import (
    FAST,
    SECONDS,
    is_manager,
    move,
    named_command,
    problems,
    serve_on,
    wait_until_settled,
)
from integration.support.cluster import Cluster, lab
from integration.support.host import Host, wait_for
from integration.support.links import run

NAME = f"swarmd-a{os.getpid()}"
PUBLIC, TUNNEL = "203.0.113", "10.99.0"


def test_nodes_follow_their_own_addresses_and_that_of_their_only_manager() -> None:
    with lab(NAME, ("m1", "w1", "w2")) as cluster:
        cluster.start()
        cluster.form(("m1",), ("w1", "w2"), FAST)
        m1, w1, w2 = cluster.hosts.values()
        serve_on(m1, "w1", "--disconnect-replace", "false")
        task = m1.running("hello")[0]["ID"]

        move(w1, 77)
        wait_until_settled(cluster, m1)
        move(m1, 78)
        wait_for("m1 to follow", lambda: is_manager(m1))
        wait_until_settled(cluster, m1)
        assert [one["ID"] for one in m1.running("hello")] == [task]

        # A wrong address that the host does not own looks like NAT, so only the probes can tell.
        w2.ctl("swarm", "set-address", "--advertise-addr", "10.124.0.200")
        found = wait_for(
            "w2 to be reported",
            lambda: (found := problems(m1)).get(("w2", "overlay-unreachable")) and found,
            seconds=SECONDS,
        )
        assert list(found) == [("w2", "overlay-unreachable")]
        reason = found["w2", "overlay-unreachable"]
        assert "m1, w1 cannot reach it at 10.124.0.200" in reason
        assert m1.ctl("status", check=False).returncode != 0
        _check_deploys_beside_cut_off_w2(m1)
        w2.ctl(*named_command(reason))

        m1.ctl("node", "promote", "w2")
        wait_for("w2 to be a manager", lambda: is_manager(w2), seconds=SECONDS)
        move(w2, 79)
        wait_until_settled(cluster, m1)


def _check_deploys_beside_cut_off_w2(m1: Host) -> None:
    assert "do not answer probes" in m1.ctl("network", "verify").stderr
    image = m1.running("hello")[0]["Spec"]["ContainerSpec"]["Image"]
    create = ("service", "create", "--stop-grace-period=1s", "--name")
    m1.ctl(*create, "spread", "-d", "-p", "8081:80", "--replicas=2", image)
    m1.ctl(*create, "pinned", "-d", "-p", "8082:80", "--constraint=node.hostname==w2", image)
    everywhere = m1.ctl(*create, "everywhere", "-p", "8083:80", "--mode=global", image)
    assert "node w2 cannot reach m1 and w1" in everywhere.stderr
    for _ in range(6):
        assert "Hello" in m1.inside("curl", "-sm5", "http://127.0.0.1:8083/").stdout
    assert "w2" not in m1.ctl("service", "ps", "--format", "{{.Node}}", "spread").stdout
    pinned = m1.ctl("service", "scale", "pinned=1", check=False)
    assert pinned.returncode == 1
    assert "requests cannot reach service pinned" in pinned.stderr
    assert m1.running("pinned")
    m1.ctl("service", "rm", "spread", "pinned", "everywhere")


def test_a_swarm_of_ipv6_hosts_follows_a_new_address() -> None:
    with lab(NAME, ("m1", "w1")) as cluster:
        m1, w1 = cluster.hosts.values()

        def set_address(host: Host, address: str) -> None:
            host.inside("ip", "address", "flush", "dev", "eth0", "scope", "global")
            host.inside("ip", "address", "add", f"{address}/64", "dev", "eth0", "nodad")

        def serves(host: Host) -> str:
            return host.inside("curl", "-sm1", "http://127.0.0.1:8080/", check=False).stdout

        set_address(m1, "fd00::1")
        set_address(w1, "fd00::2")
        cluster.start()
        m1.ctl("swarm", "init")
        token = m1.ctl("swarm", "join-token", "-q", "worker").stdout.strip()
        w1.ctl("swarm", "join", "--token", token, "--advertise-addr", "eth0", "[fd00::1]:2377")
        serve_on(m1, "m1")
        wait_for("the page through w1", lambda: serves(w1))

        set_address(w1, "fd00::22")
        wait_for("w1 to follow", lambda: w1.engine.get("/info")["Swarm"]["NodeAddr"] == "fd00::22")
        wait_for("the page through w1", lambda: serves(w1))


def test_overlays_work_behind_one_to_one_nat() -> None:
    with lab(NAME, ("m1", "w1")) as cluster:
        m1, w1 = cluster.hosts.values()
        _translate(cluster, {m1.address: f"{PUBLIC}.1", w1.address: f"{PUBLIC}.2"})
        cluster.start()
        m1.ctl("swarm", "init", "--advertise-addr", f"{PUBLIC}.1")
        token = m1.ctl("swarm", "join-token", "-q", "worker").stdout.strip()
        w1.ctl("swarm", "join", "--token", token, "--advertise-addr", f"{PUBLIC}.2", f"{PUBLIC}.1")
        _check_overlays(m1, w1, {"plain": 1410, "secret": 1330})


def _translate(cluster: Cluster, public: Mapping[str, str]) -> None:
    """The hosts reach each other only by their public addresses, over links of 1,460 bytes, and not themselves."""
    switch = inside(cluster.switch.namespace)
    settings = ("ipv4.ip_forward=1", "ipv4.conf.all.send_redirects=0")
    settings += (f"ipv4.conf.{BRIDGE}.send_redirects=0", "bridge.bridge-nf-call-iptables=0")
    run(*switch, "sysctl", "-qe", *(f"net.{one}" for one in settings))
    rules = [
        "add table ip gateway",
        "add chain ip gateway in { type filter hook prerouting priority -300; }",
        "add chain ip gateway out { type filter hook postrouting priority 0; }",
    ]
    for private, translated in public.items():
        rules += [
            f"add rule ip gateway in ip saddr {private} ip daddr {translated} drop",
            f"add rule ip gateway in ip daddr {translated} ip daddr set {private}",
            f"add rule ip gateway out ip saddr {private} ip saddr set {translated}",
        ]
    run(*switch, "nft", "-f", "-", input="\n".join(rules) + "\n")
    cluster.cut("m1", from_="w1")
    for host in cluster.hosts.values():
        host.inside("ip", "link", "set", "eth0", "mtu", "1460")
        host.inside("ip", "route", "add", "default", "via", cluster.switch.address)


def test_a_swarm_runs_over_a_wireguard_link() -> None:
    with lab(NAME, ("m1", "w1")) as cluster, ExitStack() as stack:
        m1, w1 = cluster.hosts.values()
        keys = {host: X25519PrivateKey.generate() for host in (m1, w1)}
        for host, peer in ((m1, w1), (w1, m1)):
            stack.enter_context(_wireguard(host, peer, keys))
        cluster.start()
        flags = ("--advertise-addr", "wg0", "--listen-addr", "wg0")
        m1.ctl("swarm", "init", *flags)
        token = m1.ctl("swarm", "join-token", "-q", "worker").stdout.strip()
        w1.ctl("swarm", "join", "--token", token, *flags, _in_tunnel(m1))
        _check_overlays(m1, w1, {"plain": 1370})

        # Without its link a manager starts, keeps the address, and reports that.
        cluster.stop("m1")
        m1.inside("ip", "address", "flush", "dev", "wg0")
        cluster.start("m1")
        reason = wait_for("the lost address", lambda: problems(m1).get(("m1", "address")))
        assert f"no longer has the address {_in_tunnel(m1)}" in reason
        m1.inside("ip", "address", "add", f"{_in_tunnel(m1)}/24", "dev", "wg0")
        wait_for("both nodes", lambda: cluster.ready(m1) == {"m1", "w1"}, seconds=SECONDS)
        wait_for("a clean status", lambda: not problems(m1))
        wait_for("the page through w1", lambda: w1.page(check=False))


def _in_tunnel(host: Host) -> str:
    return f"{TUNNEL}.{ipaddress.IPv4Address(host.address).packed[-1]}"


@contextmanager
def _wireguard(host: Host, peer: Host, keys: Mapping[Host, X25519PrivateKey]) -> Iterator[None]:
    """The link wg0, as wg-quick sets it up. Nothing else passes between the hosts."""
    script = "mount -t tmpfs none /run && exec wireguard-go -f wg0"
    command = [*inside(host.name), "unshare", "--mount", "sh", "-c", script]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            path = Path(f"/proc/{process.pid}/root/run/wireguard/wg0.sock")
            with socket.socket(socket.AF_UNIX) as control:
                wait_for("wireguard-go", lambda: control.connect_ex(str(path)) == 0)
                control.sendall(
                    f"set=1\nprivate_key={keys[host].private_bytes_raw().hex()}\nlisten_port=51820\n"
                    f"public_key={keys[peer].public_key().public_bytes_raw().hex()}\n"
                    f"endpoint={peer.address}:51820\nallowed_ip={_in_tunnel(peer)}/32\n\n".encode()
                )
                assert control.recv(100).startswith(b"errno=0")
            host.inside("ip", "address", "add", f"{_in_tunnel(host)}/24", "dev", "wg0")
            host.inside("ip", "link", "set", "wg0", "mtu", "1420", "up")
            host.inside(
                "nft",
                "add table ip only; add chain ip only in { type filter hook input priority 0; }; "
                f"add rule ip only in ip saddr {peer.address} udp dport 51820 accept; "
                f"add rule ip only in ip saddr {peer.address} drop",
            )
            yield
        finally:
            process.terminate()


def _check_overlays(manager: Host, worker: Host, mtus: Mapping[str, int]) -> None:
    """A task on the manager is reached through the worker's published port, and with full-size packets."""
    for name in mtus:
        options = ["--opt", "encrypted"] if name == "secret" else []
        manager.ctl("network", "create", "--driver", "overlay", "--attachable", *options, name)
    serve_on(manager, "m1", *(f"--network={name}" for name in mtus))
    wait_for("the page through the worker", lambda: worker.page(check=False))
    worker.import_hello("1")
    for name, mtu in mtus.items():
        script = f"cat /sys/class/net/eth0/mtu; ping -c 1 -w 30 -s {mtu - 28} tasks.hello"
        output = worker.ctl("run", "--rm", "--network", name, "hello:1", "sh", "-c", script).stdout
        assert output.splitlines()[0] == str(mtu)
    assert not problems(manager)
