"""Connects this node to the leader: within the process, directly over TLS, or relayed by another manager.

A manager that is not the leader answers with the leader's address. If the leader cannot be reached from this node, the
manager that answered relays the session (``manager/cluster/forwarding/session_relay.py``).
"""

import asyncio
import random  # noqa: TID251 - only named as a type
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Final, Generic, Protocol, TypeVar

from cli.swarmd.node.manager_client import MISDIRECTED
from common.errors import ForbiddenError, SwarmdError, UnavailableError
from common.model.pair import SyncFigures
from common.pki.files import Tls
from common.pki.identity import PeerIdentity
from common.protocol import byte_stream
from common.protocol.byte_stream import ByteStream
from common.protocol.channel import Channel
from common.protocol.messages import (
    DialBack,
    HeartbeatTaken,
    Message,
    NodeTold,
    SessionOpened,
    SessionRefused,
)
from common.protocol.stream import FramedStream, StreamBounds
from common.protocol.tls_channel import AGENT_END, PROTOCOL, agent_end
from common.protocol.upgrade import StreamTarget, UpgradeRefusedError, dial
from common.system.clock import Clock
from manager.api.cluster_api import DISPATCH
from manager.cluster.forwarding.node_tunnel import CALL, OPEN_SECONDS_MAX, REACHED, TO
from manager.cluster.forwarding.node_tunnel import PROTOCOL as BYTES
from manager.cluster.forwarding.session_relay import PASS_ON
from manager.cluster.forwarding.volume_relay import MOVE, VOLUMES
from manager.images.relay import BLOB, DIGEST, OFFSET
from manager.raft.membership import Peer

NEXT_CANDIDATE_SECONDS: Final = 0.5
"""The next candidate is tried in parallel if the one before has not connected after 50 to 100 % of this time."""
RELAYED: Final = {PASS_ON: "1"}
"""Header that asks a manager to relay the session to the leader."""


class Closable(Protocol):
    """A channel of a session, or a byte stream."""

    def close(self) -> None:
        """Closes the connection."""
        ...


C = TypeVar("C", bound=Closable)
Dial = Callable[[str, Mapping[str, str]], Awaitable[C]]
"""Opens a connection to the manager at ``host:port``, with these request headers."""
Candidate = Callable[[], Awaitable[C]]
"""Connects to the leader in one way: directly, or through another manager."""


class KnownLeader(Protocol):
    """What this node's own manager knows of the leader."""

    @property
    def leads(self) -> bool:
        """Whether this manager is the leader."""
        ...

    def leader(self) -> Peer:
        """The leader, as far as this manager knows.

        Raises:
            NoLeaderError: no leader is known.
        """
        ...

    def other_addresses(self) -> tuple[str, ...]:
        """``host:port`` of the other known managers."""
        ...


class ObservedChannel:
    """The agent's channel to a manager, with callbacks for messages that concern the node and not the agent."""

    def __init__(
        self,
        channel: Channel,
        on_managers: Callable[[tuple[str, ...]], None],
        on_rejected: Callable[[str], None],
        on_node_told: Callable[[NodeTold], None],
        on_dial_back: Callable[[DialBack], None],
    ) -> None:
        """Callbacks run before the agent receives the message.

        ``on_managers`` gets the addresses of all managers, ``on_rejected`` the reason why this node is not part of the
        swarm, ``on_node_told`` the role and the roots of its certificate, ``on_dial_back`` a request to connect a
        manager to this node's API.
        """
        self.on_sync_figures: Callable[[Mapping[str, SyncFigures]], None] = lambda _: None
        self._channel = channel
        self._on_managers, self._on_rejected = on_managers, on_rejected
        self._on_node_told, self._on_dial_back = on_node_told, on_dial_back

    async def send(self, message: Message) -> None:
        """Sends a message; waits while the peer's buffer is full."""
        await self._channel.send(message)

    async def receive(self) -> Message:
        """The next message."""
        message = await self._channel.receive()
        if isinstance(message, (SessionOpened, HeartbeatTaken, NodeTold)) and message.managers:
            self._on_managers(message.managers)
        match message:
            case SessionRefused(reason=reason, is_final=True):
                self._on_rejected(reason)
            case NodeTold():
                self._on_node_told(message)
            case HeartbeatTaken(sync_figures=figures):
                self.on_sync_figures(figures)
            case DialBack():
                self._on_dial_back(message)
            case _:
                pass
        return message

    def close(self) -> None:
        """Closes both directions."""
        self._channel.close()


class ManagerConnection(Generic[C]):
    """Opens connections over the first candidate that works."""

    def __init__(self, dial: Dial[C], clock: Clock, rng: random.Random) -> None:
        self._dial, self._clock, self._rng = dial, clock, rng

    async def connect_from_manager(self, manager: KnownLeader, local: Callable[[], C]) -> C:
        """A connection of a manager's node: to its own manager if that is the leader, otherwise to the leader.

        Raises:
            UnavailableError: there is no leader, or no connection to it succeeds.
            OSError: the same.
        """
        if manager.leads:
            return local()
        leader = manager.leader().address
        others = [address for address in manager.other_addresses() if address != leader]
        candidates = [partial(self._dial, leader, {})]
        candidates += [partial(self._dial, address, RELAYED) for address in self._shuffled(others)]
        return await self._first(candidates)

    async def connect_from_worker(self, managers: Sequence[str]) -> C:
        """A connection of a worker's node: through any known manager, in random order.

        Raises:
            UnavailableError: no manager can be reached, or there is no leader.
            OSError: the same.
        """
        if not managers:
            raise UnavailableError("no manager address is known")
        return await self._first(
            [partial(self._connect_via, address) for address in self._shuffled(managers)]
        )

    async def connect_in_order(self, addresses: Iterable[str]) -> C:
        """A connection to the first of a node's addresses that is neither closed nor slow."""
        return await self._first([partial(self._dial, address, {}) for address in addresses])

    async def _connect_via(self, address: str) -> C:
        """Connects to this manager, to the leader that it names, or to the leader relayed by this manager."""
        try:
            return await self._dial(address, {})
        except UpgradeRefusedError as error:
            leader = error.leader if error.status == MISDIRECTED else ""
            if not leader:
                raise
        return await self._first(
            [partial(self._dial, leader, {}), partial(self._dial, address, RELAYED)]
        )

    def _shuffled(self, addresses: Sequence[str]) -> list[str]:
        return self._rng.sample(addresses, len(addresses))

    async def _first(self, candidates: Sequence[Candidate[C]]) -> C:
        """The first connection. The next candidate starts when the one before has failed or is slow."""
        race = _Race[C]()
        try:
            async with asyncio.TaskGroup() as group:
                runners = []
                for candidate in candidates:
                    runners.append(group.create_task(race.run(candidate)))
                    await self._wait_before_next_candidate(runners[-1], race.is_won)
                    if race.is_won.is_set():
                        break
                while not race.is_won.is_set() and any(not runner.done() for runner in runners):
                    await asyncio.wait(
                        [runner for runner in runners if not runner.done()],
                        return_when=asyncio.FIRST_COMPLETED,
                    )
                for runner in runners:
                    runner.cancel()
        except BaseException:
            race.close()
            raise
        return race.result()

    async def _wait_before_next_candidate(
        self, runner: asyncio.Task[None], is_won: asyncio.Event
    ) -> None:
        """Waits until this attempt is done, another one has connected, or the next candidate is due."""
        seconds = self._rng.uniform(NEXT_CANDIDATE_SECONDS / 2, NEXT_CANDIDATE_SECONDS)
        async with asyncio.TaskGroup() as group:
            pause = group.create_task(self._clock.sleep(seconds))
            won = group.create_task(_until(is_won))
            await asyncio.wait((runner, pause, won), return_when=asyncio.FIRST_COMPLETED)
            pause.cancel()
            won.cancel()


async def _until(event: asyncio.Event) -> None:
    await event.wait()


class _Race(Generic[C]):
    """Parallel attempts to connect: the first connection is kept, later ones are closed."""

    def __init__(self) -> None:
        self.is_won = asyncio.Event()
        self._channel: C | None = None
        self._errors: list[Exception] = []

    async def run(self, candidate: Candidate[C]) -> None:
        try:
            channel = await candidate()
        except (SwarmdError, OSError) as error:
            self._errors.append(error)
            return
        if self._channel is not None:
            channel.close()
            return
        self._channel = channel
        self.is_won.set()

    def close(self) -> None:
        """Closes the connection after a failure or a cancellation."""
        if self._channel is not None:
            self._channel.close()

    def result(self) -> C:
        """The connection; raises the error of the first attempt if there is none."""
        if self._channel is None:
            raise self._errors[0]
        return self._channel


class ManagerDialer:
    """Dials managers with this node's certificate, and verifies that the peer is a manager of the same swarm."""

    def __init__(self, tls: Tls, cluster_id: str) -> None:
        self._tls, self._cluster_id = tls, cluster_id

    async def stream(self, target: StreamTarget, bounds: StreamBounds) -> FramedStream:
        """A stream to a manager.

        Raises:
            ForbiddenError: the peer is not a manager of this swarm.
            UnavailableError: the manager does not answer, or refuses.
            OSError: there is no connection.
        """
        return await dial(target, self._tls.client(), bounds, self._check)

    async def dispatcher(self, address: str, headers: Mapping[str, str]) -> Channel:
        """Opens the channel of an agent's session."""
        target = StreamTarget(address=address, path=DISPATCH, protocol=PROTOCOL, headers=headers)
        return agent_end(await self.stream(target, AGENT_END))

    async def answer(self, call_id: str, address: str, headers: Mapping[str, str]) -> ByteStream:
        """Opens the byte stream that answers a ``DialBack``."""
        headers = {**headers, CALL: call_id}
        target = StreamTarget(address=address, path=REACHED, protocol=BYTES, headers=headers)
        return ByteStream(await self.stream(target, byte_stream.BOUNDS))

    async def blob(
        self, node_id: str, digest: str, offset: int, address: str, headers: Mapping[str, str]
    ) -> ByteStream:
        """Opens a byte stream with a blob of another node."""
        target = StreamTarget(
            address=address,
            path=BLOB,
            protocol=BYTES,
            headers={**headers, TO: node_id, DIGEST: digest, OFFSET: str(offset)},
            seconds_max=OPEN_SECONDS_MAX,
        )
        return ByteStream(await self.stream(target, byte_stream.BOUNDS))

    async def volumes(self, move_id: str, address: str, headers: Mapping[str, str]) -> ByteStream:
        """Opens a byte stream to the source of a move."""
        target = StreamTarget(
            address=address,
            path=VOLUMES,
            protocol=BYTES,
            headers={**headers, MOVE: move_id},
            seconds_max=OPEN_SECONDS_MAX,
        )
        return ByteStream(await self.stream(target, byte_stream.BOUNDS))

    def _check(self, peer: PeerIdentity | None) -> None:
        if peer is None or peer.cluster_id != self._cluster_id:
            raise ForbiddenError("the peer is not a manager of this swarm")
