"""Containers beside a firewall of another program, against the real kernel, on a host made of namespaces."""

import asyncio
import re
import subprocess
from pathlib import Path
from socket import AF_INET6

import pytest

from common.model.container_spec import Driver
from common.model.endpoint import Protocol
from common.model.network import NetworkSpec
from integration.support.host import ADDRESS, Host, wait_for
from integration.support.network_lab import (
    HOST_ADDRESS,
    OUTSIDE_ADDRESS,
    OUTSIDE_ADDRESS6,
    Lab,
    ask,
    give_ipv6,
    in_lab,
    serving,
    sh,
)
from worker.balancer.table import Backend, PublishedPort
from worker.kernel.cgroup.support import limit_support
from worker.network.attachment import Join

CONTAINER = "1" * 64
PORT = 8080
CURL_TIMED_OUT = 28
DEADLINE_SECONDS = 10.0
SILENCE_SECONDS = 1.0
"""After which a connection counts as dropped; others take a millisecond."""

FIREWALLS = {
    "ufw with its defaults": """
        iptables-nft-restore <<X
*filter
:INPUT DROP
:FORWARD DROP
:ufw-before-forward -
:ufw-reject-forward -
-A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A FORWARD -j ufw-before-forward
-A FORWARD -j ufw-reject-forward
-A ufw-before-forward -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A ufw-before-forward -p icmp -m icmp --icmp-type 8 -j ACCEPT
COMMIT
X""",
    "dockerd": """
        iptables-nft-restore <<X
*filter
:FORWARD DROP
:DOCKER-USER -
:DOCKER-ISOLATION-STAGE-1 -
-A FORWARD -j DOCKER-USER
-A FORWARD -j DOCKER-ISOLATION-STAGE-1
-A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A FORWARD -i docker0 -j ACCEPT
-A DOCKER-ISOLATION-STAGE-1 -j RETURN
-A DOCKER-USER -j RETURN
COMMIT
X""",
    "a last rule that rejects": """
        iptables-nft -A FORWARD -i eth9 -j ACCEPT
        iptables-nft -A FORWARD -j REJECT --reject-with icmp-host-prohibited""",
    "nftables": """
        nft -f - <<X
table inet filter {
  chain forward { type filter hook forward priority 0; policy drop; }
  chain late { type filter hook forward priority 10; ct state established accept; jump end; }
  chain end { counter drop; }
}
X""",
    "iptables-legacy": "iptables-legacy -P FORWARD DROP",
}
"""What an administrator or a program would have run before swarmd starts."""


def shell(commands: str) -> str:
    done = subprocess.run(["sh", "-ec", commands], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def ruleset(*, legacy: bool) -> str:
    """Everything but our own table and what counts packets."""
    listed = shell("nft delete table inet swarmd 2>/dev/null || true; nft list ruleset 2>/dev/null")
    listed += shell("iptables-legacy -S") if legacy else ""
    return re.sub(r"packets \d+ bytes \d+", "", listed)


async def published(lab: Lab, address: str) -> None:
    backend = Backend(address=address, port=80)
    port = PublishedPort(protocol=Protocol.TCP, port=PORT, backends=(backend,))
    assert not await lab.ports.sync([port])


async def is_answered(namespace: str | Path, address: str, port: int = 80) -> bool:
    try:
        async with asyncio.timeout(SILENCE_SECONDS):
            return bool(await ask(namespace, address, port))
    except (TimeoutError, OSError):
        return False


async def until_answered(namespace: str | Path, address: str, port: int = 80) -> None:
    async with asyncio.timeout(DEADLINE_SECONDS):
        while not await is_answered(namespace, address, port):
            await asyncio.sleep(0.02)


@pytest.mark.parametrize("name", FIREWALLS)
def test_containers_pass_a_firewall_that_drops_by_default(tmp_path: Path, name: str) -> None:
    async def body(lab: Lab) -> None:
        shell(FIREWALLS[name])
        before = ruleset(legacy="legacy" in name)
        network = lab.network()
        await network.start()
        web = await network.attach(CONTAINER)
        await published(lab, web.attachment.address)
        async with serving(web.namespace, 80, "web"), serving(lab.outside, 80, "world"):
            assert (await ask(web.namespace, OUTSIDE_ADDRESS, 80))[0] == "world"
            assert (await ask(lab.outside, HOST_ADDRESS, PORT))[0] == "web"
            sh(f"ip route add {network.bridge.subnet} via {HOST_ADDRESS}", lab.outside)
            assert not await is_answered(lab.outside, web.attachment.address)
        assert network.firewall_faults == ()
        await network.detach(CONTAINER)
        await lab.ports.sync([])
        await network.teardown()
        assert ruleset(legacy="legacy" in name) == before

    in_lab(tmp_path, body)


CHANGES = {
    "a firewall that is turned on": "iptables-nft -P FORWARD DROP",
    "all rules flushed": "iptables-nft -F",
    "all chains deleted": "iptables-nft -F && iptables-nft -X",
    "a rule that drops all, on top": "iptables-nft -I FORWARD -j DROP",
    "another table": "nft add table inet more && nft add chain inet more late "
    "'{ type filter hook forward priority 50; policy drop; }'",
}


def test_containers_go_on_whatever_others_change(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        network = lab.network()
        await network.start()
        client = await network.attach(CONTAINER)
        async with network.watched(), serving(lab.outside, 80, "world"):
            for change in CHANGES.values():
                shell(change)
                await until_answered(client.namespace, OUTSIDE_ADDRESS)
            shell("iptables-nft -F; iptables-nft -P FORWARD ACCEPT")
            assert await network.check_firewalls() == ()
            assert "SWARMD" not in shell("iptables-nft -S")
        network.close()

    in_lab(tmp_path, body)


def test_networks_with_ipv6_pass_too(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        give_ipv6(lab)
        shell("ip6tables-nft -P FORWARD DROP")
        network = lab.network()
        await network.start()
        assert "SWARMD" not in shell("ip6tables-nft -S")
        driver = Driver(name="bridge", options={"com.docker.network.bridge.name": "six0"})
        six = await network.create(
            "6" * 64, NetworkSpec(name="six", driver=driver, ipv6_enabled=True)
        )
        client = await network.attach(CONTAINER, [Join(network_id=six.id, network_name="six")])
        async with serving(lab.outside, 80, "world", AF_INET6):
            assert (await ask(client.namespace, OUTSIDE_ADDRESS6, 80))[0] == "world"
        assert "swarmd0" not in shell("ip6tables-nft -S")
        network.close()

    in_lab(tmp_path, body)


def test_rules_of_docker_user_go_first(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        shell(FIREWALLS["dockerd"])
        shell(f"iptables-nft -I DOCKER-USER -p tcp -d {OUTSIDE_ADDRESS} --dport 81 -j DROP")
        network = lab.network()
        await network.start()
        client = await network.attach(CONTAINER)
        async with serving(lab.outside, 80, "world"), serving(lab.outside, 81, "forbidden"):
            assert (await ask(client.namespace, OUTSIDE_ADDRESS, 80))[0] == "world"
            assert not await is_answered(client.namespace, OUTSIDE_ADDRESS, 81)
        network.close()

    in_lab(tmp_path, body)


def test_other_firewalls_can_be_left_alone(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        shell(FIREWALLS["nftables"] + "\n" + FIREWALLS["iptables-legacy"])
        before = ruleset(legacy=True)
        network = lab.network(changes_firewalls=False)
        await network.start()
        client = await network.attach(CONTAINER)
        async with serving(lab.outside, 80, "world"):
            assert not await is_answered(client.namespace, OUTSIDE_ADDRESS)
        assert network.firewall_faults == (
            "nftables chain inet filter forward drops container traffic",
            "nftables chain inet filter late drops container traffic",
            "iptables-legacy chain ip filter FORWARD drops container traffic",
        )
        await network.detach(CONTAINER)
        await network.teardown()
        assert ruleset(legacy=True) == before

    in_lab(tmp_path, body)


def test_published_ports_of_services_pass_or_it_is_said_why_not(host: Host) -> None:
    def ask_service() -> int:
        url = f"http://{ADDRESS}:8080/"
        return host.from_client("curl", "-sS", "--max-time", "2", url, check=False).returncode

    host.inside("iptables-nft", "-P", "FORWARD", "DROP")
    host.create_hello("--replicas", "2")
    assert ask_service() == 0
    assert (host.engine.get("/info")["Warnings"] or []) == limit_support().warnings()
    host.stop()
    host.options = ["--iptables=false"]
    host.start()
    fault = "nftables chain ip filter FORWARD drops container traffic"
    wait_for("the chain to be named", lambda: f"WARNING: {fault}" in host.ctl("info").stdout)
    verified = host.ctl("network", "verify", check=False)
    assert (verified.returncode, fault in verified.stdout) == (1, True)
    assert ask_service() == CURL_TIMED_OUT
    host.inside("iptables-nft", "-P", "FORWARD", "ACCEPT")
    host.wait_networks()
    assert ask_service() == 0
    host.ctl("service", "rm", "hello")
    host.inside("nft", "delete", "table", "ip", "filter")
