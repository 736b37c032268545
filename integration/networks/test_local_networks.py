"""Networks of one node, against the real kernel, on a host made of namespaces."""

import asyncio
import dataclasses
import hashlib
import socket
import struct
from collections.abc import Collection, Mapping
from pathlib import Path
from socket import AF_INET6

import pytest

from common.errors import ForbiddenError, InvalidInputError, SystemFailureError
from common.model.container_spec import Driver
from common.model.endpoint import Protocol
from common.model.network import IpamConfig, IpamOptions, Network, NetworkSpec
from integration.support.network_lab import (
    HOST_ADDRESS,
    HOST_ADDRESS6,
    OUTSIDE_ADDRESS,
    OUTSIDE_ADDRESS6,
    UPLINK_MTU,
    Lab,
    ask,
    give_ipv6,
    in_lab,
    serving,
    sh,
)
from worker.balancer.table import Backend, PublishedPort
from worker.kernel.namespaces import in_network_namespace_at
from worker.kernel.net.netns import NetworkNamespace
from worker.network.attachment import DEFAULT_JOIN, Attachment, Join, Sandbox
from worker.network.builtin import BRIDGE_ID, GATEWAY_ID
from worker.network.node_network import NodeNetwork


def container(number: int) -> str:
    return f"{number:064x}"[::-1]


def spec(name: str, driver: str = "bridge", *configs: IpamConfig, **more: object) -> NetworkSpec:
    options = more.pop("options", {})
    assert isinstance(options, dict)
    made = NetworkSpec(
        name=name, driver=Driver(name=driver, options=options), ipam=IpamOptions(configs=configs)
    )
    return dataclasses.replace(made, **more)  # type: ignore[arg-type]


async def made(network: NodeNetwork, wanted: NetworkSpec) -> Network:
    return await network.create(hashlib.sha256(wanted.name.encode()).hexdigest(), wanted)


def on(network: Network, **more: str) -> Join:
    return Join(network_id=network.id, network_name=network.spec.name, **more)  # type: ignore[arg-type]


async def reaches(client: Sandbox | None, address: str) -> bool:
    return bool(await ask(client.namespace if client else None, address, 80))


async def is_kept_from(client: Sandbox, address: str, port: int = 80) -> bool:
    try:
        async with asyncio.timeout(0.3):
            await ask(client.namespace, address, port)
    except (TimeoutError, OSError):
        return True
    return False


def test_bridges_of_ones_own_are_apart_from_each_other(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        network = lab.network()
        await network.start()
        front = await made(network, spec("front", "bridge", IpamConfig(subnet="10.5.0.0/24")))
        back = await made(network, spec("back", internal=True))
        assert (front.subnets[0].gateway, back.subnets[0].subnet) == ("10.5.0.1", "172.18.0.0/16")
        web = await network.attach(container(1), [on(front, address="10.5.0.9")], name="web")
        both = await network.attach(container(2), [on(back), on(front)], name="both")
        data = await network.attach(container(3), [on(back)], name="data")
        plain = await network.attach(container(4))
        assert web.attachments[0].names == ("web", container(1)[:12])
        assert [one.interface for one in both.attachments] == ["eth0", "eth1"]
        assert (both.attachment.network, data.attachment.gateway) == ("front", "")
        assert f"mtu {UPLINK_MTU} " in sh("ip link show eth1", Path(both.namespace))
        async with serving(web.namespace, 80, "web"), serving(data.namespace, 80, "data"):
            assert await reaches(both, "10.5.0.9")
            assert await reaches(both, data.attachment.address)
            assert await is_kept_from(web, data.attachment.address)
            assert await is_kept_from(plain, "10.5.0.9")
            assert await is_kept_from(plain, data.attachment.address)
        async with serving(lab.outside, 80, "world"):
            assert (await ask(both.namespace, OUTSIDE_ADDRESS, 80))[1] == HOST_ADDRESS
            assert await is_kept_from(data, OUTSIDE_ADDRESS)
        await network.teardown()
        network.close()

    in_lab(tmp_path, body)


def test_what_is_in_use_is_kept(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        network = lab.network()
        await network.start()
        front = await made(network, spec("front", "bridge", IpamConfig(subnet="10.5.0.0/24")))
        await network.attach(container(1), [on(front, address="10.5.0.9")])
        with pytest.raises(ForbiddenError, match="Address already in use"):
            await network.attach(container(5), [on(front, address="10.5.0.9")])
        with pytest.raises(ForbiddenError, match="has active endpoints"):
            await network.remove(front.id)
        await network.detach(container(1))
        await network.remove(front.id)
        assert "br-" + front.id[:12] not in sh("ip -o link")
        assert [one.spec.name for one in network.networks()] == ["bridge", "host", "none"]
        network.close()

    in_lab(tmp_path, body)


def test_containers_join_and_leave_while_they_run(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        network = lab.network()
        await network.start()
        side = await made(network, spec("side"))
        first = await network.attach(container(1))
        other = await network.attach(container(2), [on(side)])
        async with serving(other.namespace, 80, "other"):
            joined = await network.attach(
                container(1), [DEFAULT_JOIN, on(side)], present=first.attachments
            )
            assert [one.interface for one in joined.attachments] == ["eth0", "eth1"]
            assert joined.attachments[0].address == first.attachment.address
            assert await reaches(joined, other.attachment.address)
            left = await network.attach(container(1), [on(side)], present=joined.attachments)
            assert (left.attachment.network, left.attachment.interface) == ("side", "eth1")
            assert "default via 172.18.0.1 dev eth1" in sh("ip route", Path(left.namespace))
            assert "eth0" not in sh("ip -o link", Path(left.namespace))
            assert await reaches(left, other.attachment.address)
            with pytest.raises(InvalidInputError):  # and all is as it was
                await network.attach(
                    container(1),
                    [on(side), dataclasses.replace(DEFAULT_JOIN, address="10.0.0.1")],
                    present=left.attachments,
                )
            assert await reaches(left, other.attachment.address)
        network.close()

    in_lab(tmp_path, body)


def test_ipv6_and_what_a_restart_finds_again(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        network = lab.network()
        give_ipv6(lab)
        await network.start()
        dual = await made(
            network,
            spec("dual", "bridge", IpamConfig(subnet="fd00:5::/64"), ipv6_enabled=True),
        )
        six = await made(network, spec("six", ipv6_enabled=True, ipv4_enabled=False))
        one = await network.attach(container(1), [on(dual, address6="fd00:5::9")])
        two = await network.attach(container(2), [on(dual)])
        alone = await network.attach(container(3), [on(six)])
        assert (one.attachment.address6, one.attachment.gateway6) == ("fd00:5::9", "fd00:5::1")
        assert (alone.attachment.address, alone.attachment.interface) == ("", "eth0")
        async with serving(one.namespace, 80, "one", AF_INET6):
            assert await ask(two.namespace, "fd00:5::9", 80) == ["one", two.attachment.address6]
        async with serving(lab.outside, 80, "world", AF_INET6):
            for client in (two, alone):  # masqueraded
                assert (await ask(client.namespace, OUTSIDE_ADDRESS6, 80))[1] == HOST_ADDRESS6
        assert sh("sysctl -n net.ipv6.conf.eth0.accept_ra") == "2\n"
        network.close()  # as a killed swarmd leaves it

        network = lab.network()
        await network.start()
        await network.reconcile({container(1): one.attachments, container(2): two.attachments})
        again = await network.attach(container(1), [on(dual, address6="fd00:5::9")])
        assert again.attachments[0].address6 == "fd00:5::9"
        async with serving(one.namespace, 80, "one", AF_INET6):
            assert await reaches(two, "fd00:5::9")
        assert [one.spec.name for one in network.networks()][3:] == ["dual", "six"]
        await network.teardown()
        network.close()
        assert sh("sysctl -n net.ipv6.conf.eth0.accept_ra net.ipv6.conf.all.forwarding") == "1\n0\n"
        assert "br-" not in sh("ip -o link")

    in_lab(tmp_path, body)


def advertise(sandbox: Sandbox) -> None:
    """A container tells everybody on its first network that it is a router."""
    sh("ip addr add fe80::bad/64 dev eth0 nodad", Path(sandbox.namespace))
    advertisement = struct.pack("!BBHBBHII", 134, 0, 0, 64, 0, 1800, 0, 0)
    with in_network_namespace_at(sandbox.namespace):
        link = socket.if_nametoindex("eth0")
        telling = socket.socket(AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)
    with telling:
        telling.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        telling.bind(("fe80::bad", 0, 0, link))
        telling.sendto(advertisement, ("ff02::1", 0, 0, link))


def test_no_container_becomes_a_router_of_others(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        network = lab.network()
        await network.start()
        six = await made(network, spec("six", ipv6_enabled=True))
        for number, joins in enumerate(([DEFAULT_JOIN], [on(six)])):
            bad = await network.attach(container(2 * number), joins)
            good = await network.attach(container(2 * number + 1), joins)
            for sandbox in (bad, good):  # as a container with its own sysctls can
                sh("sysctl -qw net.ipv6.conf.eth0.disable_ipv6=0", Path(sandbox.namespace))
            advertise(bad)
            await asyncio.sleep(0.2)
            assert "fe80::bad" not in sh("ip -6 route", Path(good.namespace))
            assert "fe80::bad" not in sh("ip -6 route")
        network.close()

    in_lab(tmp_path, body)


def test_without_icc_containers_are_apart_on_one_bridge(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        network = lab.network()
        await network.start()
        options = {
            "com.docker.network.bridge.enable_icc": "false",
            "com.docker.network.bridge.name": "lone0",
            "com.docker.network.driver.mtu": "1300",
        }
        lone = await made(network, spec("lone", options=options))
        one = await network.attach(container(1), [on(lone)])
        two = await network.attach(container(2), [on(lone)])
        async with serving(one.namespace, 80, "one"), serving(lab.outside, 80, "world"):
            assert await is_kept_from(two, one.attachment.address)
            assert await reaches(None, one.attachment.address)
            assert await reaches(two, OUTSIDE_ADDRESS)
            # Not by way of the host either.
            way = f"{one.attachment.address} via {one.attachment.gateway}"
            sh(f"ip route add {way}", Path(two.namespace))
            assert await is_kept_from(two, one.attachment.address)
        assert "mtu 1300 " in sh("ip link show eth0", Path(one.namespace))
        assert "mtu 1300 " in sh("ip link show lone0")
        network.close()

    in_lab(tmp_path, body)


@pytest.mark.parametrize("address", ["10.5.0.9", "fd00:5::9"])
def test_from_elsewhere_only_published_ports_lead_to_containers(
    tmp_path: Path, address: str
) -> None:
    async def body(lab: Lab) -> None:
        give_ipv6(lab)
        network = lab.network()
        await network.start()
        subnets = IpamConfig(subnet="10.5.0.0/24"), IpamConfig(subnet="fd00:5::/64")
        dual = await made(network, spec("dual", "bridge", *subnets, ipv6_enabled=True))
        apart = {"com.docker.network.bridge.enable_icc": "false"}
        lone = await made(network, spec("lone", ipv6_enabled=True, options=apart))
        closed = await made(network, spec("closed", ipv6_enabled=True, internal=True))
        web = await network.attach(
            container(1), [on(dual, address="10.5.0.9", address6="fd00:5::9")]
        )
        near, far, inner = [
            await network.attach(container(number), [on(where)])
            for number, where in enumerate((dual, lone, closed), 2)
        ]
        is_ipv6 = ":" in address
        host = HOST_ADDRESS6 if is_ipv6 else HOST_ADDRESS
        sh(f"ip {'-6 ' if is_ipv6 else ''}route add {address} via {host}", lab.outside)
        outside = dataclasses.replace(web, namespace=str(lab.outside))
        port = PublishedPort(
            protocol=Protocol.TCP, port=8080, backends=(Backend(address=address, port=80),)
        )
        async with (
            serving(web.namespace, 80, "web", AF_INET6),
            serving(web.namespace, 81, "private", AF_INET6),
        ):
            for _ in range(2):  # without a published port, and with one
                for client in (outside, far, inner):
                    assert await is_kept_from(client, address)
                assert await reaches(near, address)
                await lab.ports.sync([port])
            for client in (outside, near, far):
                assert (await ask(client.namespace, host, 8080))[0] == "web"
            assert await is_kept_from(inner, host, 8080)
            assert await is_kept_from(outside, address, 81)
            assert await is_kept_from(outside, host, 81)
        network.close()

    in_lab(tmp_path, body)


def test_macvlan_is_beside_the_host_on_its_link(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        network = lab.network()
        await network.start()
        config = IpamConfig(
            subnet="203.0.113.0/24", gateway=OUTSIDE_ADDRESS, ip_range="203.0.113.64/28"
        )
        beside = await made(network, spec("beside", "macvlan", config, options={"parent": "eth0"}))
        inner = await made(network, spec("inner", "macvlan"))
        one = await network.attach(container(1), [on(beside)])
        two = await network.attach(container(2), [on(beside), on(inner)])
        assert one.attachment.address == "203.0.113.64"
        async with serving(one.namespace, 80, "one"), serving(lab.outside, 80, "world"):
            assert (await ask(two.namespace, "203.0.113.64", 80))[1] == two.attachments[0].address
            assert (await ask(lab.outside, "203.0.113.64", 80))[0] == "one"
            assert (await ask(two.namespace, OUTSIDE_ADDRESS, 80))[0] == "world"
        left = await network.attach(container(2), [on(beside)], present=two.attachments)
        assert [one.network for one in left.attachments] == ["beside"]
        assert f"dm-{inner.id[:12]}" in sh("ip -o link")
        await network.remove(inner.id)
        assert "dm-" not in sh("ip -o link")
        await network.teardown()
        network.close()

    in_lab(tmp_path, body)


def test_a_parent_that_was_made_anew_is_the_parent(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        network = lab.network()
        await network.start()
        sh("ip link add trunk0 type bridge")
        trunk = await made(network, spec("trunk", "macvlan", options={"parent": "trunk0"}))
        inner = await made(network, spec("inner", "macvlan"))
        await network.attach(container(1), [on(trunk), on(inner)])
        for parent in ("trunk0", f"dm-{inner.id[:12]}"):
            sh(f"ip link del {parent}")
        assert network.fault(trunk.id) == "interface trunk0 not found"
        with pytest.raises(SystemFailureError, match="interface trunk0 not found"):
            await network.attach(container(2), [on(trunk)])
        sh("ip link add trunk0 type bridge")
        await network.attach(container(2), [on(trunk), on(inner)])
        assert network.fault(trunk.id) == network.fault(inner.id) == ""
        network.close()

    in_lab(tmp_path, body)


def test_a_bridge_that_somebody_took_away_comes_back_with_its_containers(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        network = lab.network()
        await network.start()
        side = await made(network, spec("side"))
        one = await network.attach(
            container(1), [DEFAULT_JOIN, on(side, mac_address="02:00:00:00:00:07")]
        )
        two = await network.attach(container(2), [on(side)])
        network.close()
        sh(f"ip link del br-{side.id[:12]}")
        sh("ip link del swarmd0")

        network = lab.network()
        await network.start()
        await network.reconcile({container(1): one.attachments, container(2): two.attachments})
        async with serving(two.namespace, 80, "two"), serving(lab.outside, 80, "world"):
            assert await reaches(one, two.attachment.address)
            assert await reaches(one, OUTSIDE_ADDRESS)
        assert "02:00:00:00:00:07" in sh("ip link show eth1", Path(one.namespace))
        assert "default via 172.17.0.1 dev eth0" in sh("ip route", Path(one.namespace))
        network.close()

    in_lab(tmp_path, body)


CLOSED = Join(network_id="closed", network_name="closed")


def test_what_users_made_outlives_a_stop_without_containers(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        sh("ip link add trunk0 type bridge")
        network = lab.network()
        await network.start()
        mine = await made(network, spec("mine"))
        trunk = await made(network, spec("trunk", "macvlan", options={"parent": "trunk0"}))
        await network.teardown()
        network.close()
        assert "swarmd" not in sh("ip -o link")
        sh("ip link del trunk0")

        network = lab.network()
        await network.start()
        assert (await network.attach(container(1), [on(mine)])).attachment.network == "mine"
        assert "trunk0" in network.fault(trunk.id)
        with pytest.raises(SystemFailureError, match="network trunk is not available"):
            await network.attach(container(2), [on(trunk)])
        sh("ip link add trunk0 type bridge")
        await network.attach(container(2), [on(trunk)])
        assert network.fault(trunk.id) == ""
        network.close()

    in_lab(tmp_path, body)


def test_a_network_that_was_being_joined_when_swarmd_was_killed_leaves_nothing(
    tmp_path: Path,
) -> None:
    async def body(lab: Lab) -> None:
        network = lab.network()
        await network.start()
        old, new = await made(network, spec("old")), await made(network, spec("new"))
        config = IpamConfig(subnet="10.77.0.0/30", gateway="10.77.0.1")  # with one address to give
        beside = await made(network, spec("beside", "macvlan", config, options={"parent": "eth0"}))
        found = [await network.attach(container(number), [on(old)]) for number in (1, 2)]
        for sandbox, joined, number in zip(found, (new, beside), (1, 2), strict=True):
            joins = [on(old), on(joined)]
            await network.attach(container(number), joins, present=sandbox.attachments)
            assert "dev eth1" in sh("ip route show default", Path(sandbox.namespace))
        network.close()  # killed before the engine wrote of it

        network = lab.network()
        await network.start()
        records = {container(number): found[number - 1].attachments for number in (1, 2)}
        await network.reconcile(records)
        for sandbox in found:
            inside = Path(sandbox.namespace)
            assert "eth1" not in sh("ip -o link", inside)
            way = f"default via {sandbox.attachment.gateway} dev eth0"
            assert way in sh("ip route show default", inside)
        assert (await network.attach(container(3), [on(beside)])).attachment.address == "10.77.0.2"
        # What a container has made of its default route is its own.
        sh("ip route replace default dev lo", Path(found[0].namespace))
        await network.reconcile({**records, container(3): ()})
        assert "dev lo" in sh("ip route show default", Path(found[0].namespace))
        network.close()

    in_lab(tmp_path, body)


class Closed:
    """A driver whose only network leads nowhere by itself, as an overlay does."""

    def __init__(self) -> None:
        self.joined: set[str] = set()
        self.left: list[str] = []

    def has(self, network_id: str) -> bool:
        return network_id == "closed"

    def needs_gateway(self, network_id: str) -> bool:
        return network_id == "closed"

    async def join(
        self, container_id: str, inside: NetworkNamespace, join: Join, interface: str
    ) -> Attachment:
        if container_id not in self.joined:
            sh(f"ip link add {interface} type bridge", inside.path)
        self.joined.add(container_id)
        return Attachment(network="closed", network_id="closed", interface=interface)

    async def leave(
        self, container_id: str, inside: NetworkNamespace, attachment: Attachment
    ) -> None:
        sh(f"ip link del {attachment.interface}", inside.path)

    async def forget(self, container_id: str) -> None:
        self.left.append(container_id)

    async def keep_only(self, places: Mapping[str, Collection[str]]) -> None:
        del places


def test_who_is_only_on_networks_without_a_way_out_gets_the_gateway_bridge(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        network = lab.network()
        network.add(Closed())
        await network.start()
        assert "swarmd1" not in sh("ip -o link")
        one = await network.attach(container(1), [CLOSED])
        two = await network.attach(container(2), [CLOSED])
        assert [found.network for found in one.attachments] == ["closed"]
        assert (one.attachment.network_id, one.attachment.interface) == (GATEWAY_ID, "eth1")
        async with serving(one.namespace, 80, "one"), serving(lab.outside, 80, "world"):
            assert await reaches(one, OUTSIDE_ADDRESS)
            assert await reaches(None, one.attachment.address)
            assert await is_kept_from(two, one.attachment.address)
        present = (*one.attachments, one.attachment)
        more = await network.attach(container(1), [CLOSED, DEFAULT_JOIN], present=present)
        assert (more.attachment.network_id, more.attachment.interface) == (BRIDGE_ID, "eth2")
        assert "eth1" not in sh("ip -o link", Path(more.namespace))
        await network.attach(container(1), [CLOSED], present=more.attachments)
        await network.teardown()
        network.close()
        assert "swarmd1" not in sh("ip -o link")

    in_lab(tmp_path, body)


def test_the_gateway_bridge_is_found_again(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        closed = Closed()
        network = lab.network()
        network.add(closed)
        await network.start()
        back = await network.attach(container(1), [CLOSED])
        network.close()  # as a killed swarmd leaves it

        network = lab.network()
        network.add(closed)
        await network.start()
        await network.reconcile({container(1): (*back.attachments, back.attachment)})
        async with serving(lab.outside, 80, "world"):
            assert await reaches(back, OUTSIDE_ADDRESS)
        await network.detach(container(1))
        assert container(1) in closed.left
        await network.teardown()
        network.close()
        assert "swarmd1" not in sh("ip -o link")

    in_lab(tmp_path, body)
