"""What the tasks of a clone can reach and take, beside a task of production that shows that each probe works."""

import ipaddress
import json
import os
import select
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from common.network import data_path
from integration.support.cluster import Cluster, lab
from integration.support.encrypted_hosts import in_namespace
from integration.support.host import wait_for
from integration.support.links import inside, run
from integration.support.network_cluster import Place, places, virtual_ip
from integration.support.resolvers import capture_queries, machine_resolver

PORT = 9000
"""Of the test's own listeners."""
DISK_BYTES = 256 << 20
NET_ADMIN_AND_RAW = 0x3000
PRESERVED = {
    "labels": {"swarmd.publish.client-address": "preserve"},
    "update_config": {"monitor": "0s"},
}
PRIVATE = {"name", "task address", "virtual IP"}


def service(node: str = "w1", **more: object) -> dict[str, object]:
    return {
        "image": "hello:1",
        "pull_policy": "never",
        "stop_signal": "KILL",
        "healthcheck": {"disable": True},
        "deploy": {
            "placement": {"constraints": [f"node.hostname=={node}"]},
            "update_config": {"monitor": "0s"},
        },
        **more,
    }


def compose(cluster: Cluster, **services: dict[str, object]) -> str:
    path = cluster.directory / "compose.json"
    path.write_text(json.dumps({"services": services}))
    return str(path)


def routed(host: str, node: str = "w1") -> dict[str, object]:
    plain = service(node)
    return plain | {"deploy": plain["deploy"] | {"labels": {"swarmd.route": f"{host}:80"}}}


@contextmanager
def listeners(cluster: Cluster) -> Iterator[socket.socket]:
    """TCP ports on each host and outside of them; yields the name server of w1, which never answers."""
    with ExitStack() as stack:
        for name in (cluster.switch.namespace, *(host.name for host in cluster.hosts.values())):
            capture_queries(name)
            server = in_namespace(Path("/run/netns", name), socket.AF_INET6, socket.SOCK_STREAM)
            stack.enter_context(server).bind(("::", PORT))
            server.listen(128)
        family = socket.AF_INET if machine_resolver().version == 4 else socket.AF_INET6
        names = in_namespace(cluster["w1"].namespace, family, socket.SOCK_DGRAM)
        stack.enter_context(names).bind((str(machine_resolver()), 53))
        yield names


def targets(cluster: Cluster) -> dict[str, str]:
    # swarmd gives its bridges no such address, but another program may.
    cluster["w1"].inside("ip", "addr", "add", "fe80::1/64", "dev", "swarmd1", "nodad")
    bridge = json.loads(cluster["w1"].inside("ip", "-j", "addr", "show", "swarmd1").stdout)
    gateway, link_local = (one["local"] for one in bridge[0]["addr_info"])
    # No other task reaches these two. Their controls are the task itself and the host.
    web = places(cluster, "shop_web", "ingress")[0]
    stand_in = data_path.stand_in(ipaddress.IPv4Address(web.address))
    assert "Hello" in web.run("wget", "-qO-", f"http://{web.address}")
    assert (
        "Hello"
        in cluster["w1"]
        .inside("curl", "-s", "--noproxy", "*", "-m", "5", f"http://{stand_in}")
        .stdout
    )
    found = {
        "name": "shop_web.shop_default 80",
        "task address": f"{places(cluster, 'shop_web', 'shop_default')[0].address} 80",
        "virtual IP": f"{virtual_ip(cluster, 'shop_web', 'shop_default')} 80",
        "ingress address": f"{web.address} 80",
        "stand-in address": f"{stand_in} 80",
        "gateway": f"{gateway} {PORT}",
        "link-local": f"{link_local}%$last {PORT}",
        "outside": f"{cluster.switch.address} {PORT}",
    }
    for name, host in cluster.hosts.items():
        ports = {"published port": 8080, "route": 443, "host": PORT}
        found |= {f"{kind} on {name}": f"{host.address} {port}" for kind, port in ports.items()}
    return found


def reached(task: Place, wanted: dict[str, str], names: socket.socket) -> set[str]:
    """The targets that accept a connection, and "DNS" if a query gets out."""
    label = task.container[:12]
    last = task.run("sh", "-c", "ls /sys/class/net | grep eth | tail -n 1").strip()
    # Tasks get no link-local address on a network without IPv6, unless their sysctls ask for one.
    enable = (
        f"echo 0 >/proc/sys/net/ipv6/conf/{last}/disable_ipv6; "
        f"ip addr replace fe80::2:{label[:4]}/64 dev {last} nodad"
    )
    run("nsenter", f"--net=/proc/{task.pid}/ns/net", "sh", "-ec", enable)
    script = (
        f"last={last}",
        *(f"(timeout 1 nc {one} -e true && echo {name}) &" for name, one in wanted.items()),
        f"timeout 1 nslookup -type=a {label}.outside.test >&2; wait",
    )
    done = task.host.ctl("exec", task.container, "sh", "-c", "\n".join(script))
    found = set(done.stdout.splitlines())
    while select.select([names], [], [], 0)[0]:
        found |= {"DNS"} if label.encode() in names.recv(512) else set()
    return found


def fetch(cluster: Cluster, node: str, port: int) -> str:
    url = f"{'https' if port == 443 else 'http'}://copy.test:{port}/"
    place = f"copy.test:{port}:{cluster[node].address}"
    arguments = ("curl", "-sfk", "--noproxy", "*", "-m", "2", "--resolve", place, url)
    return cluster[node].from_client(*arguments, check=False).stdout


def clone(cluster: Cluster, name: str, file: str, *flags: str) -> None:
    done = cluster["m1"].ctl("stack", "clone", *flags, "-c", file, "shop", name)
    assert ("can change the data of stack shop" in done.stderr) == ("--allow-outbound" in flags)


def check_rehearsal(
    cluster: Cluster, wanted: dict[str, str], public: set[str], names: socket.socket
) -> None:
    """It reaches all that an open clone reaches, except the ports and routes of its source."""
    manager, outside = cluster["m1"], cluster.switch.address
    nat = str(ipaddress.ip_address(outside) - 1)
    run("ip", "-n", cluster.switch.namespace, "addr", "add", nat, "dev", "lo")
    manager.ctl("node", "update", "--label-add", f"swarmd.public-address={nat}", "m1")
    check = service(command="false", deploy={"labels": {"swarmd.rehearse.check": "true"}})
    flags = ("--rehearse=only", "--keep", "--allow-outbound", "-c", compose(cluster, check=check))
    errors = manager.ctl("stack", "deploy", *flags, "shop", check=False).stderr
    assert "cannot reach the published ports" in errors
    closed = {
        "port at the gateway": wanted["gateway"].replace(str(PORT), "8080"),
        "port over IPv6": wanted["link-local"].replace(str(PORT), "8080"),
        "port behind NAT": f"{nat} 8080",
        "host-mode port": f"{manager.address} 8085",
    } | {name: wanted[name] for name in wanted if name.startswith(("published port", "route"))}
    others = {"same port outside": f"{outside} 8080", "another stack": f"{manager.address} 8083"}
    task, control = (places(cluster, name)[0] for name in ("shop-rehearsal-1_client", "open_mesh"))
    switch = Path("/run/netns", cluster.switch.namespace)
    with in_namespace(switch, socket.AF_INET6, socket.SOCK_STREAM) as server:
        server.bind(("::", 8080))
        server.listen()
        assert reached(control, closed, names) == {*closed, "DNS"}
        assert reached(task, wanted | closed | others, names) == {*public, *others} - {*closed}
    assert "SERVFAIL" in task.run("sh", "-c", "timeout 1 nslookup -type=a shop.test. 2>&1; true")
    manager.ctl("stack", "rm", "shop-rehearsal-1")


def check_answers(cluster: Cluster) -> None:
    for node, port in (("m1", 8084), ("m1", 8081), ("w1", 8082), ("m1", 443)):
        wait_for(f"the clone's port {port}", partial(fetch, cluster, node, port))
    for name in ("plain", "mesh", "direct", "routed"):
        assert "Hello" in places(cluster, f"copy_{name}")[0].run("wget", "-qO-", "http://web")


def check_one_off_command(cluster: Cluster) -> None:
    probe = f"timeout 1 nc {cluster.switch.address} {PORT} -e true && echo connected"
    # A task without its own score is ranked just after its start.
    ranked = "timeout 30 sh -c 'until grep -vx 0 /proc/1/oom_score_adj; do sleep 0.1; done'"
    for name, scores, output in (
        ("copy_mesh", [1000], []),
        ("shop_client", range(1, 1000), ["connected"]),
    ):
        done = cluster["m1"].ctl(
            "service", "run", name, "--", "sh", "-c", f"{ranked}; {probe}; true"
        )
        score, *rest = done.stdout.split()
        assert int(score) in scores
        assert rest == output


def check_forward(cluster: Cluster) -> None:
    manager = cluster["m1"]
    program = (sys.executable, "-m", "cli.swarmctl.main", "-H", manager.socket)
    command = (*inside(manager.client), *program, "forward", "copy_mesh", "8000:80")
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout.readline().startswith("Forwarding from")
            page = manager.from_client("curl", "-s", "--noproxy", "*", "http://127.0.0.1:8000")
            assert "Hello" in page.stdout
        finally:
            process.kill()


def check_priority(task: Place) -> None:
    assert (
        task.run("cat", "/proc/1/oom_score_adj", "/proc/self/oom_score_adj").split() == ["1000"] * 2
    )
    weight = task.run(
        "sh", "-c", "cd /sys/fs/cgroup; cat cpu/cpu.shares cpu.weight 2>/dev/null; true"
    )
    assert weight.strip() in ("2", "1")


def check_full_disk(cluster: Cluster) -> None:
    """The writer is slow enough for this small disk, and would fill it."""
    manager, writer = cluster["m1"], places(cluster, "copy_plain")[0]
    production = places(cluster, "shop_client")
    mebibytes = os.statvfs(writer.host.data_root).f_bavail * 4096 >> 20
    script = (
        f"dd if=/dev/zero of=/a bs=1M count={mebibytes - 32}; "
        "while head -c 1000000 /dev/zero >>/b; do usleep 100000; done"
    )
    assert writer.host.ctl("exec", writer.container, "sh", "-c", script, check=False).returncode
    wait_for(
        "the task's error",
        lambda: (
            "no disk space for a clone"
            in manager.ctl("service", "ps", "--no-trunc", "copy_plain").stdout
        ),
    )
    assert os.statvfs(writer.host.data_root).f_bavail * 4096 > 0.05 * DISK_BYTES
    assert places(cluster, "shop_client") == production


def test_a_clone_answers_connections_but_opens_none_and_yields_to_production() -> None:
    with (
        lab(f"swarmd-ci{os.getpid()}", ("m1", "w1"), disk_bytes=DISK_BYTES) as cluster,
        listeners(cluster) as names,
    ):
        cluster.start()
        cluster.form(("m1",), ("w1",))
        manager = cluster["m1"]
        for host in cluster.hosts.values():
            host.import_hello("1")
        web = routed("shop.test", "m1") | {
            "ports": ["8080:80", {"target": 80, "published": 8085, "mode": "host"}]
        }
        manager.ctl("stack", "deploy", "-c", compose(cluster, web=web, client=service()), "shop")
        own_files = compose(
            cluster,
            web=service("m1"),
            plain=service(),
            mesh=service(ports=["8081:80"], cap_add=["NET_RAW"], oom_score_adj=100),
            preserved=service(ports=["8084:80"], deploy=PRESERVED),
            direct=service(ports=[{"target": 80, "published": 8082, "mode": "host"}]),
            routed=routed("copy.test"),
        )
        clone(cluster, "copy", own_files)
        clone(
            cluster, "open", compose(cluster, mesh=service(ports=["8083:80"])), "--allow-outbound"
        )
        manager.wait_networks()
        check_answers(cluster)

        wanted = targets(cluster)
        public = {*wanted, "DNS"} - PRIVATE - {"ingress address", "stand-in address"}
        assert reached(places(cluster, "shop_client")[0], wanted, names) == public | PRIVATE
        assert reached(places(cluster, "open_mesh")[0], wanted, names) == public
        tasks = [places(cluster, f"copy_{one}")[0] for one in ("plain", "mesh", "direct", "routed")]
        assert [reached(task, wanted, names) for task in tasks] == [set()] * 4
        for task in tasks[1:]:
            bounding = task.run("grep", "CapBnd", "/proc/1/status").split()[1]
            assert not int(bounding, 16) & NET_ADMIN_AND_RAW
        check_priority(tasks[1])
        check_one_off_command(cluster)
        check_forward(cluster)
        check_rehearsal(cluster, wanted, public, names)

        cluster.kill("w1")
        cluster.start("w1")
        manager.wait_networks()
        assert reached(tasks[1], wanted, names) == set()
        check_answers(cluster)
        check_full_disk(cluster)
