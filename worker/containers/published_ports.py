"""Published ports of containers that are not tasks (``docker run -p``): allocated at start, released at exit."""

import itertools
import logging
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace

from common.errors import ConflictError, SwarmdError
from common.model.endpoint import Protocol
from common.network.host_ports import EVERYWHERE4, port_text
from common.system.clock import Clock
from worker.balancer.table import Backend, Key, PortFault, PublishedPort, key_of, overlap
from worker.containers.interfaces import HostPorts
from worker.containers.record import Container, HostOptions, PortBinding
from worker.containers.resources import joins_of
from worker.network.attachment import default_gateway

log = logging.getLogger("swarmd.containers")

DYNAMIC_PORTS = range(32_768, 61_000)
"""For bindings that name no port of the host: Linux's ephemeral range, as Docker's."""
DYNAMIC_TRIES_MAX = 64
"""Ports that are tried for one binding."""
RETRY_SECONDS = 5.0
"""Between two tries to publish anew what an earlier swarmd had published."""


class PortPublisher:
    """Allocates host ports, and passes all published ports to the balancer."""

    def __init__(self, ports: HostPorts) -> None:
        self._ports = ports
        self._held: dict[str, tuple[str, tuple[PublishedPort, ...]]] = {}
        """By container: its name, and what is published of it."""
        self._holders: dict[tuple[Protocol, int], set[str]] = {}
        """Containers by protocol and port."""
        self._is_synced = False
        """Whether changes are enough: all of it was published once, and nothing has failed since."""
        self._next = DYNAMIC_PORTS.start

    async def open(self, container: Container) -> tuple[PortBinding, ...]:
        """Publishes a container's ports before it starts; returns the bindings with the allocated host ports.

        Raises:
            ConflictError: a port is allocated to another container, which the message names.
            SystemFailureError: the kernel refused; nothing of it is published.
        """
        # One that only internal networks lead to is not published, as with Docker.
        wanted = bindings_of(container) if reached_at(container) else ()
        given = tuple(binding for binding in wanted if _names_one_port(binding))
        fault = await self._try(container, (), given) if given else None
        for binding in wanted:
            if not _names_one_port(binding) and fault is None:
                found, fault = await self._any(container, given, binding)
                given = (*given, *found)
        if fault is None:
            return given
        await self.close(container.id)
        raise ConflictError(
            f"driver failed programming external connectivity on endpoint {container.config.name}: "
            f"{fault.reason}"
        )

    async def _any(
        self, container: Container, given: tuple[PortBinding, ...], wanted: PortBinding
    ) -> tuple[tuple[PortBinding, ...], PortFault | None]:
        fault = None
        for port in itertools.islice(self._candidates(wanted), DYNAMIC_TRIES_MAX):
            tried = replace(wanted, host_port=port, host_port_last=0)
            fault = await self._try(container, given, (tried,))
            if fault is None:
                return (tried,), None
        return (), fault

    async def _try(
        self, container: Container, given: tuple[PortBinding, ...], more: tuple[PortBinding, ...]
    ) -> PortFault | None:
        """Publishes more bindings; returns the fault if they cannot be published."""
        ports = published(container, more)
        fault = self._clash(container, published(container, given), ports)
        if fault is not None:
            return fault
        self._hold(container, (*published(container, given), *ports))
        try:
            faults = await self._publish((), ports)
        except SwarmdError:
            await self.close(container.id)
            raise
        keys = set(map(key_of, ports))
        own_faults = [fault for fault in faults if key_of(fault) in keys]
        if own_faults:
            self._hold(container, published(container, given))
            if len(own_faults) < len(ports):
                await self._publish([key_of(port) for port in ports], ())
        return own_faults[0] if own_faults else None

    def _hold(self, container: Container, ports: Iterable[PublishedPort]) -> None:
        """Replaces what is known of the container's ports."""
        self._let_go(container.id)
        held = tuple(ports)
        self._held[container.id] = container.config.name, held
        for port in held:
            self._holders.setdefault((port.protocol, port.port), set()).add(container.id)

    def _let_go(self, container_id: str) -> Sequence[PublishedPort]:
        _, ports = self._held.pop(container_id, ("", ()))
        for place in {(port.protocol, port.port) for port in ports}:
            self._holders[place].discard(container_id)
            if not self._holders[place]:
                del self._holders[place]
        return ports

    def _holder(self, port: PublishedPort, but: str = "") -> str:
        """The name of another container that has the port; "" if none has."""
        for container_id in self._holders.get((port.protocol, port.port), ()):
            name, ports = self._held[container_id]
            if container_id != but and _clashes(port, ports):
                return name
        return ""

    def _clash(
        self, container: Container, own: list[PublishedPort], ports: list[PublishedPort]
    ) -> PortFault | None:
        by_number: dict[int, list[PublishedPort]] = {}
        for port in own:
            by_number.setdefault(port.port, []).append(port)
        for port in ports:
            holder = self._holder(port, but=container.id)
            if holder:
                return _fault(port, f"container {holder}")
            earlier = by_number.setdefault(port.port, [])
            if _clashes(port, earlier):
                return _fault(port, "this container itself")
            earlier.append(port)
        return None

    async def close(self, container_id: str) -> None:
        """Releases a container's ports; idempotent."""
        if container_id not in self._held:
            return
        released = [key_of(port) for port in self._let_go(container_id)]
        try:
            await self._publish(released, ())
        except SwarmdError:  # the next change makes everything anew
            log.exception("cannot unpublish a container's ports", extra={"id": container_id})

    def adopt(self, container: Container) -> None:
        """Registers the ports of a container that has kept running; ``go_on`` publishes them again."""
        if container.ports:
            self._hold(container, published(container, container.ports))

    async def go_on(self, clock: Clock) -> None:
        """Publishes the ports of running containers again after a restart of swarmd; retries on failure."""
        known: list[str] = []
        while True:
            try:
                faults = await self._sync()
            except SwarmdError:
                log.exception("cannot republish container ports yet")
            else:
                if not faults:
                    return
                reasons = [fault.reason for fault in faults]
                if reasons != known:
                    log.warning("cannot publish a port: %s", "; ".join(reasons))
                known = reasons
            await clock.sleep(RETRY_SECONDS)

    def holder(self, protocol: Protocol, port: int, address: str) -> str:
        """Names the container that publishes a port, for error messages."""
        holder = self._holder(PublishedPort(protocol=protocol, port=port, address=address))
        return f"container {holder}" if holder else "a container"

    async def _publish(
        self, released: Collection[Key], new: Sequence[PublishedPort]
    ) -> Sequence[PortFault]:
        """Publishes a change; after a failure everything."""
        if not self._is_synced:
            return await self._sync()
        try:
            return await self._ports.change(released, new)
        except BaseException:
            self._is_synced = False
            raise

    async def _sync(self) -> Sequence[PortFault]:
        faults = await self._ports.sync([port for _, held in self._held.values() for port in held])
        self._is_synced = True
        return faults

    def _candidates(self, wanted: PortBinding) -> Iterator[int]:
        """The host ports to try; of a range first those that no container has."""
        if not wanted.host_port:
            while True:
                yield self._draw()
        ports = range(wanted.host_port, wanted.host_port_last + 1)
        protocol = Protocol(wanted.protocol)
        yield from (port for port in ports if (protocol, port) not in self._holders)
        yield from (port for port in ports if (protocol, port) in self._holders)

    def _draw(self) -> int:
        """The next dynamic port that no container has."""
        first, start = self._next, DYNAMIC_PORTS.start
        ahead = itertools.chain(range(first, DYNAMIC_PORTS.stop), range(start, first))
        drawn = next(
            (port for port in ahead if not any((one, port) in self._holders for one in Protocol)),
            self._next,
        )
        self._next = drawn + 1 if drawn + 1 in DYNAMIC_PORTS else DYNAMIC_PORTS.start
        return drawn


class NoHostPorts:
    """Stands in where no port can be published."""

    async def sync(self, wanted: Sequence[PublishedPort]) -> Sequence[PortFault]:
        """Publishes nothing: returns a fault for each port."""
        return [_fault(port, "nobody: ports cannot be published here") for port in wanted]

    async def change(
        self, released: Collection[Key], wanted: Sequence[PublishedPort]
    ) -> Sequence[PortFault]:
        """The same."""
        del released
        return await self.sync(wanted)


def bindings_of(container: Container) -> tuple[PortBinding, ...]:
    """The port bindings to publish; with ``-P`` also each exposed port without a binding."""
    config = container.config
    if not joins_of(config) or config.task_id:
        return ()
    host = config.host
    implied = _implied(host) if host.publish_all_ports else ()
    return tuple(
        binding if binding.host_ip else replace(binding, host_ip=container.attachment.host_binding)
        for binding in (*host.port_bindings, *implied)
    )


def _names_one_port(binding: PortBinding) -> bool:
    return binding.host_port != 0 and not binding.host_port_last


def reached_at(container: Container) -> tuple[str, ...]:
    """The IPv4 and IPv6 address that published ports forward to: those of the default routes."""
    attachments = (*container.attachments, container.attachment)
    four, six = default_gateway(attachments, 4), default_gateway(attachments, 6)
    return tuple(filter(None, (four.address if four else "", six.address6 if six else "")))


def _implied(host: HostOptions) -> Iterable[PortBinding]:
    bound = {(binding.port, binding.protocol) for binding in host.port_bindings}
    for exposed in host.exposed_ports:
        number, _, protocol = exposed.partition("/")
        if number.isdigit() and (int(number), protocol or "tcp") not in bound:
            yield PortBinding(port=int(number), protocol=protocol or "tcp")


def published(container: Container, bindings: Iterable[PortBinding]) -> list[PublishedPort]:
    """Converts bindings to the balancer's published ports."""
    addresses = reached_at(container)
    return [
        PublishedPort(
            protocol=Protocol(binding.protocol),
            port=binding.host_port,
            backends=tuple(Backend(address=one, port=binding.port) for one in addresses),
            address=binding.host_ip,
        )
        for binding in bindings
    ]


def _clashes(wanted: PublishedPort, others: Iterable[PublishedPort]) -> bool:
    return any(overlap(key_of(wanted), key_of(other)) for other in others)


def _fault(port: PublishedPort, holder: str) -> PortFault:
    at = port_text(port.address or EVERYWHERE4, port.port)
    return PortFault(
        protocol=port.protocol,
        port=port.port,
        address=port.address,
        reason=f"Bind for {at} failed: port is already allocated to {holder}",
    )
