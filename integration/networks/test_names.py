"""Name servers of containers, against the real kernel, in namespaces of a host made of them."""

import asyncio
import random
import socket
import struct
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from common.model.container_spec import Driver
from common.model.endpoint import EndpointMode
from common.model.network import NetworkSpec
from common.protocol.network_records import EndpointRecord, Record, ServiceRecord, record_key
from integration.support.network_lab import ANSWER_SECONDS_MAX, Lab, in_lab, open_in, sh
from worker.dataplane.dns_sync import DnsHook
from worker.dns.forwarding import HostServers
from worker.dns.name_servers import NameServers, NameServerSpec
from worker.dns.names import LocalEndpoint
from worker.kernel.namespaces import create_network_namespace
from worker.network.attachment import Attachment, Join

ASKED = ("127.0.0.11", 53)


def question(name: str, kind: int = 1) -> bytes:
    labels = b"".join(bytes((len(part),)) + part.encode() for part in name.split("."))
    return (
        struct.pack(">HHHHHH", 0x1234, 0x0100, 1, 0, 0, 0)
        + labels
        + struct.pack(">BHH", 0, kind, 1)
    )


async def ask(namespace: Path, name: str, kind: int = 1) -> bytes:
    loop = asyncio.get_running_loop()
    with open_in(namespace, socket.SOCK_DGRAM) as client:
        client.connect(ASKED)
        client.send(question(name, kind))
        async with asyncio.timeout(ANSWER_SECONDS_MAX):
            return await loop.sock_recv(client, 4096)


async def ask_by_tcp(namespace: Path, name: str) -> bytes:
    loop = asyncio.get_running_loop()
    with open_in(namespace) as client:
        async with asyncio.timeout(ANSWER_SECONDS_MAX):
            await loop.sock_connect(client, ASKED)
            asked = question(name)
            await loop.sock_sendall(client, len(asked).to_bytes(2, "big") + asked)
            received = b""
            while len(received) < 2 or len(received) < 2 + int.from_bytes(received[:2], "big"):
                received += await loop.sock_recv(client, 65535)
            return received[2:]


def addresses(answer: bytes) -> list[str]:
    """Of A records only, which stand at the answer's end."""
    count = int.from_bytes(answer[6:8], "big")
    return [
        socket.inet_ntoa(answer[len(answer) - 16 * number :][12:16])
        for number in range(count, 0, -1)
    ]


def code(answer: bytes) -> int:
    return answer[3] & 15


def container(lab: Lab, number: int) -> Path:
    path = lab.root / f"container{number}"
    create_network_namespace(path)
    sh("ip link set lo up", path)
    return path


def asker(
    path: Path, *networks: str, servers: tuple[str, ...] = (), has_way_out: bool = True
) -> NameServerSpec:
    return NameServerSpec(
        container_id=path.name,
        namespace=str(path),
        places=[LocalEndpoint(network_id=network, network_name=network) for network in networks],
        servers=servers,
        has_way_out=has_way_out,
    )


def table(*records: Record) -> dict[str, Record]:
    return {record_key(record): record for record in records}


WEB = ServiceRecord(service_id="s1", network_id="front", name="web", virtual_ips=("10.0.1.2",))
RAW = ServiceRecord(service_id="s2", network_id="front", name="raw", mode=EndpointMode.DNSRR)
TASKS = tuple(
    EndpointRecord(
        task_id=f"t{number}",
        network_id="front",
        node_id="n1",
        service_id="s2",
        addresses=(f"10.0.1.{10 + number}/24",),
        names=(f"raw.{number}.t{number}",),
        is_serving=True,
    )
    for number in range(200)
)


@asynccontextmanager
async def servers(resolv_conf: Path) -> AsyncIterator[NameServers]:
    async with NameServers(random.Random(1), HostServers(resolv_conf)) as opened:
        yield opened


def test_containers_hear_of_the_names_of_their_own_networks(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        front, back = container(lab, 1), container(lab, 2)
        async with servers(lab.root / "no-resolv.conf") as names:
            names.update(table(WEB, RAW, *TASKS[:3]), table(WEB, RAW, *TASKS[:3]).keys())
            names.open(asker(front, "front"))
            names.open(asker(back, "back"))
            assert addresses(await ask(front, "web")) == ["10.0.1.2"]
            assert addresses(await ask_by_tcp(front, "WEB.front")) == ["10.0.1.2"]
            assert code(await ask(front, "web", kind=28)) == 0
            heard = [addresses(await ask(front, "raw")) for _ in range(30)]
            assert {frozenset(one) for one in heard} == {
                frozenset(("10.0.1.10", "10.0.1.11", "10.0.1.12"))
            }
            assert {one[0] for one in heard} == {"10.0.1.10", "10.0.1.11", "10.0.1.12"}
            assert code(await ask(back, "web")) == 2  # Nobody further up is there to be asked.
            names.open(asker(back, "back", "front"))
            assert addresses(await ask(back, "web")) == ["10.0.1.2"]

    in_lab(tmp_path, body)


def test_long_answers_come_by_tcp_and_a_restart_goes_unnoticed(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        path = container(lab, 1)
        records = table(RAW, *TASKS)
        for _ in range(2):
            async with servers(lab.root / "no-resolv.conf") as names:
                names.update(records, records.keys())
                names.open(asker(path, "front"))
                short = await ask(path, "tasks.raw")
                assert short[2] & 2
                assert len(short) <= 512
                assert len(set(addresses(await ask_by_tcp(path, "tasks.raw")))) == 200
        with open_in(path, socket.SOCK_DGRAM) as own:
            own.bind(("0.0.0.0", 53))  # It may have the port itself.

    in_lab(tmp_path, body)


async def _upstream(
    namespace: Path | None, address: str, answer: Callable[[bytes], bytes | None]
) -> tuple[socket.socket, Coroutine[None, None, None]]:
    loop = asyncio.get_running_loop()
    server = open_in(namespace, socket.SOCK_DGRAM)
    server.bind((address, 53))

    async def serve() -> None:
        with server:
            while True:
                data, client = await loop.sock_recvfrom(server, 4096)
                reply = answer(data)
                if reply is not None:
                    await loop.sock_sendto(server, reply, client)

    return server, serve()


def test_other_names_are_asked_further_up_unless_all_networks_are_internal(tmp_path: Path) -> None:
    def found(data: bytes) -> bytes:
        return (
            data[:2]
            + b"\x81\x80\0\1\0\1\0\0\0\0"
            + data[12:]
            + b"\xc0\x0c\0\1\0\1\0\0\0\x3c\0\4\x01\x02\x03\x04"
        )

    def unknown(data: bytes) -> bytes:
        return data[:2] + b"\x81\x83\0\1\0\0\0\0\0\0" + data[12:]

    async def body(lab: Lab) -> None:
        one, other, closed = (container(lab, number) for number in (1, 2, 3))
        resolv_conf = lab.root / "resolv.conf"
        resolv_conf.write_text("nameserver 127.0.0.2\nnameserver 127.0.0.1\n")
        _, silent = await _upstream(None, "127.0.0.2", lambda _: None)
        _, on_host = await _upstream(None, "127.0.0.1", unknown)
        _, inside = await _upstream(other, "127.0.0.1", found)
        async with asyncio.TaskGroup() as group, servers(resolv_conf) as names:
            serving = [group.create_task(one) for one in (silent, on_host, inside)]
            names.open(asker(one, "front"))
            names.open(asker(other, "front", servers=("127.0.0.1",)))
            names.open(asker(closed, "front", has_way_out=False))
            assert addresses(await ask(other, "example.org")) == ["1.2.3.4"]
            assert code(await ask(closed, "example.org")) == 2
            assert code(await ask(one, "example.org")) == 3
            for task in serving:
                task.cancel()

    in_lab(tmp_path, body)


async def _find_each_other(lab: Lab, places: Mapping[str, Sequence[Attachment]]) -> None:
    (one, _), (other, (place,)) = places.items()
    namespaces = lab.root / "exec/netns"
    assert addresses(await ask(namespaces / one, "two")) == [place.address]
    assert addresses(await ask(namespaces / one, f"{other[:12]}.mine")) == [place.address]
    assert len(addresses(await ask(namespaces / other, "pair"))) == 2
    assert (await ask(namespaces / one, "two", kind=28))[-16:].hex().startswith("fd")
    reverse = ".".join(reversed(place.address.split("."))) + ".in-addr.arpa"
    assert b"\3two\4mine\0" in await ask(namespaces / other, reverse, kind=12)


def test_containers_of_a_nodes_own_network_find_each_other_also_after_a_restart(
    tmp_path: Path,
) -> None:
    spec = NetworkSpec(name="mine", driver=Driver(name="bridge"), ipv6_enabled=True)
    join = Join(network_id="f" * 64, network_name="mine", aliases=("pair",))
    one, two = "1" * 64, "2" * 64

    async def body(lab: Lab) -> None:
        places: dict[str, Sequence[Attachment]] = {}
        async with servers(lab.root / "none") as names:
            network = lab.network()
            network.add_hook(DnsHook(names, lambda _: ()))
            await network.start()
            await network.create(join.network_id, spec)
            for container_id, name in ((one, "one"), (two, "two")):
                placed = await network.attach(container_id, [join], name=name)
                places[container_id] = placed.attachments
            await _find_each_other(lab, places)
            network.close()
        async with servers(lab.root / "none") as names:
            network = lab.network()
            network.add_hook(DnsHook(names, lambda _: ()))
            await network.start()
            await network.reconcile(places)
            await _find_each_other(lab, places)
            await network.detach(two)
            path = lab.root / "exec/netns" / one
            assert addresses(await ask(path, "pair")) == [places[one][0].address]
            assert code(await ask(path, "two")) == 2
            await network.teardown()
            network.close()

    in_lab(tmp_path, body)
