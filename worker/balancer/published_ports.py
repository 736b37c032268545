"""The node's published ports: nftables rules, and the userland proxy for traffic that rules cannot rewrite."""

import asyncio
import errno
import logging
import os
import socket
from collections.abc import (
    Awaitable,
    Callable,
    Collection,
    Iterable,
    Iterator,
    Sequence,
)
from collections.abc import Set as AbstractSet
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from types import TracebackType
from typing import Self, TypeVar

from common.aio.background import BackgroundTasks
from common.aio.backoff import backoff_seconds, doubling
from common.aio.doorbell import Doorbell
from common.errors import SwarmdError, os_errors
from common.model.endpoint import Protocol
from common.network.host_ports import port_text
from common.system.clock import Clock
from worker.balancer.flow_search import FlowSearch, StaleFlows
from worker.balancer.rules import (
    CHAIN_PREFIXES,
    Table,
    base_rules,
    contents,
    difference,
    element_changes,
    rule_ports,
    rules_of,
)
from worker.balancer.stale_connections import StaleConnections, best_effort
from worker.balancer.table import (
    INLINE_BACKENDS_MAX,
    Backend,
    Key,
    PortFault,
    PublishedPort,
    has_many_backends,
    key_of,
)
from worker.balancer.userland_proxy.client import UserlandProxy
from worker.kernel.net import conntrack
from worker.kernel.nft.nftables import TABLE, Netfilter, lacks
from worker.kernel.nft.watch import table_losses

T = TypeVar("T")
Forwarding = tuple[int, conntrack.Server]
"""A published port and one of its backends."""
Renew = Callable[[], Awaitable[None]]

DRAIN_POLL_SECONDS = 0.01
DRAIN_POLL_SECONDS_MAX = 0.25
"""The pause between two checks for open connections grows up to this."""
TCP_CLEANUP_SECONDS = 0.9
"""Pause after a search for unanswered TCP connections. Their clients retry after a second, so they lose little."""
RENEW_SECONDS = 0.1
"""Pause between two attempts to restore deleted rules."""
RENEW_TRIES_MAX = 5
PROXY_RESTART_SECONDS = 1.0
"""Pause between two starts of the userland proxy, if it ends repeatedly."""
PROXY_RETRY_SECONDS = 0.05
PROXY_RETRY_SECONDS_MAX = 1.0
"""The pause between two attempts to restore the proxy's ports doubles up to this."""
_NUMBERS = {Protocol.TCP: socket.IPPROTO_TCP, Protocol.UDP: socket.IPPROTO_UDP}
_QUIET_POLLS = 2
"""Checks in a row that must find no connection: a packet in transit is tracked by the second one."""

_log = logging.getLogger(__name__)


class PublishedPorts:
    """Publishes ports. An async context; rules and proxied connections outlive its exit."""

    def __init__(
        self,
        netfilter: Netfilter,
        proxy: UserlandProxy,
        clock: Clock,
        renew_networks: Renew | None = None,
    ) -> None:
        """Publishes nothing yet.

        Args:
            netfilter: in the host's network namespace.
            proxy: for traffic that rules cannot rewrite.
            clock: used for all pauses.
            renew_networks: restores the networks' rules when another program has deleted the table.
        """
        self._renew_networks = renew_networks
        self._netfilter = netfilter
        self._clock = clock
        self._proxy = proxy
        self._wanted: Table = {}
        self._previous: Table | None = None
        """None: unknown, as the rules are an earlier swarmd's."""
        self._stale_connections: StaleConnections[Forwarding, conntrack.Server] = StaleConnections(
            ()
        )
        self._flow_search = FlowSearch()
        self._cleanup_due = asyncio.Event()
        self._cleanup_urgent = Doorbell(clock)
        """Ends the pause after a search."""
        self._in_kernel: Table | None = None
        """None: unknown, so that all rules are written again."""
        self._lock = asyncio.Lock()
        self._background = BackgroundTasks()
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="balancer")
        self._conntrack_thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="connections")
        """Walks through tracked connections, so that rules never wait for that."""

    async def __aenter__(self) -> Self:
        await self._background.open()
        self._background.spawn(self._watch_rule_losses())
        self._background.spawn(self._restart_proxy())
        self._background.spawn(self._clean_up_connections())
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            # The cancellation may be the group's own, when one of its tasks failed.
            await self._background.close(error if kind is asyncio.CancelledError else None)
        finally:
            self._thread.shutdown()
            self._conntrack_thread.shutdown()
            await self._proxy.close()

    async def teardown(self) -> None:
        """Ends the userland proxy; to be called after the exit, when no port is published any more."""
        await self._proxy.shutdown()

    async def sync(self, wanted: Sequence[PublishedPort]) -> Sequence[PortFault]:
        """Publishes exactly these ports; other ports and reservations are released.

        When it returns, new connections go to the given backends only; established connections go on.

        Returns:
            What could not be published, and why.

        Raises:
            SystemFailureError: the kernel refused; the next call writes all rules again.
        """
        async with self._lock:
            return await self._apply(await _computed(merged, wanted))

    async def change(
        self, released: Collection[Key], wanted: Sequence[PublishedPort]
    ) -> Sequence[PortFault]:
        """Releases some ports and publishes others. What else is published stays, and does not add to the cost.

        Returns:
            What could not be published, and why: it is not tried again.

        Raises:
            SystemFailureError: the kernel refused; the next call writes all rules again.
        """
        new = merged(wanted)
        async with self._lock:
            table = {**_without(self._wanted, released), **new}
            if self._previous is None or self._in_kernel is None:
                faults = await self._apply(table)
            else:
                faults = await self._apply_part(table, {*released, *new}, self._previous)
            refused = [fault for fault in faults if key_of(fault) in new]
            if refused:
                self._wanted = _without(table, map(key_of, refused))
            return refused

    async def drained(self, backends: Collection[Backend], *, limit_seconds: float) -> bool:
        """Waits until no TCP connection to these backends is open; returns False if the limit passed first.

        To be called after ``sync`` has removed the backends, so that no new connections begin.
        """
        deadline = self._clock.monotonic() + limit_seconds
        busy, quiet = 0, 0
        known: list[conntrack.Connection] = []
        while True:
            quiet = 0 if await self._is_any_live(backends, known) else quiet + 1
            if quiet == _QUIET_POLLS:
                return True
            left = deadline - self._clock.monotonic()
            if left <= 0:
                return False
            pause = backoff_seconds(DRAIN_POLL_SECONDS, DRAIN_POLL_SECONDS_MAX, busy)
            await self._clock.sleep(min(pause, left))
            busy = 0 if quiet else busy + 1

    async def renew(self) -> None:
        """Restores the rules if other programs have deleted some of them."""
        async with self._lock:
            present = self._in_kernel
            if present is not None and await self._in_thread(lambda: self._lacks(present)):
                self._in_kernel = None
                await self._apply(self._wanted)

    async def is_complete(self) -> bool:
        """Whether the kernel has all rules that were made last."""
        async with self._lock:
            present = self._in_kernel
            return present is not None and not await self._in_thread(lambda: self._lacks(present))

    def _lacks(self, present: Table) -> bool:
        return lacks(self._netfilter.contents(), contents(present))

    async def _watch_rule_losses(self) -> None:
        async for _ in table_losses(self._netfilter.ports):
            for _ in range(RENEW_TRIES_MAX):
                if await self._renew_all():
                    break
                await self._clock.sleep(RENEW_SECONDS)
            await self._clock.sleep(RENEW_SECONDS)

    async def _restart_proxy(self) -> None:
        """Restores the proxy's ports whenever it has ended."""
        earliest = self._clock.monotonic()
        while True:
            await self._proxy.table_lost()
            await self._clock.sleep(max(0.0, earliest - self._clock.monotonic()))
            earliest = self._clock.monotonic() + PROXY_RESTART_SECONDS
            await self._restore_proxy()

    async def _restore_proxy(self) -> None:
        """Retries until every wanted port is bound: the killed proxy or another process may still have one."""
        pauses = doubling(PROXY_RETRY_SECONDS, PROXY_RETRY_SECONDS_MAX)
        logged: set[str] = set()
        while True:
            try:
                async with self._lock:
                    reasons = {fault.reason for fault in await self._apply(self._wanted)}
            except SwarmdError as error:
                reasons = {f"the userland proxy is not running: {error}"}
            if not reasons:
                return
            for reason in reasons - logged:
                _log.warning("a published port was lost", extra={"reason": reason})
            logged = reasons
            await self._clock.sleep(next(pauses))

    async def _renew_all(self) -> bool:
        try:
            if self._renew_networks is not None:
                await self._renew_networks()
            await self.renew()
        except SwarmdError:
            _log.exception("cannot restore deleted nftables rules")
            return False
        return True

    async def _is_any_live(
        self, backends: Collection[Backend], known: list[conntrack.Connection]
    ) -> bool:
        """Whether a connection is open. As long as one of ``known`` is, the kernel need not search its whole table."""
        if await self._proxy.live(backends):
            return True

        def look() -> bool:
            if known:
                conntrack.drop_ended(known)
            if not known:
                for backend in backends:
                    known.extend(conntrack.live_tcp(backend.address, backend.port))
            return bool(known)

        return await self._in_thread(look, self._conntrack_thread)

    async def _apply(self, wanted: Table) -> Sequence[PortFault]:
        refused = await self._proxy.hold(wanted)
        self._wanted = wanted
        held = {key: port for key, port in wanted.items() if key not in refused}
        try:
            await self._write(rule_ports(held.values()))
            refused = {**refused, **await self._proxy.lead(held)}
            before = self._previous
            changed = [port for key, port in (before or {}).items() if wanted.get(key) != port]
            former = await _computed(_forwardings, changed)
        except BaseException:
            self._stale_connections.add(None, ())  # Some of it may be in force.
            raise
        self._previous = wanted
        self._request_cleanup(None if before is None else former, changed)
        return [_fault(key, error) for key, error in refused.items()]

    async def _apply_part(
        self, wanted: Table, keys: AbstractSet[Key], before: Table
    ) -> Sequence[PortFault]:
        """The same when only the ports of these keys differ from those ``before``, which are in force."""
        refused = await self._proxy.hold([key for key in keys if key in wanted])
        self._wanted = wanted = _without(wanted, refused)
        new = {key: wanted[key] for key in keys if key in wanted}
        try:
            await self._write_part(wanted, keys)
            led = await self._proxy.change(new, keys - new.keys()) if wanted else None
            refused = {**refused, **(await self._proxy.lead(wanted) if led is None else led)}
        except BaseException:
            self._stale_connections.add(None, ())  # Some of it may be in force.
            raise
        self._previous = wanted
        former = [before[key] for key in keys if key in before and before[key] != new.get(key)]
        self._request_cleanup(_forwardings(former), former)
        return [_fault(key, error) for key, error in refused.items()]

    def _request_cleanup(
        self, former: Collection[Forwarding] | None, changed: Iterable[PublishedPort]
    ) -> None:
        """``former`` are the forwardings that the changed ports had; None: unknown."""
        lost = _lost(self._wanted)
        self._stale_connections.add(former, lost)
        self._cleanup_due.set()
        # A UDP client loses every datagram until its flow is deleted.
        has_udp = any(port.protocol is Protocol.UDP for port in changed)
        if former is None or has_udp or self._stale_connections.newly(lost):
            self._cleanup_urgent.ring()

    async def _write(self, table: Table) -> None:
        present = self._in_kernel
        self._in_kernel = None  # Unknown during the transaction, and if it fails or is cancelled.
        await self._in_thread(lambda: self._transact(present, table))
        self._in_kernel = table
        if present is None:
            self._flow_search = FlowSearch()

    async def _write_part(self, published: Table, keys: Collection[Key]) -> None:
        """Changes the rules of these ports; the others' are known."""
        table = dict(self._in_kernel or {})
        old, new = rules_of(table, published, keys)
        self._in_kernel = None
        await self._in_thread(lambda: self._transact_part(old, new))
        for key in old:
            del table[key]
        self._in_kernel = {**table, **new}

    def _transact_part(self, old: Table, new: Table) -> None:
        changes = element_changes(old, new)
        if changes is not None:
            self._netfilter.change(*changes)
        elif commands := difference(TABLE, old, new):
            self._netfilter.run(commands)

    def _transact(self, present: Table | None, table: Table) -> None:
        if present is None:
            self._netfilter.run(f"add table {TABLE}")
            stale = [name for name in self._netfilter.contents() if name.startswith(CHAIN_PREFIXES)]
            self._netfilter.run(base_rules(TABLE, stale) + difference(TABLE, {}, table))
        elif commands := difference(TABLE, present, table):
            self._netfilter.run(commands)

    async def _clean_up_connections(self) -> None:
        """Ends or redirects connections to removed and lost backends."""
        while True:
            await self._cleanup_due.wait()
            self._cleanup_due.clear()
            wanted, stale_connections = self._previous or {}, self._stale_connections
            lost, suspected = _lost(wanted), _suspected(wanted)
            self._stale_connections = stale_connections.rest(lost, suspected)
            await self._end_connections(stale_connections.newly(lost))
            select = partial(_stale_flows, wanted, stale_connections)
            is_large = len(stale_connections.forwardings) > INLINE_BACKENDS_MAX
            is_large = is_large or has_many_backends(wanted.values())
            stale = await asyncio.to_thread(select) if is_large else select()
            if stale.protocols:
                forget = partial(self._flow_search.forget, stale, suspected.__contains__)
                await best_effort(
                    self._in_thread(forget, self._conntrack_thread),
                    "cannot delete conntrack entries of removed backends",
                )
                await self._cleanup_urgent.wait(TCP_CLEANUP_SECONDS)

    async def _end_connections(self, servers: Collection[conntrack.Server]) -> None:
        """Resets connections to lost backends: their clients would wait for a timeout."""
        if not servers:
            return
        addresses = {address for _, address, _ in servers}
        await best_effort(
            self._in_thread(
                lambda: conntrack.end_connections(addresses, lambda _, server: server in servers),
                self._conntrack_thread,
            ),
            "cannot reset the connections to lost backends",
        )

    async def _in_thread(self, job: Callable[[], T], thread: ThreadPoolExecutor | None = None) -> T:
        loop = asyncio.get_running_loop()
        with os_errors("cannot configure the host network"):
            return await loop.run_in_executor(thread or self._thread, job)


async def _computed(
    work: Callable[[Sequence[PublishedPort]], T], ports: Sequence[PublishedPort]
) -> T:
    """Does pure work on ports, in a thread if they have many backends."""
    return await asyncio.to_thread(work, ports) if has_many_backends(ports) else work(ports)


def merged(ports: Iterable[PublishedPort]) -> Table:
    """The ports by their keys, with sorted and unique backends, so that equal tables compare equal."""
    table: dict[Key, PublishedPort] = {}
    for port in ports:
        known = table.get(key_of(port), port)
        table[key_of(port)] = replace(
            known,
            backends=_sorted_unique(known.backends, port.backends),
            lost=_sorted_unique(known.lost, port.lost),
            suspected=_sorted_unique(known.suspected, port.suspected),
        )
    return table


def _without(table: Table, keys: Iterable[Key]) -> Table:
    """A copy without these ports."""
    rest = dict(table)
    for key in keys:
        rest.pop(key, None)
    return rest


def _sorted_unique(known: tuple[Backend, ...], more: tuple[Backend, ...]) -> tuple[Backend, ...]:
    return tuple(sorted(dict.fromkeys((*known, *more))))  # Fast if they are sorted already.


def _stale_flows(
    wanted: Table, stale_connections: StaleConnections[Forwarding, conntrack.Server]
) -> StaleFlows:
    ports = {port for port, _ in stale_connections.forwardings}
    former = stale_connections.former(
        _forwardings(port for port in wanted.values() if port.port in ports)
    )
    if former is not None:
        return StaleFlows(
            lambda asked, server: (asked[2], server) in former,
            {address for _, (_, address, _) in former},
            {protocol for _, (protocol, _, _) in former},
        )
    forwardings = _forwardings(wanted.values())
    ours = {(_NUMBERS.get(protocol), port) for protocol, port, _ in wanted}
    ours |= {(server[0], port) for port, server in stale_connections.forwardings}
    return StaleFlows(
        lambda asked, server: (
            (asked[0], asked[2]) in ours and (asked[2], server) not in forwardings
        ),
        None,
        tuple(_NUMBERS.values()),
    )


def _forwardings(ports: Iterable[PublishedPort]) -> frozenset[Forwarding]:
    """Each port with each of its backends, as the kernel tracks connections to them."""
    return frozenset(
        (port.port, server) for port in ports for server in _tracked(port, port.backends)
    )


def _lost(table: Table) -> frozenset[conntrack.Server]:
    """All lost backends, in the same form."""
    return frozenset(
        server for port in table.values() if port.lost for server in _tracked(port, port.lost)
    )


def _suspected(table: Table) -> frozenset[conntrack.Server]:
    """All suspected backends, in the same form."""
    return frozenset(
        server
        for port in table.values()
        if port.suspected
        for server in _tracked(port, port.suspected)
    )


def _tracked(port: PublishedPort, backends: Iterable[Backend]) -> Iterator[conntrack.Server]:
    number = _NUMBERS.get(port.protocol)
    if number is not None:
        for backend in backends:
            family = socket.AF_INET6 if backend.is_ipv6 else socket.AF_INET
            yield number, socket.inet_pton(family, backend.address), backend.port


def _fault(key: Key, error: int) -> PortFault:
    protocol, port, address = key
    taken = error == errno.EADDRINUSE
    place = f"{port_text(address, port)}/{protocol.value}"
    reason = (
        f"port {place} is already in use on this host"
        if taken
        else f"cannot publish port {place}: {os.strerror(error)}"
    )
    return PortFault(protocol=protocol, port=port, reason=reason, address=address)
