"""What a service with an overlay, a published port and a healthcheck costs on a swarm of real daemons.

The service is created, updated, and scaled up from one replica, once each. A step is valid only if every replica then
serves the expected version. Its CPU time is counted until the command has returned, the old containers have ended and
the kernel's threads are quiet, because the kernel tears down a network namespace in the background.

The machine's CPU time includes the client, the containers and their healthchecks. A node's is the user and system time
of its daemon, supervisor, userland proxy and the daemon's child processes. That leaves out kernel threads and the
containers' processes, including their setup before exec, so the nodes do not add up to the machine.

The node without tasks is an additional one, so that "2 hosts" means two that run tasks. Its CPU time is subtracted from
the machine's, and so is that of this program. It includes what the node uses at rest, for heartbeats, probes and
periodic checks, so that is also measured alone.
"""

import contextlib
import os
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from integration.bench import pipeline, processes
from integration.bench.fleet_swarms import (
    LEADER,
    PORT,
    REDUCED,
    SPARE,
    Durations,
    Swarm,
    check_port,
    duration_rows,
    host_names,
    peer_swarm,
    swarmd_swarm,
)
from integration.bench.rows import QUICK_VARIABLE, Peer, Row, row
from integration.support.host import Host

SERVICE, NETWORK = "web", "app"
UPDATE_FLAGS = ("--update-monitor=1s", "--update-order=start-first", "--update-parallelism=10")
FULL_FLAGS = ("--publish", f"{PORT}:80")
REDUCED_FLAGS = ("--endpoint-mode", "dnsrr", "--no-healthcheck")
QUIET_SECONDS = 1.0
QUIET_KERNEL_SECONDS_MAX = 0.03
"""The kernel is quiet if its threads use no more CPU time than this in ``QUIET_SECONDS``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How much is measured."""

    hosts: Sequence[int]
    tasks: int
    teardown_seconds_max: float
    """Other work on the machine can keep the kernel from ever being quiet."""
    rest_seconds: float
    """The data path is checked every 30 s."""


FULL = Plan(hosts=(2, 6, 20), tasks=60, teardown_seconds_max=10, rest_seconds=30)
QUICK = Plan(hosts=(2,), tasks=4, teardown_seconds_max=1, rest_seconds=0.5)


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """One step."""

    durations: Durations
    machine_ms: float
    """CPU time per started task."""
    node_ms: Mapping[str, float]
    """The same for each node by name; empty for dockerd, whose helper processes come and go."""


def measure() -> Iterator[Row]:
    """The rows for each number of hosts, then those of the pipeline."""
    plan = QUICK if os.environ.get(QUICK_VARIABLE) else FULL
    for hosts in plan.hosts:
        yield from _measure_hosts(plan, hosts)
    yield from pipeline.measure()


def _measure_hosts(plan: Plan, hosts: int) -> Iterator[Row]:
    """Only one swarm exists at a time, so that the machine's CPU time is its own."""
    names, title = host_names(hosts), f"{hosts} hosts, {plan.tasks} tasks"
    with contextlib.ExitStack() as stack:
        peer = peer_swarm(hosts, stack)
        theirs = _reduced_samples(_Service(plan, peer, {})) if peer else {}
    with swarmd_swarm(hosts, has_spare=True) as (cluster, swarm):
        service = _Service(plan, swarm, cluster.hosts)
        steps = {
            "create": lambda: service.create(FULL_FLAGS),
            "update": service.update,
            "scale from 1": service.scale,
        }
        for step, take in steps.items():
            sample = take()
            check_port(cluster, names, service.version)
            yield from _rows(f"{title}: {step}", sample, names[1:])
        at_rest = _percent_at_rest(cluster[SPARE], plan.rest_seconds)
        name = f"{title}: at rest, CPU of a node without tasks"
        yield row("fleet", name, "% of a processor", [at_rest])
        # Only now, because a connection through the spare could give it work.
        check_port(cluster, [SPARE], service.version)
        swarm.remove(SERVICE)
        if theirs:
            for step, sample in _reduced_samples(service).items():
                yield from _compared_rows(f"{title}, {REDUCED}: {step}", sample, theirs[step])


def _reduced_samples(service: "_Service") -> dict[str, Sample]:
    samples = {"create": service.create(REDUCED_FLAGS), "update": service.update()}
    service.swarm.remove(SERVICE)
    return samples


def _rows(name: str, sample: Sample, workers: Sequence[str]) -> Iterator[Row]:
    yield from duration_rows(name, [sample.durations])
    cpu = {
        "the machine": [sample.machine_ms],
        "the leader": [sample.node_ms[LEADER]],
        "a node with tasks": [sample.node_ms[worker] for worker in workers],
        "a node without tasks": [sample.node_ms[SPARE]],
    }
    for whose, values in cpu.items():
        yield row("fleet", f"{name}, CPU of {whose}", "ms/task", values)


def _compared_rows(name: str, ours: Sample, theirs: Sample) -> Iterator[Row]:
    yield from duration_rows(name, [ours.durations], [theirs.durations])
    peer = Peer(name="dockerd", samples=[theirs.machine_ms])
    yield row("fleet", f"{name}, CPU of the machine", "ms/task", [ours.machine_ms], peer)


# ------------------------------------------------------------------------------------------ samples


class _Service:
    """The measured steps on one swarm, in which it creates the network."""

    def __init__(self, plan: Plan, swarm: Swarm, nodes: Mapping[str, Host]) -> None:
        self.swarm, self._plan, self._nodes = swarm, plan, nodes
        self.version = 1
        """What the replicas must serve."""
        swarm.command("network", "create", "--driver", "overlay", NETWORK)

    def create(self, flags: Sequence[str]) -> Sample:
        """Creates the service with all its replicas."""
        self._settle(containers=0)
        self.version = 1
        words = [
            "create",
            "--quiet",
            "--name",
            SERVICE,
            "--network",
            NETWORK,
            *UPDATE_FLAGS,
            *flags,
        ]
        words += ["--replicas", str(self._plan.tasks), *self.swarm.image_flags, self.swarm.image]
        return self._sample(words, started=self._plan.tasks)

    def update(self) -> Sample:
        """Replaces every task."""
        self.version += 1
        words = ["update", "--quiet", "--env-add", f"VERSION={self.version}", SERVICE]
        return self._sample(words, started=self._plan.tasks)

    def scale(self) -> Sample:
        """Scales down to one replica, which is not measured, and up again."""
        self.swarm.engines[0].scale(SERVICE, 1)
        self._settle(containers=1)
        words = ["update", "--quiet", "--replicas", str(self._plan.tasks), SERVICE]
        return self._sample(words, started=self._plan.tasks - 1)

    def _sample(self, words: Sequence[str], *, started: int) -> Sample:
        tasks = self._plan.tasks
        before, machine = _node_seconds(self._nodes), _machine_seconds()
        durations = self.swarm.timed(
            lambda: self.swarm.command("service", *words), SERVICE, tasks, self.version
        )
        self._settle(containers=tasks)
        machine, after = _machine_seconds() - machine, _node_seconds(self._nodes)
        used = {
            name: sum(total - before[name].get(pid, 0) for pid, total in after[name].items())
            for name in self._nodes
        }
        return Sample(
            durations=durations,
            machine_ms=1000 * (machine - used.get(SPARE, 0)) / started,
            node_ms={name: 1000 * seconds / started for name, seconds in used.items()},
        )

    def _settle(self, *, containers: int) -> None:
        self.swarm.wait_containers(SERVICE, containers)
        _wait_for_kernel(self._plan.teardown_seconds_max)


def _machine_seconds() -> float:
    return processes.busy_seconds() - time.process_time()


def _node_seconds(nodes: Mapping[str, Host]) -> dict[str, dict[int, float]]:
    """The CPU time so far of each node's processes, by pid. The daemon's includes its children, running or ended."""
    found: dict[str, dict[int, float]] = {}
    for name, host in nodes.items():
        assert host.process is not None
        family = processes.with_descendants([host.process.pid])
        detached = {pid for pid, _ in host.processes()} - set(family)
        found[name] = {pid: processes.total_cpu_seconds([pid]) for pid in detached}
        found[name][host.process.pid] = processes.total_cpu_seconds(family, with_reaped=True)
    return found


def _percent_at_rest(host: Host, seconds: float) -> float:
    pids = [pid for pid, _ in host.processes()]
    before = processes.cpu_seconds(pids)
    time.sleep(seconds)
    return 100 * (processes.cpu_seconds(pids) - before) / seconds


def _wait_for_kernel(seconds_max: float) -> None:
    end = time.monotonic() + seconds_max
    while time.monotonic() < end:
        before = processes.kernel_threads_seconds()
        time.sleep(QUIET_SECONDS)
        if processes.kernel_threads_seconds() - before <= QUIET_KERNEL_SECONDS_MAX:
            return
    print(f"kernel threads are still busy after {seconds_max:g} s", file=sys.stderr)
