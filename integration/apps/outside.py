"""An HTTPS client outside the swarm, whose name server lists every host for the site."""

import http.client
import json
import os
import socket
import ssl
import subprocess
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

from cli.lab.programs import inside
from integration.support.links import run
from worker.kernel.syscalls import CLONE_NEWNET, setns

CONNECT_SECONDS = 0.3
"""Browsers try the next address after about this time."""
WRITE_SECONDS_MAX = 5.0
"""While hosts are lost: a longer request to a dead host would count as downtime after the site is back."""
READ_SECONDS_MAX = 60.0
GIT_SECONDS_MAX = 60.0


class RefusedError(Exception):
    """The site answered with an error."""


FAILURES = (RefusedError, OSError, http.client.HTTPException, subprocess.TimeoutExpired)
"""What a client gets while the site is down."""


class Response(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)


class Outside:
    """The network of a lab's clients."""

    def __init__(self, namespace: str, addresses: Sequence[str], ca: Path) -> None:
        self.namespace, self.addresses, self.ca = namespace, addresses, ca
        self.write_seconds = READ_SECONDS_MAX
        # A socket belongs to the namespace of the thread that creates it.
        self._thread = ThreadPoolExecutor(1, initializer=self._enter)

    def _enter(self) -> None:
        with Path("/run/netns", self.namespace).open() as namespace:
            setns(namespace.fileno(), CLONE_NEWNET)

    def connect(self) -> socket.socket:
        """Connects to the first host that accepts, and starts with that one next time."""
        addresses = self.addresses
        for address in addresses:
            connection = self._thread.submit(socket.socket).result()
            connection.settimeout(CONNECT_SECONDS)
            if connection.connect_ex((address, 443)) == 0:
                self.addresses = sorted(addresses, key=lambda one: one != address)
                return connection
            connection.close()
        raise ConnectionError("no host accepts connections")


class Site:
    """One host name. ``headers`` are sent with each request."""

    def __init__(self, name: str, outside: Outside) -> None:
        self.name, self._outside = name, outside
        self.headers: dict[str, str] = {}
        self._tls = ssl.create_default_context(cafile=outside.ca)

    def request(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        seconds: float = READ_SECONDS_MAX,
    ) -> Response:
        """The response, whatever its status."""
        with self._outside.connect() as plain:
            plain.settimeout(seconds)
            with self._tls.wrap_socket(plain, server_hostname=self.name) as tls:
                connection = http.client.HTTPConnection(self.name)
                connection.sock = tls
                connection.request(method, path, body, {**self.headers, **(headers or {})})
                with connection.getresponse() as response:
                    return Response(response.status, response.headers, response.read())

    def get(self, path: str) -> Response:
        return _expect(200, path, self.request("GET", path))

    def create(
        self,
        path: str,
        body: bytes | Mapping[str, Any],
        headers: Mapping[str, str] | None = None,
        *,
        is_slow: bool = False,
    ) -> Any:
        """Posts to a REST API, and returns the object that it has created."""
        if not isinstance(body, bytes):
            body, headers = json.dumps(body).encode(), {"Content-Type": "application/json"}
        seconds = READ_SECONDS_MAX if is_slow else self._outside.write_seconds
        return _expect(201, path, self.request("POST", path, body, headers, seconds)).json()

    def has_file(self, path: str, content: bytes) -> bool:
        response = self.request("GET", path)
        return (response.status, response.body) == (200, content)

    def git(self, *arguments: str | Path, text: str = "") -> str:
        """Runs git without the user's settings and proxies, and returns its output."""
        settings = {
            "http.curloptResolve": f"{self.name}:443:{','.join(self._outside.addresses)}",
            # Debian 12's libcurl can sleep through the end of an HTTP/2 response (curl's pull request 11937).
            "http.version": "HTTP/1.1",
            "http.sslCAInfo": self._outside.ca,
            "http.extraHeader": f"Authorization: {self.headers['Authorization']}",
            "user.name": "test",
            "user.email": f"test@{self.name}",
        }
        done = run(
            *inside(self._outside.namespace),
            *(
                "git",
                *(word for item in settings.items() for word in ("-c", "{}={}".format(*item))),
            ),
            *arguments,
            check=False,
            seconds=GIT_SECONDS_MAX,
            input=text,
            env={
                "PATH": os.environ["PATH"],
                "GIT_CONFIG_NOSYSTEM": "1",
                "GIT_TERMINAL_PROMPT": "0",
            },
        )
        if done.returncode:
            raise RefusedError(f"git: {done.stderr.strip()}")
        return done.stdout.strip()


def _expect(status: int, path: str, response: Response) -> Response:
    if response.status != status:
        raise RefusedError(f"{path}: {response.status} {response.body[:200]!r}")
    return response
