"""Managers with real TLS on loopback and scripted responses."""

import json
import socket
import threading
from collections.abc import Iterator
from contextlib import suppress

import pytest

from cli.swarmctl.access.credential_file import CredentialFile
from common.pki.api_certificates import api_server_context, sign_credential
from common.pki.authority import new_request, new_root
from common.system.stopwatch import now

ROOT = new_root(now() - 3600)


class Manager:
    """Answers each request with ``{"Id": name}``, unless ``behaviour`` is a status, "drop", "freeze" or "frozen"."""

    def __init__(self, name: str, host: str) -> None:
        self.name, self.behaviour, self.message = name, "", "failed"
        self.requests: list[str] = []
        self.connections = 0
        self.delay_seconds = 0.0
        self.context = api_server_context(
            ROOT, ROOT.certificate, ["127.0.0.1", host], "swarm", now() - 60
        )
        self.balanced: list[Manager] = []
        """If set, this address is a load balancer over those."""
        self._listener = socket.create_server((host, 0))
        self.address = f"{host}:{self._listener.getsockname()[1]}"
        self._stopped = threading.Event()
        threading.Thread(target=self._accept, daemon=True).start()

    def stop(self) -> None:
        if not self._stopped.is_set():
            self._stopped.set()
            self._listener.shutdown(socket.SHUT_RDWR)
            self._listener.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                sock, _ = self._listener.accept()
                self.connections += 1
                choices = self.balanced or [self]
                target = choices[self.connections % len(choices)]
                threading.Thread(target=target.serve, args=(sock,), daemon=True).start()

    def serve(self, plain: socket.socket) -> None:
        if self.behaviour == "frozen":
            with plain:
                self._stopped.wait()
            return
        with suppress(OSError), plain, self.context.wrap_socket(plain, server_side=True) as sock:
            if not (head := sock.recv(65536)):
                return
            self.requests.append(head.decode().partition(" HTTP")[0])
            self._stopped.wait(self.delay_seconds)
            if self.behaviour == "freeze":
                self.behaviour = "frozen"
                self._stopped.wait()
            elif self.behaviour != "drop":
                body = json.dumps({"Id": self.name, "Name": self.name, "message": self.message})
                status = self.behaviour or "200"
                sock.sendall(
                    f"HTTP/1.1 {status} X\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
                )


@pytest.fixture
def managers() -> Iterator[list[Manager]]:
    made = [Manager(name, f"127.0.0.{number}") for number, name in enumerate("abc", 1)]
    yield made
    for manager in made:
        manager.stop()


@pytest.fixture
def credential(managers: list[Manager]) -> CredentialFile:
    key, request = new_request()
    certificate = sign_credential(ROOT, request, "id", "swarm", now() - 60)
    addresses = tuple(one.address for one in managers)
    return CredentialFile("ci", addresses, ROOT.certificate, certificate, key, "id")
