"""TLS contexts, and a TLS socket whose directions can be closed separately, unlike those of ``ssl.SSLSocket``."""

import contextlib
import os
import socket
import ssl
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from common.pki.web_tls import client_context

READ_BYTES = 64 * 1024
RECORD_BYTES = 16 * 1024


def secured(
    directory: str, name: str, *, half_close: bool
) -> Callable[[socket.socket], "ssl.SSLSocket | TlsSocket"]:
    """What makes a TLS client of a connection, with the certificates of a directory as docker's client keeps them.

    Raises:
        OSError: a certificate is missing or invalid.
    """
    context = client_context(cafile=f"{directory}/ca.pem")
    context.load_cert_chain(f"{directory}/cert.pem", f"{directory}/key.pem")
    if half_close:
        return lambda sock: TlsSocket(sock, context, name)
    return lambda sock: context.wrap_socket(sock, server_hostname=name)


def context_from_memory(ca: bytes, certificate: bytes, key: bytes) -> ssl.SSLContext:
    """A client context for PEM data. Without ``ca`` it trusts the system's roots; the certificate is optional.

    Raises:
        ValueError: a certificate or the key is invalid.
    """
    try:
        context = client_context(cadata=ca.decode("utf-8-sig") if ca else None)
    except (ssl.SSLError, ValueError, TypeError):
        raise ValueError("ca.pem is not a valid certificate") from None
    if not certificate:
        return context
    try:
        with _private_file(certificate + b"\n" + key) as path:
            context.load_cert_chain(path, password=_refuse_passphrase)
    except ssl.SSLError as error:
        if error.reason in ("KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH"):
            raise ValueError("key.pem does not belong to cert.pem") from None
        raise ValueError("cert.pem or key.pem is damaged") from None
    return context


def _refuse_passphrase() -> bytes:
    raise ValueError("key.pem is encrypted, which is not supported")


@contextlib.contextmanager
def _private_file(data: bytes) -> Iterator[str]:
    """Python loads a key only from a file. On Linux that file is in memory; elsewhere it is removed at once."""
    if hasattr(os, "memfd_create") and Path("/proc/self/fd").is_dir():
        with open(os.memfd_create("key"), "wb", buffering=0) as file:  # noqa: PTH123, TID251 - of a descriptor; checked above
            file.write(data)
            yield f"/proc/self/fd/{file.fileno()}"
        return
    with tempfile.TemporaryDirectory(prefix="swarmctl-") as directory:  # mode 0700
        path = Path(directory, "key.pem")
        path.write_bytes(data)
        yield str(path)


class TlsSocket:
    """A TLS connection with as much of a socket's interface as ``Response`` and ``Duplex`` use."""

    def __init__(self, sock: socket.socket, context: ssl.SSLContext, name: str) -> None:
        """Performs the handshake.

        Raises:
            OSError: the server's certificate is invalid, or the connection was closed.
        """
        self._socket = sock
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=name)
        self._plain = bytearray()
        self._unsent = bytearray()
        self._is_over = False
        while True:
            try:
                self._tls.do_handshake()
                break
            except ssl.SSLWantReadError:
                self._flush()
                self._fill()
        self._flush()

    def fileno(self) -> int:
        """What to wait for."""
        return self._socket.fileno()

    def getpeercert(self) -> dict[str, Any] | None:
        """The server's certificate."""
        return self._tls.getpeercert()

    def settimeout(self, seconds: float | None) -> None:
        """As of a socket."""
        self._socket.settimeout(seconds)

    def close(self) -> None:
        """Ends it, without a word."""
        self._socket.close()

    def pending(self) -> int:
        """How many bytes are here that no waiting would tell of."""
        return len(self._plain)

    @property
    def has_unsent(self) -> bool:
        """Whether bytes that were taken still have to go."""
        return bool(self._unsent)

    def recv(self, limit: int) -> bytes:
        """What has come; nothing at the end.

        Raises:
            BlockingIOError: nothing yet, when it is not to wait.
            OSError: it broke.
        """
        while not self._plain and not self._is_over:
            self._decrypt()
            if self._plain or self._is_over:
                break
            self._fill()
        taken = bytes(self._plain[:limit])
        del self._plain[:limit]
        return taken

    def send(self, data: bytes) -> int:
        """How many of these bytes it took; sends on what it took before."""
        self._send_on()
        if self._unsent or not data:
            return 0
        count = self._tls.write(data[:RECORD_BYTES])
        self._unsent += self._outgoing.read()
        self._send_on()
        return count

    def sendall(self, data: bytes) -> None:
        """Sends all, waiting."""
        view = memoryview(data)
        while view:
            view = view[self._tls.write(view[:RECORD_BYTES]) :]
            self._flush()

    def shutdown(self, _how: int) -> None:
        """Says that no more will be sent; what comes is still received."""
        with contextlib.suppress(ssl.SSLError):  # the other side has not said so yet, and goes on
            self._tls.unwrap()
        self._unsent += self._outgoing.read()
        self._send_on()

    def _decrypt(self) -> None:
        try:
            while True:
                data = self._tls.read(READ_BYTES)
                if not data:
                    self._is_over = True
                    return
                self._plain += data
        except ssl.SSLWantReadError:
            return
        except ssl.SSLZeroReturnError:
            self._is_over = True

    def _fill(self) -> None:
        data = self._socket.recv(READ_BYTES)
        if data:
            self._incoming.write(data)
        else:
            self._incoming.write_eof()

    def _flush(self) -> None:
        self._socket.sendall(self._outgoing.read())

    def _send_on(self) -> None:
        try:
            while self._unsent:
                del self._unsent[: self._socket.send(self._unsent)]
        except BlockingIOError:
            return
