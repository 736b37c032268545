"""Containers' networks, against the real kernel, on a host made of namespaces."""

import asyncio
import os
import random
import tempfile
from pathlib import Path

import pytest

from common.errors import ConflictError
from common.events import EventLog
from common.protocol.network_records import NodeRecord
from integration.support.network_lab import (
    HOST_ADDRESS,
    OUTSIDE_ADDRESS,
    UPLINK_MTU,
    Lab,
    ask,
    in_lab,
    plug_in,
    serving,
    sh,
)
from integration.support.overlay_lab import keyed
from integration.support.overlay_lab import network as network_record
from worker.agent.state_file import StateFile
from worker.network.attachment import Sandbox
from worker.node import WorkerNode
from worker.parts.options import WorkerOptions

VOLATILE = ("nf_conntrack_count", "/neigh/", "/conf/swarmd0/")


def container(number: int) -> str:
    return f"{number:064x}"[::-1]


async def links_settle() -> None:
    """The kernel takes its time over a link that has just come up."""
    while "NO-CARRIER" in sh("ip -o link") or "tentative" in sh("ip -o addr"):
        await asyncio.sleep(0.05)


def _is_no_other_tests(mount: str) -> bool:
    """Hosts of other tests come and go meanwhile."""
    place = mount.split()[1]
    of_tests = (f"{tempfile.gettempdir()}/", "/run/netns", "/run/swarmd-lab")
    return "test_teardown_leaves" in place or not place.startswith(of_tests)


def as_found() -> dict[str, str]:
    """Everything of the host's network that must be the same afterwards."""
    mounts = Path("/proc/thread-self/mounts").read_text()
    found = {
        "links": sh("ip -o link"),
        "routes": sh("ip route show table all"),
        "addresses": sh("ip -o addr"),
        "rules": sh("nft list ruleset"),
        "mounts": "\n".join(filter(_is_no_other_tests, mounts.splitlines())),
    }
    for path in Path("/proc/sys/net").rglob("*"):
        if path.is_file() and not any(word in str(path) for word in VOLATILE):
            try:
                found[str(path)] = path.read_text()
            except OSError:
                continue
    return found


def test_a_hundred_containers_reach_each_other_and_the_world(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        network = lab.network()
        await network.start()
        sandboxes: list[Sandbox] = await asyncio.gather(
            *(network.attach(container(number)) for number in range(100))
        )
        addresses = [sandbox.attachment.address for sandbox in sandboxes]
        assert len(set(addresses)) == 100
        assert addresses[0] == "172.17.0.2"
        first, last = sandboxes[0], sandboxes[-1]
        assert f"mtu {UPLINK_MTU} " in sh("ip link show eth0", Path(last.namespace))
        assert "inet6 fe80" not in sh("ip addr show eth0", Path(last.namespace))
        async with serving(last.namespace, 80, "last"):
            assert await ask(first.namespace, last.attachment.address, 80) == [
                "last",
                first.attachment.address,
            ]
        async with serving(lab.outside, 80, "world"):
            assert await ask(last.namespace, OUTSIDE_ADDRESS, 80) == ["world", HOST_ADDRESS]
        await network.teardown()
        network.close()

    in_lab(tmp_path, body)


def test_containers_are_not_reached_but_through_published_ports(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        network = lab.network()
        await network.start()
        sandbox = await network.attach(container(1))
        sh(f"ip route add 172.17.0.0/16 via {HOST_ADDRESS}", lab.outside)
        async with serving(sandbox.namespace, 80, "hidden") as seen:
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.3):
                    await ask(lab.outside, sandbox.attachment.address, 80)
            assert seen == []
        network.close()

    in_lab(tmp_path, body)


def test_attaching_again_gives_the_same_also_after_a_crash(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        network = lab.network()
        await network.start()
        before = await network.attach(container(1))
        assert await network.attach(container(1)) == before
        await network.attach(container(2))
        inside = sh("ip link show eth0", Path(before.namespace))
        network.close()  # as a killed swarmd leaves it

        network = lab.network()
        await network.start()
        await network.reconcile({container(1): before.attachments})
        assert await network.attach(container(1)) == before
        assert sh("ip link show eth0", Path(before.namespace)) == inside
        assert [path.name for path in (lab.root / "exec/netns").iterdir()] == [container(1)]
        async with asyncio.timeout(30):
            while sh("ip -o link").count("master swarmd0") > 1:
                await asyncio.sleep(0.02)
        assert (await network.attach(container(3))).attachment.address != before.attachment.address
        network.close()

    in_lab(tmp_path, body)


def test_a_link_that_somebody_took_away_is_made_again(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        network = lab.network()
        await network.start()
        before = await network.attach(container(1))
        sh(f"ip link del ve{container(1)[:13]}")
        assert await network.attach(container(1)) == before
        async with serving(before.namespace, 80, "back"):
            assert (await ask(None, before.attachment.address, 80))[0] == "back"
        network.close()

    in_lab(tmp_path, body)


def test_a_container_that_comes_back_at_once_is_connected(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        network = lab.network()
        await network.start()
        for _ in range(5):
            sandbox = await network.attach(container(1))
            async with serving(sandbox.namespace, 80, "here"):
                assert (await ask(None, sandbox.attachment.address, 80))[0] == "here"
            await network.detach(container(1))
            await network.detach(container(1))
        network.close()

    in_lab(tmp_path, body)


def test_teardown_leaves_the_host_as_it_was(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        # Not quite the kernel's defaults, so that "put back" is more than "reset".
        sh("sysctl -qw net.ipv4.conf.eth0.forwarding=1 net.ipv4.conf.all.accept_redirects=0")
        await links_settle()
        before = as_found()
        network = lab.network()
        await network.start()
        await lab.ports.sync([])
        assert sh("sysctl -n net.ipv4.ip_forward") == "1\n"
        for number in range(10):
            await network.attach(container(number))
        await network.detach(container(3))
        network.close()

        network = lab.network()
        await (
            network.start()
        )  # A second start must not take the changed settings for the former ones.
        await network.attach(container(11))
        network.close()

        network = lab.network()
        await network.teardown()
        await network.teardown()
        network.close()
        assert as_found() == before

    in_lab(tmp_path, body)


def neighbour(lab: Lab, number: int, *, bridge: str = "") -> Path:
    """Somebody on another network of the host, 10.9.<number>.0/24, or on a bridge of it that is there."""
    there, link = lab.root / f"lan{number}", f"lan{number}"
    plug_in(there, link, "up0")
    sh(f"ip link set {link} up")
    if bridge:
        sh(f"ip link set {link} master {bridge}")
    else:
        sh(f"ip addr add 10.9.{number}.1/24 dev {link}")
    sh("ip link set up0 up", there)
    sh(f"ip addr add 10.9.{number}.{number + 1}/24 dev up0", there)
    sh(f"ip route add default via 10.9.{number}.1", there)
    return there


async def passes(client: Path, server: Path, address: str) -> bool:
    async with serving(server, 80, "server"):
        return bool(await ask(client, address, 80))


async def is_stopped(client: Path, server: Path, address: str) -> bool:
    try:
        async with asyncio.timeout(0.4):
            return not await passes(client, server, address)
    except TimeoutError:
        return True


@pytest.mark.parametrize("was_router", [False, True])
def test_the_host_routes_for_others_only_if_it_did_before(
    tmp_path: Path, *, was_router: bool
) -> None:
    async def body(lab: Lab) -> None:
        sh(f"sysctl -qw net.ipv4.ip_forward={was_router:d}")
        as_before = passes if was_router else is_stopped
        lan = neighbour(lab, 1)
        sh(f"ip route add 10.9.0.0/16 via {HOST_ADDRESS}", lab.outside)
        assert await as_before(lab.outside, lan, "10.9.1.2")
        network = lab.network()
        await network.start()
        assert await as_before(lab.outside, lan, "10.9.1.2")
        assert await as_before(lan, lab.outside, OUTSIDE_ADDRESS)
        sandbox = await network.attach(container(1))
        assert await passes(Path(sandbox.namespace), lan, "10.9.1.2")
        network.close()
        network = lab.network()
        await network.start()
        assert await as_before(lab.outside, lan, "10.9.1.2")
        network.close()
        network = lab.network(routes_for_others=True)
        await network.start()
        assert await passes(lab.outside, lan, "10.9.1.2")
        await network.teardown()
        network.close()
        assert await as_before(lab.outside, lan, "10.9.1.2")

    in_lab(tmp_path, body)


def test_bridges_of_other_programs_go_on(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        sh("sysctl -qw net.ipv4.ip_forward=0 net.bridge.bridge-nf-call-iptables=1")
        sh("ip link add old0 type bridge")
        sh("ip addr add 10.9.1.1/24 dev old0")
        sh("ip link set old0 up")
        network = lab.network()
        await network.start()
        sh("ip link add later0 type bridge")
        sh("ip addr add 10.9.2.1/24 dev later0")
        sh("ip link set later0 up")
        sh(f"ip route add 10.9.0.0/16 via {HOST_ADDRESS}", lab.outside)
        one = neighbour(lab, 1, bridge="old0")
        later = neighbour(lab, 2, bridge="later0")
        other = neighbour(lab, 3, bridge="old0")
        sh("ip addr add 10.9.1.9/24 dev up0", other)
        assert await passes(one, other, "10.9.1.9")  # within a bridge
        assert await passes(later, lab.outside, OUTSIDE_ADDRESS)  # as libvirt's do
        assert await is_stopped(one, lab.outside, OUTSIDE_ADDRESS)
        assert await is_stopped(lab.outside, one, "10.9.1.2")
        await network.teardown()
        network.close()

    in_lab(tmp_path, body)


def test_a_node_of_a_swarm_leads_to_tasks_of_others_while_swarmd_is_stopped(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        await links_settle()
        before = sh("ip -o link"), sh("nft list ruleset")
        options = WorkerOptions(
            data_root=tmp_path / "data",
            exec_root=tmp_path / "exec",
            cgroup_parent=f"/swarmd-node-{os.getpid()}",
            bridge="swarmd0",
            version="1",
        )
        records = keyed(
            NodeRecord(node_id="n1", number=1, address=HOST_ADDRESS),
            network_record("ingress", 4099, "10.0.9.0/24", ingress=True),
        )

        def node() -> WorkerNode:
            return WorkerNode(options, EventLog(lab.clock), lab.clock, random.Random(1))

        memory = StateFile(options.data_root / "agent/assignments")
        list(memory.load())  # as its agent does
        async with node() as first, first._networks.cluster.dataplane("n1") as dataplane:
            await asyncio.gather(
                dataplane.apply(records, set(records)), first._networks.task_ports.sync([])
            )
            rules = sh("nft list ruleset")
        assert "ing0" in sh("ip -o link")
        assert sh("nft list ruleset") == rules
        async with node():
            memory.clear()  # It leaves the swarm.
        assert (sh("ip -o link"), sh("nft list ruleset")) == before

    in_lab(tmp_path, body)


def test_a_foreign_interface_of_the_bridges_name_is_left_alone(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        sh("ip link add swarmd0 type bridge")
        await links_settle()
        before = as_found()
        network = lab.network()
        with pytest.raises(ConflictError, match="swarmd0 exists but was not created by swarmd"):
            await network.start()
        await network.teardown()
        network.close()
        assert as_found() == before

    in_lab(tmp_path, body)


def test_the_subnet_avoids_the_hosts_routes_and_stays(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        sh(f"ip route add 172.17.128.0/24 via {OUTSIDE_ADDRESS}")
        network = lab.network()
        await network.start()
        assert str(network.bridge.subnet) == "172.18.0.0/16"
        sh(f"ip route del 172.17.128.0/24 via {OUTSIDE_ADDRESS}")
        await network.start()
        assert str(network.bridge.subnet) == "172.18.0.0/16"
        network.close()

    in_lab(tmp_path, body)
