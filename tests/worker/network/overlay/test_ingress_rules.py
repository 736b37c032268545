"""The ports that the ingress network lets through to this node's tasks."""

import ipaddress
from dataclasses import replace

from common.model.endpoint import PortConfig, Protocol
from common.protocol.network_records import EndpointRecord, ServiceRecord, record_key
from worker.kernel.net.vxlan import Vxlan
from worker.kernel.nft.nftables import NetfilterError
from worker.network.overlay.ingress_rules import FRAMES, PACKETS, IngressRules, LocalTargets
from worker.network.overlay.plan import Plan

HTTP = PortConfig(target_port=80, published_port=8080)
DNS = PortConfig(target_port=53, published_port=53, protocol=Protocol.UDP)
WEB = ServiceRecord(service_id="web", network_id="in", name="web", ports=(DNS,))
TASK = EndpointRecord(
    task_id="a",
    network_id="in",
    node_id="here",
    service_id="web",
    addresses=("10.0.0.7/24", "fd00::7/64"),
    ports=(HTTP,),
)
PLAN = Plan(
    vxlan=Vxlan(vni=4096, port=4789, local=ipaddress.IPv4Address("192.0.2.1")),
    mtu=1450,
    gateways=(ipaddress.IPv4Interface("10.0.0.1/24"),),
    gateway_mac=bytes(6),
    mesh=ipaddress.IPv4Address("169.254.0.1"),
)


def put(targets, *records, gone=()):
    keyed = {record_key(one): one for one in records}
    targets.update(keyed, [*keyed, *map(record_key, gone)])
    return targets.of("in")


class Recorder:
    def __init__(self, refuses="no such text"):
        self.commands, self._refuses = [], refuses

    def run(self, commands):
        if self._refuses in commands:
            raise NetfilterError("not supported")
        self.commands.append(commands)
        return ""


def test_a_task_keeps_its_own_ports_until_its_record_is_gone():
    targets, remote = LocalTargets("here"), replace(TASK, task_id="b", node_id="there")
    assert put(targets, WEB, TASK, replace(remote, ports=(DNS,))) == {"10.0.0.7 . tcp . 80"}
    assert put(targets, WEB, gone=[TASK]) == set()


def test_a_task_of_an_earlier_manager_follows_the_ports_of_its_service():
    targets = LocalTargets("here")
    assert put(targets, WEB, replace(TASK, ports=None)) == {"10.0.0.7 . udp . 53"}
    assert put(targets, replace(WEB, ports=(HTTP,))) == {"10.0.0.7 . tcp . 80"}


def test_tasks_of_other_nodes_cost_nothing():
    targets = LocalTargets("here")
    before = put(targets, WEB, TASK)
    assert put(targets, replace(TASK, task_id="b", node_id="there")) is before


async def test_a_change_writes_only_its_elements():
    rules, kernel = IngressRules(PLAN), Recorder()
    many = frozenset(f"10.0.0.7 . tcp . {port}" for port in range(1, 1000))
    await rules.sync(kernel, many, check=False)
    kernel.commands.clear()
    for _ in range(2):
        await rules.sync(kernel, many | {"10.0.0.8 . tcp . 80"}, check=False)
    assert kernel.commands == [f"add element {PACKETS} targets {{ 10.0.0.8 . tcp . 80 }}"]


async def test_release_0_2_0_does_not_recognize_the_table_and_so_replaces_it():
    kernel = Recorder()
    await IngressRules(PLAN).sync(kernel, frozenset(), check=False)
    (rule,) = (line for line in kernel.commands[0].splitlines() if "dnat" in line)
    assert rule == (
        "add rule ip swarmd-stand-ins translated ether saddr 02:42:a9:fe:00:01 "
        "ip daddr 250.0.0.0/24 dnat prefix to 10.0.0.0/24"
    )


async def test_a_kernel_without_the_bridge_family_keeps_the_mesh_and_the_port_filter(caplog):
    kernel = Recorder(refuses=FRAMES)
    await IngressRules(PLAN).sync(kernel, frozenset(), check=False)
    assert "@targets accept" in kernel.commands[0]
    assert "cannot isolate the tasks" in caplog.text
