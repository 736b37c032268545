"""Runs ``remote/probe.py`` on several hosts, and finds the flows between them that are lost."""

import json
import secrets
import shlex
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any, Final

from cli.swarmctl.cluster.fleet import RETRY_SECONDS, Fleet
from cli.swarmctl.cluster.flows import Flow
from cli.swarmctl.cluster.release import REMOTE, Release
from cli.swarmctl.cluster.ssh import HostError
from common.engine_client.ssh import SshProcess

INSTALLED_PYTHON: Final = "/opt/swarmd/current/bin/python"
ROUNDS_MIN: Final = 3
"""A flow is lost only if it fails this often."""
RESPONSE_BYTES_MAX: Final = 1024 * 1024
_BOOTSTRAP: Final = "import json, sys; exec(json.loads(sys.stdin.readline()))"


@dataclass(frozen=True, kw_only=True)
class Endpoint:
    """Where the probe of a host runs."""

    address: str
    ports: Sequence[str]
    python: str = INSTALLED_PYTHON
    pid: int = 0
    """A process whose network namespace it joins; 0 for that of the host."""


class Probes:
    """A running probe on each host."""

    def __init__(
        self, fleet: Fleet, endpoints: Mapping[str, Endpoint], processes: Mapping[str, SshProcess]
    ) -> None:
        self._fleet, self._endpoints, self._processes = fleet, endpoints, processes
        self._nonce = secrets.token_hex(8)
        self.busy_ports: dict[str, list[str]] = {}
        self.mtus: dict[str, int] = {}

    def start(self, source: str) -> None:
        """Sends the program, and has it open the ports."""

        def listen(name: str) -> dict[str, Any]:
            endpoint = self._endpoints[name]
            setup = {"nonce": self._nonce, "pid": endpoint.pid, "ports": endpoint.ports}
            return self._ask(name, source, setup | {"ipv6": ":" in endpoint.address})

        for name, response in self._fleet.each(self._endpoints, listen).items():
            self.busy_ports[name], self.mtus[name] = response["busy"], response["mtu"]

    def lost(self, flows: Sequence[Flow], seconds: float = 0.0) -> list[Flow]:
        """Sends the flows until they arrive, for at least this long; returns those that never did."""
        pending = {f"{self._nonce}-{number}": flow for number, flow in enumerate(flows)}
        stopwatch = self._fleet.stopwatch
        deadline, rounds = stopwatch.read() + seconds, 0
        while pending and (rounds < ROUNDS_MIN or stopwatch.read() < deadline):
            if rounds:
                stopwatch.sleep(RETRY_SECONDS)
            rounds += 1
            arrived = self._send(pending) | self._send({})  # the second one collects the datagrams
            pending = {key: flow for key, flow in pending.items() if key not in arrived}
        return list(pending.values())

    def _send(self, flows: Mapping[str, Flow]) -> set[str]:
        packets = defaultdict(list)
        for key, flow in flows.items():
            address = self._endpoints[flow.destination].address
            packets[flow.source].append(
                {"id": key, "address": address, "port": flow.port, "size": flow.size}
            )
        responses = self._fleet.each(self._endpoints, lambda name: self._ask(name, packets[name]))
        return {key for response in responses.values() for key in response["arrived"]}

    def _ask(self, name: str, *requests: object) -> dict[str, Any]:
        process = self._processes[name]
        try:
            process.sock.sendall(
                "".join(f"{json.dumps(request)}\n" for request in requests).encode()
            )
            with process.sock.makefile("rb") as lines:
                response: dict[str, Any] = json.loads(lines.readline(RESPONSE_BYTES_MAX))
        except (OSError, ValueError) as error:
            raise HostError(f"the network probe failed: {process.stderr() or error}") from error
        return response


@contextmanager
def probing(fleet: Fleet, release: Release, endpoints: Mapping[str, Endpoint]) -> Iterator[Probes]:
    """Starts the probes; they close their ports when the context ends."""
    with ExitStack() as stack:

        def start(name: str) -> SshProcess:
            line = shlex.join(["exec", endpoints[name].python, "-I", "-c", _BOOTSTRAP])
            return stack.enter_context(fleet.sessions[name].stream(line))

        probes = Probes(fleet, endpoints, fleet.each(endpoints, start))
        probes.start(release.text(f"{REMOTE}/probe.py"))
        yield probes
