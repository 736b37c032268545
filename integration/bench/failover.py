"""How long a swarm of three managers accepts no writes after it loses its leader.

A sample starts when the leader's daemon gets a signal, and ends when ``POST /configs/create`` succeeds on another
manager. SIGKILL is a crash: the kernel closes the leader's connections. SIGSTOP is a leader that stops responding, as
after a power cut: only a timeout detects it. One write is in flight at a time; one that fails, or takes longer than
``WRITE_SECONDS_MAX``, is repeated under a new name. Between samples the daemon is restarted or resumed, and all three
managers must be ready and reachable for ``SETTLE_SECONDS``. Both sides use their default Raft settings.

The peer is measured if ``PEER_DOCKER_HOST`` names three sockets and ``PEER_DOCKER_RESTART`` is a shell command that
starts a killed dockerd again. These three daemons get the signals. They must be in no swarm, or be its only nodes.
"""

import contextlib
import http.client
import itertools
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from integration.bench.engine import (
    DEADLINE_SECONDS,
    Engine,
    EngineError,
    form_swarm,
    peer_sockets,
    wait,
)
from integration.bench.rows import QUICK_VARIABLE, Peer, Row, row
from integration.support.cluster import lab

PEER_RESTART = "PEER_DOCKER_RESTART"
MANAGERS = ("m1", "m2", "m3")
SAMPLES = 5
SETTLE_SECONDS = 3.0
WRITE_SECONDS_MAX = 0.5
RETRY_SECONDS = 0.01
FAULTS = {"failover, leader killed": signal.SIGKILL, "failover, leader frozen": signal.SIGSTOP}
_FAILED = (EngineError, OSError, http.client.HTTPException)

_numbers = itertools.count(1)


@dataclass(frozen=True, slots=True, kw_only=True)
class Swarm:
    """Three managers."""

    sockets: Sequence[str]
    pid: Callable[[int], int]
    """The daemon's process, by the index of its socket."""
    restart: Callable[[int], object]
    """Starts a killed daemon again."""


def measure() -> Iterator[Row]:
    """A row for each fault; swarmd and the peer take turns."""
    count = 1 if os.environ.get(QUICK_VARIABLE) else SAMPLES
    with _swarmd() as ours, _peer() as peer:
        for name, fault in FAULTS.items():
            samples, beside = [], []
            for _ in range(count):
                samples.append(_sample(ours, fault))
                if peer:
                    beside.append(_sample(peer, fault))
            yield row("service", name, "ms", samples, Peer(name="dockerd", samples=beside))


def _sample(swarm: Swarm, fault: signal.Signals) -> float:
    _wait_healthy(swarm.sockets)
    time.sleep(SETTLE_SECONDS)
    leader = _leader(swarm.sockets)
    pid, other = swarm.pid(leader), swarm.sockets[leader - 1]
    begun = time.perf_counter()
    os.kill(pid, fault)
    try:
        wait("a write", lambda: _writes(other), poll_seconds=RETRY_SECONDS)
        return (time.perf_counter() - begun) * 1000
    finally:
        if fault is signal.SIGKILL:
            swarm.restart(leader)
        else:
            os.kill(pid, signal.SIGCONT)


def _writes(socket: str) -> bool:
    config = {"Name": f"{_prefix()}{next(_numbers)}", "Data": "eA=="}
    with contextlib.closing(Engine(socket, timeout_seconds=WRITE_SECONDS_MAX)) as engine:
        try:
            engine.call("POST", "/configs/create", config)
        except _FAILED:
            return False
    return True


def _prefix() -> str:
    return f"swarmd-bench-failover-{os.getpid()}-"


def _wait_healthy(sockets: Sequence[str]) -> None:
    def sees_all(socket: str) -> bool:
        with contextlib.closing(Engine(socket)) as engine:
            try:
                nodes = engine.call("GET", "/nodes")
            except _FAILED:
                return False
        states = [
            (node["Status"]["State"], node.get("ManagerStatus", {}).get("Reachability"))
            for node in nodes
        ]
        return states == [("ready", "reachable")] * len(sockets)

    wait("three ready managers", lambda: all(map(sees_all, sockets)), poll_seconds=0.2)


def _leader(sockets: Sequence[str]) -> int:
    for index, socket in enumerate(sockets):
        with contextlib.closing(Engine(socket)) as engine:
            node_id = engine.call("GET", "/info")["Swarm"]["NodeID"]
            if engine.call("GET", f"/nodes/{node_id}")["ManagerStatus"].get("Leader"):
                return index
    raise EngineError("no manager is the leader")


@contextlib.contextmanager
def _swarmd() -> Iterator[Swarm]:
    with lab(f"swarmd-fo{os.getpid()}", MANAGERS) as cluster:
        hosts = [cluster[name] for name in MANAGERS]
        for host in hosts:
            host.options = ["--log-level", "info"]
        cluster.start()
        cluster.form(managers=MANAGERS)

        def pid(index: int) -> int:
            process = hosts[index].process
            assert process is not None
            return process.pid

        def restart(index: int) -> None:
            hosts[index].ended()
            hosts[index].start()

        sockets = [host.socket.removeprefix("unix://") for host in hosts]
        yield Swarm(sockets=sockets, pid=pid, restart=restart)


@contextlib.contextmanager
def _peer() -> Iterator[Swarm | None]:
    """The peer's swarm, which is created if necessary. Afterwards the daemons are as they were."""
    sockets, command = peer_sockets(), os.environ.get(PEER_RESTART)
    if len(sockets) != len(MANAGERS) or not command:
        if sockets:
            print(f"failover of dockerd needs three sockets and {PEER_RESTART}", file=sys.stderr)
        yield None
        return
    with contextlib.ExitStack() as stack:
        engines = [stack.enter_context(contextlib.closing(Engine(path))) for path in sockets]
        states = {engine.call("GET", "/info")["Swarm"]["LocalNodeState"] for engine in engines}
        if states == {"inactive"}:
            form_swarm(engines, "Manager", stack)
        elif states == {"active"}:
            stack.callback(_remove_configs, engines[0], sockets)
        else:
            raise EngineError("the peer's daemons must all be in one swarm, or all in none")
        yield Swarm(
            sockets=sockets,
            pid=lambda index: _dockerd_pid(engines[index]),
            restart=lambda _: subprocess.run(
                ["sh", "-c", command], check=True, stdout=sys.stderr, timeout=DEADLINE_SECONDS
            ),
        )


def _remove_configs(engine: Engine, sockets: Sequence[str]) -> None:
    _wait_healthy(sockets)
    for config in engine.call("GET", "/configs"):
        if config["Spec"]["Name"].startswith(_prefix()):
            engine.call("DELETE", f"/configs/{config['ID']}")


def _dockerd_pid(engine: Engine) -> int:
    """The daemon's pid. With socket activation or a proxy, the socket belongs to a process that must not be killed."""
    pid = engine.daemon_pid()
    name = Path(f"/proc/{pid}/comm").read_text().strip()
    if name != "dockerd":
        raise EngineError(f"{engine.path} belongs to {name}: let dockerd create the socket with -H")
    return pid
