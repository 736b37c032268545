"""Workers that have only outgoing connections, as docs/reference/nat.md describes them."""

import json
import os
import re
import socket
import subprocess
import sys
import time
from contextlib import contextmanager

import pytest

from cli.lab.programs import inside, ip, run
from common.model.pair import GRANT_SECONDS
from integration.support.address_changes import is_manager, move, problems
from integration.support.cluster import lab
from integration.support.fork_server import SWARMCTL
from integration.support.home_routers import change_public_address
from integration.support.host import wait_for
from integration.volumes.test_pairs import ROWS_PER_SECOND, WRITE, Shop
from integration.volumes.test_protect import service
from tests.support.restic_programs import serve_s3

HOMES = ("w1", "w2")
REFUSAL = "cannot be a manager: managers must reach each other"
QUICK = ("--update-monitor=100ms", "--stop-grace-period=1s")


@contextmanager
def swarm(name, managers, workers, **nat):
    hosts = dict.fromkeys((*managers, *workers, *nat))
    with lab(f"swarmd-{name}{os.getpid()}", tuple(hosts)) as cluster:
        for host, kind in nat.items():
            cluster.change(host, nat=kind)
        cluster.start()
        cluster.form(managers, workers, encrypts_traffic=True)
        yield cluster


def protect(cluster):
    file, m1 = cluster.directory / "compose.yaml", cluster["m1"]
    db = service("data") | {"command": ["sh", "-c", WRITE.replace("$", "$$")]}
    file.write_text(json.dumps({"services": {"db": db}, "volumes": {"data": {}}}))
    m1.import_hello("1")
    m1.ctl("stack", "deploy", "-c", file, "shop")
    m1.ctl("stack", "protect", "shop")
    return Shop(cluster)


def on_router(cluster, host, *command):
    run(*inside(cluster.switch.ports[host].router), *command)


def block(cluster, host, match):
    chain = f"chain passing {{ type filter hook forward priority 0; {match} drop; }}"
    on_router(cluster, host, "nft", f"table ip blocked {{ {chain}; }}")


def join(cluster, host, role, *flags):
    token = cluster["m1"].ctl("swarm", "join-token", "-q", role).stdout.strip()
    return cluster[host].ctl(
        "swarm", "join", "--token", token, *flags, cluster["m1"].address, check=False
    )


def has_clean_status(manager):
    return manager.ctl("status", check=False).returncode == 0


class TestTwoHomes:
    @pytest.fixture(scope="class")
    @classmethod
    def shop(cls):
        with swarm("ha", ("m1",), HOMES, w1="home", w2="home") as cluster:
            yield protect(cluster)

    def test_exec_logs_and_metrics(self, shop):
        m1 = shop.manager
        assert m1.ctl("exec", "shop_db.1", "head", "-1", "/data/rows").stdout == "1\n"
        assert "found 0" in m1.ctl("service", "logs", "shop_db").stdout
        assert re.search(rf"{shop.source} .*iB", m1.ctl("service", "stats", "shop_db").stdout)

    def test_a_promotion_is_refused(self, shop):
        assert REFUSAL in shop.manager.ctl("node", "promote", "w1", check=False).stderr
        assert shop.manager.engine.get("/nodes/w1")["Spec"]["Role"] == "worker"

    def test_the_pair_syncs_without_a_leader(self, shop):
        shop.cluster.kill("m1")
        shop.await_copy_of_later_rows(ROWS_PER_SECOND * 7)  # beyond the pause
        shop.manager.start()
        wait_for("all nodes", lambda: len(shop.cluster.ready(shop.manager)) == 3)

    @pytest.mark.exhaustive
    def test_an_image_built_at_home_serves_a_route_a_name_and_an_idle_forward(self, shop, tmp_path):
        m1, cluster = shop.manager, shop.cluster
        (tmp_path / "Dockerfile").write_text("FROM hello:1\nRUN echo home >/built\n")
        cluster["w1"].import_hello("1")
        m1.ctl("build", "--node=w1", "-q", "-t", "built:1", tmp_path)
        m1.ctl("network", "create", "-d", "overlay", "net")
        create = ("service", "create", *QUICK, "--network=net", "--name")
        route = "--label=swarmd.route=web.localhost:80"
        m1.ctl(*create, "web", route, "--constraint=node.hostname==w1", "built:1")
        echo = ("--no-healthcheck", "built:1", "nc", "-ll", "-p", "7", "-e", "cat")
        m1.ctl(*create, "echo", "--constraint=node.hostname==w2", *echo)
        m1.ctl(*create, "public", "--constraint=node.hostname==m1", *echo)
        assert m1.ctl("exec", "public.1", "cat", "/built").stdout == "home\n"
        assert "Hello" in m1.ctl("exec", "echo.1", "wget", "-qO-", "http://web").stdout
        curl = ("curl", "-skm5", "--resolve", f"web.localhost:443:{m1.address}")
        assert "Hello" in m1.from_client(*curl, "https://web.localhost").stdout

        timeout = "net.netfilter.nf_conntrack_tcp_timeout_established=15"
        on_router(cluster, "w2", "sysctl", timeout)
        command = (sys.executable, "-m", SWARMCTL, "-H", m1.socket, "forward", "echo", "0:7")
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as forward:
            try:
                port = int(re.search(r"127.0.0.1:(\d+)", forward.stdout.readline())[1])
                with socket.create_connection(("127.0.0.1", port), 25) as client:
                    with pytest.raises(TimeoutError):
                        client.recv(1)
                    client.sendall(b"x")
                    assert client.recv(1) == b"x"
            finally:
                forward.terminate()
        m1.ctl("service", "rm", "web", "echo", "public")

    @pytest.mark.exhaustive
    @pytest.mark.parametrize("end", ["source", "target"])
    @pytest.mark.parametrize("kind", ["public", "private"])
    def test_a_new_address_needs_no_command(self, shop, end, kind):
        m1, name, since = shop.manager, getattr(shop, end), str(time.time())
        host = shop.cluster[name]
        if kind == "public":
            address = change_public_address(shop.cluster.switch, name)
            wait_for(
                "a session", lambda: m1.engine.get(f"/nodes/{name}")["Status"]["Addr"] == address
            )
        else:
            lease = ["address add 192.168.0.9/24 dev lan0", "route add default via 192.168.0.1"]
            ip(host.name, ["address flush dev lan0", *lease])
            wait_for(
                "the address",
                lambda: host.engine.get("/info")["Swarm"]["NodeAddr"] == "192.168.0.9",
            )
        shop.await_copy_of_later_rows(ROWS_PER_SECOND * GRANT_SECONDS)
        assert [task["ID"] for task in m1.running("shop_db")] == [shop.task["ID"]]
        events = ("events", "--since", since, "--until", time.time())
        assert "state.new=down" not in m1.ctl(*events).stdout
        wait_for("a clean status", lambda: has_clean_status(m1))

    @pytest.mark.exhaustive
    def test_a_backup_a_rewind_and_a_move(self, shop, tmp_path):
        m1, switch = shop.manager, shop.cluster.switch
        with serve_s3(tmp_path / "s3", switch.address, prefix=inside(switch.namespace)) as s3:
            m1.ctl("secret", "create", "key", "-", text="correct horse battery staple")
            m1.ctl("secret", "create", "s3", "-", text=s3.env_file)
            m1.ctl(
                "backup",
                "configure",
                "--repository",
                s3.location,
                "--password-secret=key",
                "--env-secret=s3",
            )
            m1.ctl("backup", "now")
        before = time.monotonic()
        m1.ctl("exec", "shop_db.1", "touch", "/data/mistake")
        m1.ctl("stack", "rewind", "-y", "--at", f"{time.monotonic() - before + 10:.0f}s", "shop")
        m1.ctl("volume", "move", "shop_data", shop.target)
        wait_for("the task", lambda: m1.running("shop_db"))
        assert m1.ctl("exec", "shop_db.1", "ls", "/data").stdout == "rows\n"
        assert shop.rows(shop.target)

    @pytest.mark.exhaustive
    def test_blocked_udp_is_reported(self, shop):
        block(shop.cluster, "w1", "meta l4proto udp")
        advice = "allow outgoing traffic to UDP ports 51840 and 51841"
        wait_for("the report", lambda: advice in str(problems(shop.manager)), seconds=120)
        assert not has_clean_status(shop.manager)


@pytest.mark.exhaustive
def test_two_homes_outlast_the_host_of_the_leader_and_then_fail_over():
    managers = ("m1", "m2", "m3")
    with swarm("hb", managers, HOMES, w1="home", w2="home") as cluster:
        shop, leader = protect(cluster), cluster.leader()
        cluster.power_cut(leader)
        shop.await_copy_of_later_rows(ROWS_PER_SECOND * (GRANT_SECONDS + 5))
        manager = next(cluster[name] for name in managers if name != leader)
        assert [task["ID"] for task in manager.running("shop_db")] == [shop.task["ID"]]

        cluster.cut(shop.source)
        wait_for(
            "the failover",
            lambda: {task["NodeID"] for task in manager.running("shop_db")} - {shop.task["NodeID"]},
            seconds=120,
        )
        assert shop.state() != "running"
        assert shop.rows(shop.target) > ROWS_PER_SECOND * GRANT_SECONDS


@pytest.mark.exhaustive
def test_only_a_node_that_accepts_connections_becomes_a_manager():
    with swarm("hc", ("m1",), (), w1="home", w2="one-to-one") as cluster:
        m1, w1, w2 = cluster.hosts.values()
        for flags in ((), ("--advertise-addr", w1.address)):
            assert REFUSAL in join(cluster, "w1", "manager", *flags).stderr
            assert len(m1.engine.get("/nodes")) == 1
            assert join(cluster, "w1", "worker", *flags).returncode == 0
            assert REFUSAL in m1.ctl("node", "promote", "w1", check=False).stderr
            w1.ctl("swarm", "leave")
            m1.ctl("node", "rm", "--force", "w1")

        def needs_encryption():
            return (
                "behind NAT"
                in m1.ctl("swarm", "update", "--encrypt-traffic=false", check=False).stderr
            )

        block(cluster, "w2", "iifname eth0 tcp dport 7946")
        assert join(cluster, "w2", "worker").returncode == 0
        m1.import_hello("1")
        assert needs_encryption()
        m1.create_hello("--label=swarmd.route=web.localhost:80")
        wait_for("its router to prove the opposite", lambda: not needs_encryption())
        w2.ctl("swarm", "set-address", "--advertise-addr", w2.address)
        wait_for(
            "the promotion", lambda: not m1.ctl("node", "promote", "w2", check=False).returncode
        )
        wait_for("w2 to be a manager", lambda: is_manager(w2))


@pytest.mark.exhaustive
def test_a_home_worker_learns_of_a_moved_manager_from_a_peer():
    with swarm("hd", ("m1",), HOMES, w1="home") as cluster:
        m1, _, w2 = cluster.hosts.values()
        m1.import_hello("1")
        m1.create_hello("--constraint=node.hostname==w1")
        wait_for("the page", lambda: w2.page(check=False))
        move(m1, 78)
        wait_for("the page", lambda: m1.page(check=False), seconds=120)
        wait_for("a clean status", lambda: has_clean_status(m1))


@pytest.mark.exhaustive
def test_a_lost_address_can_be_declared_as_that_of_a_router():
    with swarm("he", ("m1",), ("w1",)) as cluster:
        m1, w1 = cluster.hosts.values()
        ip(
            w1.name,
            ["link add old0 type bridge", "address add 192.0.2.7/32 dev old0", "link set old0 up"],
        )
        declare = ("swarm", "set-address", "--advertise-addr", "192.0.2.7")
        w1.ctl(*declare)
        ip(w1.name, ["link del old0"])
        wait_for("the problem", lambda: ("w1", "address") in problems(m1))
        w1.ctl(*declare)
        wait_for(
            "its end", lambda: "w1" in cluster.ready(m1) and ("w1", "address") not in problems(m1)
        )
