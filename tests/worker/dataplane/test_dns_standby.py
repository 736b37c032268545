"""Name servers without their swarmd: the real doorkeeper has their sockets, on this machine's loopback."""

import asyncio
import os
import shutil
import signal
import socket
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from common.system.clock import SystemClock
from tests.support.privileges import needs_root
from tests.support.turned_loop import ring, turn
from worker.balancer.userland_proxy.client import UserlandProxy
from worker.balancer.userland_proxy.dns_sockets import QUESTIONS_MAX, NameSockets
from worker.dataplane.dns_standby import DnsStandby
from worker.dns.server import Sockets, StandbyState
from worker.shim.eventloop import EventLoop

pytestmark = needs_root

ANSWER_SECONDS_MAX = 30.0
WEB = StandbyState(answers={b" web?": b" web!"})


@pytest.fixture
def root() -> Iterator[Path]:
    """Short: the path of a unix socket has a limit."""
    path = Path(tempfile.mkdtemp(prefix="sb-"))
    yield path
    shutil.rmtree(path)


@pytest.fixture
async def doors(root: Path) -> AsyncIterator[UserlandProxy]:
    opened = UserlandProxy(root, SystemClock())
    yield opened
    await opened.shutdown()


def opened() -> Sockets:
    udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    tcp = socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    tcp.bind(("127.0.0.1", 0))
    tcp.listen()
    udp.bind(tcp.getsockname())
    return udp, tcp


def close(sockets: Sockets) -> None:
    for one in sockets:
        one.close()


@asynccontextmanager
async def client(port: int) -> AsyncIterator[socket.socket]:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as made:
        made.connect(("127.0.0.1", port))
        yield made


async def answer(asking: socket.socket) -> bytes:
    async with asyncio.timeout(ANSWER_SECONDS_MAX):
        return await asyncio.get_running_loop().sock_recv(asking, 100)


async def test_it_answers_what_it_was_told_and_hands_on_other_questions(
    doors: UserlandProxy,
) -> None:
    standby, sockets = DnsStandby(doors), opened()
    port = sockets[0].getsockname()[1]
    await standby.keep("c", sockets)
    await standby.leave("c", sockets, WEB)
    async with client(port) as asking, client(port) as other:
        asking.send(b"11 web?")
        assert await answer(sockets[0]) == b"11 web?", "this swarmd still reads"
        standby.close()
        close(sockets)
        other.send(b"22 org?")
        asking.send(b"33 web?")
        assert await answer(asking) == b"33 web!"
        assert await standby.held() == ["c"]
        taken = await standby.take("c")
        assert taken is not None
        (udp, tcp), left = taken
        assert left.answers == WEB.answers
        assert left.questions == [(b"22 org?", other.getsockname())]
        udp.sendto(b"22 org!", left.questions[0][1])
        assert await answer(other) == b"22 org!"
        with socket.create_connection(("127.0.0.1", port)):
            tcp.accept()[0].close()
        asking.send(b"44 web?")
        assert await answer(udp) == b"44 web?", "the next one reads"
    close((udp, tcp))
    await standby.drop(["c"])
    assert await standby.take("c") is None
    with socket.socket(type=socket.SOCK_DGRAM) as free:
        free.bind(("127.0.0.1", port))
    standby.close()


async def test_a_doorkeeper_of_newer_code_goes_on_with_them(
    root: Path, doors: UserlandProxy
) -> None:
    standby, sockets = DnsStandby(doors), opened()
    port = sockets[0].getsockname()[1]
    await standby.leave("c", sockets, WEB)  # It has them without ``keep``, too.
    standby.close()
    close(sockets)
    before = (root / "doorkeeper.pid").read_text()
    newer = UserlandProxy(root, SystemClock())
    newer.stamp = "other"
    assert await DnsStandby(newer).held() == ["c"]
    assert (root / "doorkeeper.pid").read_text() == before
    async with client(port) as asking:
        asking.send(b"11 web?")
        assert await answer(asking) == b"11 web!"
    await newer.close()


async def test_another_doorkeeper_gets_them_again(root: Path, doors: UserlandProxy) -> None:
    standby, sockets = DnsStandby(doors), opened()
    await standby.keep("c", sockets)
    await doors.lead({})
    os.kill(int((root / "doorkeeper.pid").read_text()), signal.SIGKILL)
    await doors.table_lost()
    assert await standby.held() == ()
    assert not await standby.check()
    assert await standby.check()
    assert await standby.held() == ["c"]
    close(sockets)
    standby.close()


async def test_without_a_doorkeeper_nothing_is_held_and_none_is_started(
    doors: UserlandProxy,
) -> None:
    standby = DnsStandby(doors)
    assert await standby.held() == ()
    await standby.drop(["c"])
    assert not doors.socket.exists()


def test_sockets_that_nobody_wants_are_closed_and_few_questions_wait() -> None:
    loop, sockets = EventLoop(), opened()
    names = NameSockets(loop)
    descriptors = [os.dup(one.fileno()) for one in sockets]
    names.restore([("c", *descriptors, {}, [])])
    with socket.socket(type=socket.SOCK_DGRAM) as asking:
        for number in range(QUESTIONS_MAX + 1):
            asking.sendto(b"%3d org?" % number, sockets[0].getsockname())
            asking.sendto(b"%3d org?" % number, sockets[0].getsockname())
            turn(loop, 2)
        [(*_, questions)] = names.state
        assert [data for data, _ in questions][:: QUESTIONS_MAX - 1] == [b"  1 org?", b" 64 org?"]
    ring(loop, "abandoned names")
    assert names.state == []
    close(sockets)
    loop._epoll.close()
