"""The proxy of a published TCP port, with the PROXY protocol (version 2)."""

import errno
import socket
import struct

from worker.balancer.userland_proxy.connection_quota import address_of, client_of
from worker.balancer.userland_proxy.relay import BackendOrder, Relay, inherited, reset
from worker.balancer.userland_proxy.reservations import family_of
from worker.shim.eventloop import READABLE, WRITABLE, after_ms

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from worker.balancer.userland_proxy.connection_quota import QuotaKey
    from worker.balancer.userland_proxy.wire import Backend

CONNECT_SECONDS_MAX = 3.0
TRIES_MAX = 8
"""Backends tried for one connection."""
RETRY_SECONDS = 0.1
"""Pause in accepting when the process is out of descriptors or memory."""
ACCEPTED_MAX = 32
"""Connections accepted from one listener before others get their turn."""
REFUSAL_LOG_SECONDS = 60
"""Between two lines in the log about clients that have too many connections."""
_UNDER_WAY = frozenset({errno.EINPROGRESS, errno.EALREADY})
_DONE = frozenset({0, errno.EISCONN})
_MILLISECONDS = 1000


class TcpProxy:
    """Accepts connections on a port's listening sockets, from the first ``set_backends`` until ``close``."""

    def __init__(
        self, listeners: "Sequence[socket.socket]", relay: Relay, log: "Callable[[str], None]"
    ) -> None:
        """Clients wait in the backlog until there are backends.

        Args:
            listeners: owned by this object.
            relay: passes bytes; a connection may outlive this object.
            log: called with the reason if no connection can be accepted.
        """
        self.order = BackendOrder()
        self.uses_proxy_protocol = False
        self.listeners = listeners
        self.dials: set[Dial] = set()
        """Clients that have no backend yet."""
        self.relay = relay
        self.log = log
        self._port: int = listeners[0].getsockname()[1]
        self._is_open, self._is_accepting = True, False
        self._quiet_until_ns = 0
        for listener in listeners:
            # Inherited by accepted connections. A remote client may disappear without a FIN.
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            relay.loop.watch(listener.fileno(), self._accepting(listener), 0)

    def set_backends(
        self, backends: "Sequence[Backend]", *, uses_proxy_protocol: bool, is_sticky: bool = False
    ) -> None:
        """Sets the backends for new connections; established connections stay where they are.

        Args:
            backends: in the same order whenever they are the same.
            uses_proxy_protocol: whether to send a PROXY protocol header first.
            is_sticky: whether a client always gets the same backend.
        """
        self.order.backends, self.order.is_sticky = backends, is_sticky
        self.uses_proxy_protocol = uses_proxy_protocol
        if not self._is_accepting:
            self._is_accepting = True
            self._watch(READABLE)
        for dial in tuple(self.dials):
            dial.recheck()

    def close(self) -> None:
        """Stops listening; established connections go on."""
        self._is_open = False
        for listener in self.listeners:
            self.relay.loop.forget(listener.fileno())
            listener.close()

    @property
    def state(self) -> list[int]:
        """The clients that another program is to find a backend for."""
        return [dial.client.fileno() for dial in self.dials]

    def restore(self, state: list[int]) -> None:
        """Restores the clients that had no backend yet in the former program."""
        for fd in state:
            client = inherited(fd)
            self._hand_on(client, address_of(client))

    def _accepting(self, listener: socket.socket) -> "Callable[[int], None]":
        return lambda _: self._accept(listener)

    def _accept(self, listener: socket.socket) -> None:
        quota = self.relay.quota
        for _ in range(ACCEPTED_MAX):
            if not quota.has_room(self._port):
                self._watch(0)
                quota.call_when_free(self._resume)
                return
            try:
                client, (address, *_) = listener.accept()
            except OSError as error:
                if not isinstance(error, BlockingIOError | ConnectionAbortedError):
                    self.log(f"cannot accept a connection: {error.strerror}")
                    self._watch(0)
                    again = after_ms(int(RETRY_SECONDS * _MILLISECONDS))
                    self.relay.loop.call_at(f"accept {listener.fileno()}", again, self._resume)
                return
            name = client_of(address)
            if quota.admits(name):
                client.setblocking(False)  # noqa: FBT003 - the socket's own way
                self._hand_on(client, address)
            else:  # In the backlog it would block other clients.
                reset(client)
                self._log_refusal(name)

    def _hand_on(self, client: socket.socket, address: str) -> None:
        quota_key = self._port, client_of(address)
        self.relay.quota.take(quota_key)
        Dial(self, client, address, quota_key)

    def _log_refusal(self, client: str) -> None:
        now_ns = after_ms(0)
        if now_ns >= self._quiet_until_ns:
            self._quiet_until_ns = after_ms(REFUSAL_LOG_SECONDS * _MILLISECONDS)
            self.log(f"port {self._port}: rejecting {client}: too many connections")

    def _resume(self) -> None:
        if self._is_open:
            self._watch(READABLE)

    def _watch(self, events: int) -> None:
        for listener in self.listeners:
            self.relay.loop.change(listener.fileno(), events)


class Dial:
    """A client without a backend connection yet: backends are tried one after another."""

    __slots__ = ("_address", "_asked", "_proxy", "_quota_key", "_resume", "_tried", "client")

    _asked: "Backend"
    """The backend that is being connected to."""
    _resume: "Callable[[], None]"
    """Gives up on that backend and tries the next."""

    def __init__(
        self, proxy: TcpProxy, client: socket.socket, address: str, quota_key: "QuotaKey"
    ) -> None:
        """Starts connecting; the quota is taken already."""
        self._proxy = proxy
        self._address = address
        self._quota_key = quota_key
        self.client = client
        self._tried: set[Backend] = set()
        proxy.dials.add(self)
        self._try_next()

    def recheck(self) -> None:
        """Gives up on a backend that was removed meanwhile: its host may be without power."""
        if self._asked not in self._proxy.order.backends:
            self._resume()

    def _try_next(self) -> None:
        while len(self._tried) < TRIES_MAX:
            backend = self._proxy.order.next(self._address, but=self._tried)
            if backend is None:
                break
            self._tried.add(backend)
            if self._try(backend):
                return
        self._give_up()

    def _give_up(self) -> None:
        self._proxy.dials.discard(self)
        reset(self.client)
        self._proxy.relay.quota.give_back(self._quota_key)

    def _try(self, backend: "Backend") -> bool:
        """Whether it is connected, or may yet be."""
        try:
            kind = socket.SOCK_STREAM | socket.SOCK_NONBLOCK
            server = socket.socket(family_of(backend[0]), kind)
        except OSError as error:
            self._proxy.log(f"cannot forward a connection: {error.strerror}")
            return False
        server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        said = server.connect_ex(backend)
        if said in _UNDER_WAY:
            # On this host the connection is established at once, as a rule.
            said = server.connect_ex(backend)
        if said in _UNDER_WAY:
            self._wait(server, backend)
        elif said in _DONE:
            self._join(server, backend)
        else:
            server.close()
            return False
        return True

    def _wait(self, server: socket.socket, backend: "Backend") -> None:
        """For the answer to a connection's request, for so long."""
        loop, fd = self._proxy.relay.loop, server.fileno()
        alarm = f"connect {fd}"

        def end(events: int) -> None:
            loop.cancel(alarm)
            loop.forget(fd)
            has_failed = server.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            # A backend that was removed while connecting may be about to stop.
            if events and not has_failed and backend in self._proxy.order.backends:
                self._join(server, backend)
            else:
                server.close()
                self._try_next()

        self._asked, self._resume = backend, lambda: end(0)
        loop.watch(fd, end, WRITABLE)
        loop.call_at(alarm, after_ms(int(CONNECT_SECONDS_MAX * _MILLISECONDS)), self._resume)

    def _join(self, server: socket.socket, backend: "Backend") -> None:
        if self._proxy.uses_proxy_protocol and not _send_proxy_header(self.client, server):
            server.close()
            self._give_up()
            return
        self._proxy.dials.discard(self)
        self._proxy.relay.join(self.client, server, backend, self._quota_key)


def _send_proxy_header(client: socket.socket, server: socket.socket) -> bool:
    """Sends the PROXY protocol header; False if one of the connections has ended."""
    try:
        who, asked = client.getpeername()[:2], client.getsockname()[:2]
        # A new connection takes so few bytes at once.
        server.send(header(who, asked))
    except OSError:
        return False
    return True


SIGNATURE = b"\r\n\r\n\0\r\nQUIT\n"
_VERSION_AND_COMMAND = 0x21
"""Version 2, command PROXY."""
_TCP_OVER = {socket.AF_INET: 0x11, socket.AF_INET6: 0x21}
_FRAME = struct.Struct("!BBH")
_PORTS = struct.Struct("!HH")

End = tuple[str, int]
"""Address and port."""


def header(client: End, destination: End) -> bytes:
    """The PROXY protocol header; ``destination`` is the address that the client connected to."""
    family = socket.AF_INET6 if ":" in client[0] else socket.AF_INET
    source, target = (
        socket.inet_pton(family, end[0].partition("%")[0]) for end in (client, destination)
    )
    body = source + target + _PORTS.pack(client[1], destination[1])
    frame = _FRAME.pack(_VERSION_AND_COMMAND, _TCP_OVER[family], len(body))
    return SIGNATURE + frame + body
