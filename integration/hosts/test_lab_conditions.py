"""The lab's conditions, as programs on its hosts see them."""

import os
import select
import socket
import time
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path

import pytest

from cli.lab import images, processes
from integration.support import home_routers
from integration.support.capture import capture
from integration.support.cluster import Cluster, lab
from integration.support.encrypted_hosts import in_namespace
from integration.support.host import Host, wait_for
from integration.support.links import namespaces

NAME = f"conditions{os.getpid()}"
PORT, MIB = 9000, 1024**2
IP_MTU = 14


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with lab(NAME, ("m1", "w1"), disk_bytes=128 * MIB, file_systems=("ext4",)) as made:
        yield made
    assert not namespaces(NAME)
    assert not [trace for host in made.hosts.values() for trace in host.traces()]
    assert not [
        pid for pid in processes.all_pids() if NAME in " ".join(processes.arguments_of(pid))
    ]


def udp(host: Host, peer: Host) -> socket.socket:
    end = in_namespace(host.namespace, socket.AF_INET, socket.SOCK_DGRAM)
    end.bind(("", PORT))
    end.connect((peer.address, PORT))
    return end


def arrives(source: Host, target: Host, size: int = 10, seconds: float = 10) -> bool:
    with udp(source, target) as sender, udp(target, source) as receiver:
        sender.send(data := os.urandom(size))
        return bool(select.select([receiver], [], [], seconds)[0]) and receiver.recv(size) == data


def is_dropped(source: Host, target: Host, size: int = 10) -> bool:
    return not arrives(source, target, size, seconds=0.3)


def test_network_conditions_outlast_a_power_cut_and_combine_with_partitions(
    cluster: Cluster,
) -> None:
    m1, w1 = cluster.hosts.values()
    cluster.change("w1", delay_seconds=0.2, path_mtu=1400, nat="one-to-one")
    w1.power_cut()
    w1.make()
    began = time.monotonic()
    assert arrives(m1, w1, 4000), "in fragments"
    assert arrives(w1, m1)
    assert time.monotonic() - began >= 0.2
    with udp(m1, w1) as sender:
        sender.send(bytes(1450))
        wait_for("the ICMP error", lambda: sender.getsockopt(socket.IPPROTO_IP, IP_MTU) == 1400)

    cluster.cut("w1", from_="m1", one_way=True)
    assert is_dropped(w1, m1)
    assert arrives(m1, w1)
    cluster.heal()
    cluster.change("w1", drops_fragments=True)
    assert is_dropped(m1, w1, 1373)
    assert arrives(m1, w1, 1372)
    cluster.change("w1", nat="home")
    assert is_dropped(m1, w1)
    cluster.change("w1", delay_seconds=0, path_mtu=0, drops_fragments=False, nat="none")
    assert arrives(m1, w1, 4000)


def test_a_home_router_changes_its_address_and_a_capture_sees_what_it_sends(
    cluster: Cluster,
) -> None:
    m1, w1 = cluster.hosts.values()
    cluster.change("w1", delay_seconds=0.03, nat="home")
    with (
        capture(cluster.switch, ["request", "response", "never sent"]) as seen,
        in_namespace(m1.namespace, socket.AF_INET, socket.SOCK_DGRAM) as server,
        udp(w1, m1) as client,
    ):
        server.bind(("", PORT))
        server.settimeout(10)
        client.settimeout(10)

        def observed_source() -> tuple[str, int]:
            client.send(b"request")
            source: tuple[str, int] = server.recvfrom(100)[1]
            server.sendto(b"response", source)
            assert client.recv(100) == b"response"
            return source

        assert observed_source()[0] == w1.address
        home_routers.preserve_ports(cluster.switch, "w1")
        address = home_routers.change_public_address(cluster.switch, "w1")
        assert address != w1.address
        assert observed_source() == (address, PORT)
    assert seen.found == {("w1", "request"): 2, ("m1", "response"): 2}
    assert not seen.missed_frames


def test_a_host_has_its_own_clock_memory_and_disk_rate(cluster: Cluster) -> None:
    host = cluster["m1"]
    cluster.change("m1", clock_seconds=0, memory_bytes=256 * MIB)
    host.start()
    assert host.engine.get("/info")["MemTotal"] == 256 * MIB
    for offset in (3600, -3600):
        cluster.change("m1", clock_seconds=offset)
        began = time.time()
        shown = datetime.fromisoformat(host.engine.get("/info")["SystemTime"]).timestamp()
        assert began - 1 <= shown - offset <= time.time()
    assert not list(Path("/dev/shm").glob(f"*faketime_*_{host.daemon_pid()}"))

    images.import_all([host.engine], images.archive())
    cluster.change("m1", disk_bytes_per_second=4 * MIB)
    host.ctl("run", "--detach", "--name", "box", "--network", "none", "busybox", "sleep", "600")
    assert int(host.ctl("exec", "box", "date", "+%s").stdout) >= int(began)

    def is_slow() -> bool:
        write = "time -f %e dd if=/dev/zero of=/file bs=1M count=6 conv=fsync"
        return float(host.ctl("exec", "box", "busybox", *write.split()).stderr.split()[-1]) >= 1

    wait_for("a slow write", is_slow, seconds=10)
    allocate = ("dd", "if=/dev/zero", "of=/dev/null", "bs=300M", "count=1")
    assert host.ctl("exec", "box", *allocate, check=False).returncode == 137
