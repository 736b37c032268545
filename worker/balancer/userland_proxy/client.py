"""The client of the userland proxy. Closing it leaves the proxy's ports and connections open."""

import asyncio
import logging
import sys
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, cast

from typing_extensions import override

from common.errors import InvalidInputError
from common.model.endpoint import Protocol
from common.system.clock import Clock
from worker.balancer.table import Backend, Key, PublishedPort, has_many_backends
from worker.balancer.userland_proxy import wire
from worker.shim import frames
from worker.shim.client import Link, ProcessLostError
from worker.shim.process import REQUEST_SECONDS, SHIM_SOURCES, ShimProcess, code_stamp

Refused = Mapping[Key, int]
"""Ports that cannot be had, and the number of the operating system's error."""

PROGRAM = Path(__file__).resolve().parent / "main.py"
SOURCES = (
    "balancer/userland_proxy/[!c]*.py",
    "balancer/userland_proxy/connection_quota.py",
    *SHIM_SOURCES,
    "kernel/syscalls.py",
)
"""The modules of the proxy: if one changes, the program is replaced."""
_HELD = frozenset({Protocol.TCP, Protocol.UDP})
"""SCTP ports are not held: Linux lets only programs made for SCTP have one."""

_log = logging.getLogger(__name__)


class UserlandProxy(ShimProcess):
    """Starts the userland proxy of an exec root when the first port is published, and sends it the ports."""

    name = wire.NAME
    title = wire.TITLE
    protocol = wire.PROTOCOL
    handover = wire.HANDOVER
    stops_after = "supervisor"

    def __init__(self, exec_root: Path, clock: Clock) -> None:
        super().__init__(exec_root, clock, code_stamp(SOURCES))
        self._suspected: frozenset[wire.Backend] = frozenset()
        self._led: Link | None = None
        """The connection to the process that was told of all ports."""
        self._bound: Collection[Key] = ()
        """The ports that this process has bound for certain."""
        self._has_table = asyncio.Event()

    @override
    def command(self) -> list[str]:
        arguments = (str(self._exec_root), self.stamp)
        return [sys.executable, *frames.FLAGS, str(PROGRAM), *arguments]

    async def hold(self, ports: Iterable[Key]) -> Refused:
        """Binds these ports. Their clients wait until ``lead`` names backends.

        The kernel may send some here while it changes the rules that forward them.
        """
        bound = self._bound if self._led is not None and not self._led.lost.is_set() else ()
        wanted = [_wire_key(key) for key in ports if key[0] in _HELD and key not in bound]
        if bound and not wanted:
            return {}
        return await self._request(wire.HOLD, wanted)

    async def lead(self, ports: Mapping[Key, PublishedPort]) -> Refused:
        """Sets the backends for new connections to these ports, and releases all other ports.

        Established connections stay where they are, except that those to lost backends are reset.
        """
        if self._led is not None and self._led.lost.is_set():
            self._suspected = frozenset()  # A new process has none.
        datagrams = [port for port in ports.values() if port.protocol is Protocol.UDP]
        await self._suspect(
            {place for port in datagrams for place in _wire_backends(port.suspected)}
        )
        is_large = has_many_backends(ports.values())
        table = await asyncio.to_thread(_wire_table, ports) if is_large else _wire_table(ports)
        self._bound = ()
        refused = await self._request(wire.LEAD, table)
        self._led, self._bound = self._link, ports.keys() - refused.keys()
        if self._led is None:
            self._has_table.clear()
        else:
            self._has_table.set()
        return refused

    async def table_lost(self) -> None:
        """Waits until the process that got the last ``lead`` has ended.

        Until the next ``lead`` it returns at once, even if another request has started a new process: that one has no
        ports.
        """
        await self._has_table.wait()
        if self._led is not None:
            await self._led.lost.wait()

    async def change(
        self, ports: Mapping[Key, PublishedPort], released: Iterable[Key]
    ) -> Refused | None:
        """Sets the backends of these ports, releases others, and leaves the rest as it is.

        Returns:
            As ``lead`` does. None: the process is not the one of the last ``lead``, or has older code: it must be told
            of all ports.
        """
        if self._led is None or self._led is not self._link:
            return None
        keys = [_wire_key(key) for key in released if key[0] in _HELD]
        self._bound = ()
        try:
            answer = await self._led.ask(wire.CHANGE, (_wire_table(ports), keys), REQUEST_SECONDS)
        except (ProcessLostError, InvalidInputError):
            return None
        return _refused(answer)

    async def live(self, backends: Collection[Backend]) -> int:
        """The number of open connections to these backends."""
        try:
            return cast("int", await self.ask_living(wire.LIVE, _wire_backends(backends)))
        except ProcessLostError:
            return 0

    async def _suspect(self, backends: "Collection[wire.Backend]") -> None:
        if frozenset(backends) == self._suspected:
            return
        try:
            await self.ask_again(wire.SUSPECT, [*backends])
        except InvalidInputError:  # One of 0.1.0 that could not become newer code.
            _log.warning("the userland proxy is too old to keep UDP clients on an unreachable task")
        self._suspected = frozenset(backends)

    async def _request(self, verb: str, wanted: Collection[Any]) -> Refused:
        if wanted:
            answer = await self.ask_again(verb, wanted)
        else:
            try:
                answer = await self.ask_living(verb, wanted)
            except ProcessLostError:  # Nothing is published, and no proxy runs.
                await self.close()
                return {}
        return _refused(answer)


def _refused(answer: object) -> Refused:
    refused = cast("wire.Refused", answer)
    return {(Protocol(name), port, at): error for (name, port, at), error in refused.items()}


def _wire_table(ports: Mapping[Key, PublishedPort]) -> "wire.Table":
    return {
        _wire_key(key): (
            _wire_backends(port.proxy_backends),
            _wire_backends(port.lost),
            port.uses_proxy_protocol,
            port.is_sticky,
        )
        for key, port in ports.items()
        if key[0] in _HELD
    }


def _wire_key(key: Key) -> "wire.Key":
    protocol, port, address = key
    return protocol.value, port, address


def _wire_backends(backends: Iterable[Backend]) -> "Sequence[wire.Backend]":
    return tuple((address, port) for address, port in backends)
