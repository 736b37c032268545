"""A client of the Engine API over a unix socket, TCP with TLS, or SSH. It loads fast: each command starts with it."""

import _socket  # the base of ``socket``, whose enums take longer to build than a request takes
import json
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from common.engine_client import http1
from common.engine_client.duplex import UPGRADE_HEADERS, Duplex
from common.engine_client.http1 import ProtocolError, Response, quoted
from common.error_codes import CODE_HEADER, ErrorCode, received_code
from common.text.plain_text import plain

if TYPE_CHECKING:
    import socket

    from common.engine_client.ssh import SshPool

CONNECT_TIMEOUT_SECONDS = 30.0
CHUNK_BYTES = 64 * 1024
MAX_ERROR_BYTES = 64 * 1024
MAX_SHOWN_BYTES = 60
PLAIN_PORT, TLS_PORT = 2375, 2376
STALE_HEADER = "X-Swarmd-Stale"
NODE_HEADER = "X-Swarmd-Node"
"""Names the node that a request is for; any manager forwards it."""
Query = Mapping[str, str | Sequence[str]]
"""Query parameters; one with several values is repeated."""
UNAVAILABLE = 503
Result = TypeVar("Result")
_CUT_OFF = "swarmd at {} closed the connection before the end of its response"
_NO_CERTIFICATE = (
    ". Over TCP it requires a client certificate (DOCKER_TLS_VERIFY, DOCKER_CERT_PATH)."
)


class Readable(Protocol):
    """A file to upload."""

    def read(self, size: int, /) -> bytes:
        """Nothing at the end."""
        ...


class Dialer(Protocol):
    """Connects to one of several managers; see ``endpoints.Endpoints``."""

    def __len__(self) -> int:
        """The number of addresses."""
        ...

    @property
    def has_node(self) -> bool:
        """Whether a manager has been chosen for the requests to a node."""
        ...

    def is_for_a_node(self, path: str) -> bool:
        """Whether each manager has its own response to this path."""
        ...

    def connect(
        self, path: str, *, is_forwarded: bool, half_close: bool, timeout_seconds: float | None
    ) -> tuple[str, Any]:
        """An address, and a socket that is connected to it."""
        ...

    def demote(self, address: str) -> None:
        """Makes an address the last one to try."""
        ...

    def release_node(self) -> None:
        """Lets the next request to a node choose a manager again."""
        ...


class ApiError(Exception):
    """An error response: status, message and error code."""

    def __init__(self, status: int, message: str, code: ErrorCode = ErrorCode.OTHER) -> None:
        super().__init__(message)
        self.status, self.code = status, code


class CannotConnectError(Exception):
    """swarmd cannot be reached."""


class LostConnectionError(CannotConnectError):
    """The connection was lost, or the response is not swarmd's."""


def is_not_attempted(error: BaseException) -> bool:
    """Whether a manager was unavailable before it had changed anything, so that a write can be repeated."""
    return isinstance(error, ApiError) and error.code in (
        ErrorCode.NOT_A_MANAGER,
        ErrorCode.NO_LEADER,
    )


class _Connection:
    """A socket for one request."""

    def __init__(
        self,
        sock: Any,  # noqa: ANN401 - a socket, or one of TLS
        name: str = "localhost",
        stderr: Callable[[], str] = lambda: "",
        keep: Callable[[], None] | None = None,
    ) -> None:
        """``stderr`` is the error output of the program behind the socket, after it has been closed.

        ``keep`` saves the socket for a later request.
        """
        self.keep, self._is_kept = keep, False
        self.response: Response | None = None
        self.sock, self.name, self.stderr = sock, name, stderr
        self.address = ""
        """Which of a ``Dialer``'s addresses it leads to."""
        self.awaits_login = False
        """Whether the response also waits for an SSH login."""

    def request(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: bytes | Iterator[bytes] | None,
    ) -> None:
        after = "keep-alive" if self.keep else "close"
        head = {"Host": self.name, "Accept-Encoding": "identity", "Connection": after, **headers}
        http1.send(self.sock, method, target, head, body)

    def interrupt(self) -> None:
        with suppress(OSError):  # it is closed already
            self.sock.shutdown(_socket.SHUT_RDWR)

    def close(self) -> None:
        if self._is_kept:
            return
        if self.keep and self.response and self.response.leaves_connection_idle:
            self._is_kept = True
            self.keep()
        else:
            self.sock.close()


class Client:
    """A client for one swarmd; each request uses its own connection, except over SSH."""

    def __init__(
        self,
        host: str,
        environment: Mapping[str, str] = os.environ,
        *,
        stale: bool = False,
        timeout_seconds: float | None = None,
        endpoints: Dialer | None = None,
    ) -> None:
        """``stale`` accepts reads from a manager's local state, which also works without a leader.

        Without ``timeout_seconds`` it waits for responses without a limit. With ``endpoints`` it connects to
        those, and ``host`` is the one that it used last.
        """
        self._timeout_seconds = timeout_seconds
        self._connect_seconds = min(
            CONNECT_TIMEOUT_SECONDS, timeout_seconds or CONNECT_TIMEOUT_SECONDS
        )
        self.host, self.endpoints = host, endpoints
        self._environment = environment
        self._headers = {STALE_HEADER: "true"} if stale else {}
        self._ssh = _ssh_pool(host) if host.partition("://")[0] == "ssh" else None

    def on_node(self, node: str) -> "Client":
        """A copy of this client whose requests are for another node."""
        return self.with_headers(**{NODE_HEADER: node})

    def with_headers(self, **headers: str) -> "Client":
        """A copy of this client that adds these headers to each request."""
        other = self.with_timeout(self._timeout_seconds)
        other._headers = {**self._headers, **headers}  # noqa: SLF001 - of this class
        return other

    @property
    def is_on_node(self) -> bool:
        """Whether its requests are for another node."""
        return NODE_HEADER in self._headers

    def with_timeout(self, seconds: float | None) -> "Client":
        """A copy of this client with a timeout for responses."""
        other = Client(
            self.host, self._environment, timeout_seconds=seconds, endpoints=self.endpoints
        )
        other._headers, other._ssh = self._headers, self._ssh
        return other

    def get(self, path: str, /, **query: str) -> Any:  # noqa: ANN401
        """GET; returns the parsed JSON."""
        return self._json("GET", path, query)

    def post(self, path: str, body: object = None, /, **query: str) -> Any:  # noqa: ANN401
        """POST; returns the parsed JSON."""
        return self._json("POST", path, query, body)

    def delete(self, path: str, /, **query: str) -> Any:  # noqa: ANN401
        """DELETE; returns the parsed JSON."""
        return self._json("DELETE", path, query)

    def stream(self, path: str, /, **query: str) -> Iterator[bytes]:
        """GET; yields the response as it arrives."""
        with self._answer("GET", path, query) as response:
            yield from self._chunks(response)

    def progress(self, path: str, /, **query: str) -> Iterator[dict[str, Any]]:
        """POST; yields progress messages, as of a pull. Closing the iterator aborts the operation."""
        with self._answer("POST", path, query) as response:
            yield from messages(self._chunks(response))

    def upload(
        self, path: str, file: Readable, /, *, content: str = "application/x-tar", **query: str
    ) -> Iterator[bytes]:
        """POST with a file as its body; yields the response as it arrives."""
        headers = {"Content-Type": content, "Transfer-Encoding": "chunked"}
        chunks = iter(lambda: file.read(CHUNK_BYTES), b"")
        with self._answer("POST", path, query, chunks, headers) as response:
            yield from self._chunks(response)

    def send_archive(
        self, path: str, chunks: Iterator[bytes], /, **query: str | Sequence[str]
    ) -> Iterator[dict[str, Any]]:
        """POST with a tar archive as its body; yields progress messages, as of a build."""
        headers = {"Content-Type": "application/x-tar", "Transfer-Encoding": "chunked"}
        with self._answer("POST", path, query, chunks, headers) as response:
            yield from messages(self._chunks(response))

    def put(self, path: str, chunks: Iterator[bytes], /, **query: str) -> None:
        """PUT with a tar archive as its body."""
        headers = {"Content-Type": "application/x-tar", "Transfer-Encoding": "chunked"}
        with self._answer("PUT", path, query, chunks, headers) as response:
            for _ in self._chunks(response):
                pass

    def head(self, path: str, /, **query: str) -> Mapping[str, str]:
        """HEAD; returns the response headers."""
        with self._answer("HEAD", path, query) as response:
            return response.headers

    @contextmanager
    def download(
        self, path: str, /, **query: str | Sequence[str]
    ) -> Iterator[tuple[Mapping[str, str], Iterator[bytes]]]:
        """GET; gives the response headers, and the body as it arrives."""
        with self._answer("GET", path, query) as response:
            yield response.headers, self._chunks(response)

    @contextmanager
    def follow(
        self, path: str, /, **query: str
    ) -> Iterator[tuple[Mapping[str, str], Iterator[bytes], Callable[[], None]]]:
        """Like ``download``, and also gives a function with which another thread can end the response."""
        target = _target(path, query)
        connection, response = self._with_failover(
            "GET", path, lambda one: self._accepted(one, "GET", target, None, self._headers)
        )
        connection.keep = None  # a late interrupt would hit another request
        with closing(connection):
            yield response.headers, self._chunks(response), connection.interrupt

    @contextmanager
    def post_deferred(self, path: str, /, **query: str) -> Iterator[Callable[[], Any]]:
        """POST whose headers arrive at once and whose body later, as of ``wait``: the yielded function waits for it."""
        with self._answer("POST", path, query) as response:
            yield lambda: self._read_json(b"".join(self._chunks(response)))

    def post_upgrade(self, path: str, body: object = None, /, **query: str) -> Duplex:
        """POST that upgrades the connection to a stream in both directions; the caller closes it.

        Raises:
            ApiError: swarmd returned an error.
            CannotConnectError: swarmd cannot be reached, or does not answer.
            LostConnectionError: the response does not upgrade the connection.
        """
        data = b"" if body is None else json.dumps(body).encode()
        headers = {**self._headers, **UPGRADE_HEADERS, "Content-Type": "application/json"}
        connection = self._connected(path, half_close=True)
        try:
            response = self._exchange(connection, "POST", _target(path, query), data, headers)
            self._must_be_switched(response, path)
        except BaseException:
            connection.close()
            raise
        return Duplex(connection.sock, received=response.rest())

    def dial(self) -> Duplex:
        """Opens a raw connection; the caller closes it.

        Raises:
            CannotConnectError: swarmd cannot be reached.
        """
        return Duplex(self._connected("", half_close=True).sock)

    def _json(self, method: str, path: str, query: Mapping[str, str], body: object = None) -> Any:  # noqa: ANN401
        data = None if body is None else json.dumps(body).encode()
        headers = {"Content-Type": "application/json"} if data else {}
        every, target = {**self._headers, **headers}, _target(path, query)

        def fetch(connection: _Connection) -> bytes:
            response = self._accepted(connection, method, target, data, every)
            return b"".join(self._chunks(response))

        connection, text = self._with_failover(method, path, fetch)
        connection.close()
        return self._read_json(text)

    def _must_be_switched(self, response: Response, path: str) -> None:
        if response.status >= http1.BAD_REQUEST:
            raise _api_error(response)
        if response.status != http1.SWITCHING_PROTOCOLS:
            raise LostConnectionError(
                f"unexpected response from {self.host} for {path}: status {response.status} instead of a stream"
            )

    def _read_json(self, text: bytes) -> Any:  # noqa: ANN401
        try:
            return json.loads(text) if text.strip() else None
        except ValueError:
            raise LostConnectionError(
                f"unexpected response from {self.host}: is this a swarmd socket? {text[:MAX_SHOWN_BYTES]!r}"
            ) from None

    @contextmanager
    def _answer(
        self,
        method: str,
        path: str,
        query: Query,
        body: bytes | Iterator[bytes] | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Iterator[Response]:
        """Sends a request; the connection is closed with the context.

        Raises:
            ApiError: swarmd returned an error.
            CannotConnectError: swarmd cannot be reached, or does not answer.
        """
        every, target = {**self._headers, **(headers or {})}, _target(path, query)
        connection, response = self._with_failover(
            method,
            path,
            lambda connection: self._accepted(connection, method, target, body, every),
            is_repeatable=not isinstance(body, Iterator),
        )
        with closing(connection):
            yield response

    def _with_failover(
        self,
        method: str,
        path: str,
        exchange: Callable[[_Connection], Result],
        *,
        is_repeatable: bool = True,
    ) -> tuple[_Connection, Result]:
        """Runs an exchange, and repeats it with other managers if it is a read or has certainly changed nothing."""
        others = len(self.endpoints) - 1 if self.endpoints and is_repeatable else 0
        is_first_to_a_node = self.endpoints is not None and not self.endpoints.has_node
        while True:
            connection = self._connected(path)
            try:
                return connection, exchange(connection)
            except BaseException as error:
                connection.close()
                is_unavailable = isinstance(error, ApiError) and error.status == UNAVAILABLE
                if not self.endpoints or not (
                    is_unavailable or isinstance(error, LostConnectionError)
                ):
                    raise
                self.endpoints.demote(connection.address)
                if not others or not (method in ("GET", "HEAD") or is_not_attempted(error)):
                    raise
                others -= 1
                if is_first_to_a_node and self.endpoints.is_for_a_node(path):
                    self.endpoints.release_node()

    def _accepted(
        self,
        connection: _Connection,
        method: str,
        target: str,
        body: bytes | Iterator[bytes] | None,
        headers: Mapping[str, str],
    ) -> Response:
        response = self._exchange(connection, method, target, body, headers)
        if response.status >= http1.BAD_REQUEST:
            raise _api_error(response)
        return response

    def _exchange(
        self,
        connection: _Connection,
        method: str,
        target: str,
        body: bytes | Iterator[bytes] | None,
        headers: Mapping[str, str],
    ) -> Response:
        broken: OSError | None = None
        try:
            connection.request(method, target, headers, body)
        except ConnectionError as error:  # the response, if there is one, says why
            broken = error
        except ValueError as error:  # a line break in the name of a node
            raise CannotConnectError(f"invalid request: {error}") from None
        try:
            connection.response = response = Response(connection.sock, method)
        except (OSError, ProtocolError) as error:
            connection.close()
            if self.host.startswith("ssh://"):
                raise CannotConnectError(
                    f"Cannot connect to swarmd at {self.host}: {plain(connection.stderr()) or error}"
                ) from error
            reason = broken or str(error) or type(error).__name__
            hint = _NO_CERTIFICATE if self.host.startswith("tcp://") and not self.endpoints else ""
            raise LostConnectionError(
                f"swarmd at {self.host} closed the connection: {reason}{hint}"
            ) from error
        if broken or (isinstance(body, Iterator) and response.status >= http1.BAD_REQUEST):
            connection.keep = None  # the server may not have read the whole request
        return response

    def _chunks(self, response: Response) -> Iterator[bytes]:
        try:
            while chunk := response.read(CHUNK_BYTES):
                yield chunk
        except (OSError, ProtocolError) as error:
            if self.endpoints and isinstance(error, ConnectionAbortedError):
                raise LostConnectionError(f"Lost swarmd at {self.host}: {error}") from error
            raise LostConnectionError(_CUT_OFF.format(self.host)) from error

    def _connected(self, path: str, *, half_close: bool = False) -> _Connection:
        if self.endpoints:
            address, sock = self.endpoints.connect(
                path,
                is_forwarded=self.is_on_node,
                half_close=half_close,
                timeout_seconds=self._timeout_seconds,
            )
            sock.settimeout(self._timeout_seconds)
            connection = _Connection(sock, address)
            connection.address, self.host = address, f"tcp://{address}"
            return connection
        scheme, _, rest = self.host.partition("://")
        if scheme not in ("unix", "tcp", "ssh") or not (rest or scheme == "ssh"):
            raise CannotConnectError(
                f"invalid host {self.host!r}: use unix:///path, tcp://address:port or ssh://user@host"
            )
        try:
            if scheme == "unix":
                connection = _unix_connection(rest, self._connect_seconds)
            elif self._ssh:
                connection = _ssh_connection(self.host, self._ssh)
            else:
                connection = self._tcp_connection(rest, half_close=half_close)
        except OSError as error:
            raise CannotConnectError(
                f"Cannot connect to swarmd at {self.host}: {error.strerror or error}. Is swarmd running?"
            ) from error
        login_seconds = self._connect_seconds if connection.awaits_login else 0
        connection.sock.settimeout(self._timeout_seconds and self._timeout_seconds + login_seconds)
        return connection

    def _tcp_connection(self, text: str, *, half_close: bool) -> _Connection:
        name, port = name_and_port(text)
        directory = self._environment.get("DOCKER_CERT_PATH")
        if not directory and not self._environment.get("DOCKER_TLS_VERIFY"):
            sock, _ = reach(
                name, port or PLAIN_PORT, self._connect_seconds, self._environment, "http"
            )
            return _Connection(sock, name)
        from common.engine_client.tls import secured  # noqa: PLC0415 - slow to load, rarely needed

        directory = directory or os.path.expanduser("~/.docker")  # noqa: PTH111
        try:
            secure = secured(directory, name, half_close=half_close)
        except OSError as error:  # a certificate is missing or invalid
            raise CannotConnectError(
                f"Cannot use the certificates for {self.host}: {error}"
            ) from error
        sock, _ = reach(name, port or TLS_PORT, self._connect_seconds, self._environment, "https")
        return _Connection(secure(sock), name)


def _unix_connection(path: str, seconds: float) -> _Connection:
    if not hasattr(_socket, "AF_UNIX"):
        raise CannotConnectError(
            "This system has no unix sockets: set SWARM_ACCESS, or use --context"
        )
    sock = _socket.socket(_socket.AF_UNIX, _socket.SOCK_STREAM)
    sock.settimeout(seconds)
    try:
        sock.connect(path)
    except BaseException:
        sock.close()
        raise
    return _Connection(sock)


def reach(
    name: str, port: int, seconds: float, environment: Mapping[str, str], scheme: str
) -> "tuple[socket.socket, bool]":
    """A TCP connection, and whether it leads through the proxy that the environment names for the scheme."""
    proxy, no_proxy = (
        environment.get(key.upper()) or environment.get(key, "")
        for key in (f"{scheme}_proxy", "no_proxy")
    )
    if proxy:
        from common.engine_client.proxy import tunnel_or_direct  # noqa: PLC0415 - slow to load
        from common.network.proxy_rules import select_proxy  # noqa: PLC0415

        if url := select_proxy(name, port, proxy, no_proxy):
            return tunnel_or_direct(url, name, port, lambda host, at: dialled(host, at, seconds))
    return dialled(name, port, seconds), False


def dialled(name: str, port: int, seconds: float) -> "socket.socket":
    """A TCP connection."""
    import socket  # noqa: PLC0415 - slow to load

    sock = socket.create_connection((name, port), seconds)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return sock


def _ssh_pool(host: str) -> "SshPool":
    from common.engine_client.ssh import SshPool  # noqa: PLC0415 - rarely needed

    return SshPool(host)


def _ssh_connection(host: str, pool: "SshPool") -> _Connection:
    try:
        process = pool.take()
    except ValueError as error:
        raise CannotConnectError(f"invalid host {host!r}: {error}") from None
    connection = _Connection(process.sock, stderr=process.stderr, keep=lambda: pool.keep(process))
    connection.awaits_login = not process.has_logged_in
    return connection


def messages(chunks: Iterable[bytes]) -> Iterator[dict[str, Any]]:
    """Parses a stream of JSON lines, such as progress messages; one may contain an ``error``.

    Raises:
        LostConnectionError: the stream ends within a line.
    """
    pending = b""
    for chunk in chunks:
        *lines, pending = (pending + chunk).split(b"\n")
        yield from map(_parsed, filter(None, map(bytes.strip, lines)))
    if pending.strip():
        yield _parsed(pending)


def _parsed(line: bytes) -> dict[str, Any]:
    try:
        item = json.loads(line)
    except ValueError:
        item = None
    if not isinstance(item, dict):
        raise LostConnectionError(f"swarmd's response is incomplete: {line[:MAX_SHOWN_BYTES]!r}")
    return item


def _target(path: str, query: Query) -> str:
    pairs = [
        f"{quoted(key)}={quoted(value)}"
        for key, values in query.items()
        for value in ([values] if isinstance(values, str) else values)
    ]
    return quoted(path, keep="/") + ("?" + "&".join(pairs) if pairs else "")


def name_and_port(text: str) -> tuple[str, int | None]:
    """Splits ``host[:port]``."""
    name, colon, port = text.rstrip("/").rpartition(":")
    if not colon or text.rstrip("/").endswith("]"):
        return text.rstrip("/").strip("[]"), None
    if not port.isdigit():
        raise CannotConnectError(f"invalid port {port!r} of tcp://{text}")
    return name.strip("[]"), int(port)


def _api_error(response: Response) -> ApiError:
    message = _message(response)
    return ApiError(
        response.status, message, received_code(response.headers.get(CODE_HEADER), message)
    )


def _message(response: Response) -> str:
    data = b""
    try:
        while len(data) < MAX_ERROR_BYTES and (more := response.read(MAX_ERROR_BYTES - len(data))):
            data += more
    except (OSError, ProtocolError):  # what came is still the best there is to tell
        data = data or b""
    text = data.decode(errors="replace")
    try:
        return plain(str(json.loads(text)["message"]))
    except (ValueError, KeyError, TypeError):
        return plain(text.strip()) or f"{response.status} {response.reason}"
