"""Healthchecks: runs a container's probes by command, HTTP or TCP, and derives its health status as Docker does."""

import asyncio
import json
import math
import os
import socket
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from common.errors import SwarmdError, SystemFailureError
from common.model.container_spec import HealthConfig
from common.services.health_probes import KINDS, ProbeTarget, target_of
from common.system.clock import Clock
from common.system.lag import Lag
from common.system.steady_clock import SteadyClock
from worker.containers.interfaces import Runtime
from worker.containers.record import Container, Health, HealthStatus, Probe
from worker.kernel.namespaces import in_network_namespace
from worker.runtime.bundle import ExecResult

if TYPE_CHECKING:
    from worker.containers.secret_masking import SecretMask

PROBES_KEPT = 5
OUTPUT_BYTES_MAX = 4096
TIMED_OUT = -1
"""Exit code of a probe that was killed because its time was up."""
FIRST_PROBE_SECONDS = 0.25
"""A starting container is asked this soon, and again after twice as long each time, until its first regular probe."""
EXTRA_PAUSE_SECONDS_MAX, EXTRA_EAGER_SECONDS = 1.0, 60.0
"""A starting task gets extra probes after a tenth of its age. They are at most this far apart for as long as routers
queue requests."""
EXTRA_REST_FACTOR = 3
"""The pause before an extra probe is at least this many times as long as the previous probe took."""
EXTRA_PER_SECOND_MAX, EXTRA_AT_ONCE_MAX = 10, 4
"""Extra probes of all tasks on a node."""
THAW_SECONDS, THAW_FACTOR = 2.0, 4
"""After a freeze, a container has this long for its backlog before a probe whose failure would count, but at most this
many times as long as it was frozen: short freezes may be only seconds apart."""
FROZEN_SHARE_MAX = 0.1
"""A failed probe does not count if the container was frozen for this share of its duration."""
BATCH_SECONDS, BATCHED_INTERVAL_SECONDS_MIN = 1 / 16, 1.0
"""Timer coalescing for healthy containers: probes in a row find warm caches, and cost a fifth less."""
SHELL = ("/bin/sh", "-c")


def argv_of(config: HealthConfig, shell: Sequence[str] = ()) -> tuple[str, ...]:
    """The command of a probe; ``shell`` is the container's ``Config.Shell``."""
    kind, *rest = config.test
    return (*(shell or SHELL), *rest) if kind == "CMD-SHELL" else tuple(rest)


def probe_of(
    *, started_at: float, ended_at: float, code: int, output: bytes, timeout: float
) -> Probe:
    """The record of a probe."""
    text = output[:OUTPUT_BYTES_MAX].decode("utf-8", "replace")
    if code == TIMED_OUT:
        text = f"Health check exceeded timeout ({round(timeout, 3):g}s): {text}".removesuffix(": ")
    return Probe(started_at=started_at, ended_at=ended_at, exit_code=code, output=text)


def after_probe(
    status: HealthStatus, probe: Probe, config: HealthConfig, *, container_started_at: float
) -> HealthStatus:
    """The health status after a probe.

    A failure does not count while the container is still starting and its start period lasts, nor before its first
    regular probe is due.
    """
    log = (*status.log, probe)[-PROBES_KEPT:]
    if probe.exit_code == 0:
        return HealthStatus(state=Health.HEALTHY, failing_streak=0, log=log)
    age = probe.started_at - container_started_at
    grace = max(config.start_period_seconds, _first_regular_seconds(config))
    if status.state is Health.STARTING and age < grace:
        return replace(status, log=log)
    streak = status.failing_streak + 1
    state = Health.UNHEALTHY if streak >= config.retries else status.state
    return HealthStatus(state=state, failing_streak=streak, log=log)


def seconds_to_next_probe(
    status: HealthStatus,
    config: HealthConfig,
    *,
    container_started_at: float,
    now: float,
    allowance_seconds: float = 0.0,
) -> float:
    """The delay until the next probe.

    A host that lacks CPU time adds its allowance for containers that are well. The others are waited for.
    """
    age = max(0.0, now - container_started_at)
    if status.state is Health.HEALTHY and not status.failing_streak:
        return config.interval_seconds + allowance_seconds
    if status.state is not Health.STARTING:
        return config.interval_seconds
    regular = _first_regular_seconds(config)
    if age < regular:
        early = FIRST_PROBE_SECONDS
        while early <= age:
            early *= 2
        return min(early, regular) - age
    in_start_period = age < config.start_period_seconds
    return config.start_interval_seconds if in_start_period else config.interval_seconds


def seconds_to_batch(status: HealthStatus, seconds: float, *, now: float) -> float:
    """Extends the delay of a routine probe to the next multiple of ``BATCH_SECONDS`` on the clock."""
    is_well = status.state is Health.HEALTHY and not status.failing_streak
    if not is_well or seconds < BATCHED_INTERVAL_SECONDS_MIN:
        return seconds
    return seconds + -(now + seconds) % BATCH_SECONDS


def seconds_to_extra_probe(container: Container, *, now: float, probe_seconds: float) -> float:
    """The delay until the next extra probe, given how long the previous probe took; infinite if there is none.

    Requests and dependent services wait for a starting task, so it is probed between the probes that count.
    """
    config = container.healthcheck
    if config is None or not container.config.task_id:
        return math.inf
    if container.health.state is not Health.STARTING:
        return math.inf
    age = now - container.started_at
    pause = max(age / 10, FIRST_PROBE_SECONDS)
    if age < EXTRA_EAGER_SECONDS:
        pause = min(pause, EXTRA_PAUSE_SECONDS_MAX)
    wanted = config.start_interval_seconds if container.has_start_interval else 0.0
    return max(pause, wanted, EXTRA_REST_FACTOR * probe_seconds)


def _first_regular_seconds(config: HealthConfig) -> float:
    """When Docker runs the first probe, counted from the start."""
    if config.start_period_seconds > 0:
        return min(config.start_interval_seconds, config.interval_seconds)
    return config.interval_seconds


NetworkProbe = Callable[[int, ProbeTarget, float], Awaitable[ExecResult]]
PROBE_FAILED = 125
"""Exit code of a probe that could not be run at all."""


@dataclass(slots=True)
class ExtraProbes:
    """The rate limit of a node's extra probes."""

    running: int = 0
    free_at: float = -math.inf

    def reserve(self, now: float, before: float) -> float | None:
        """The time of the next free turn, in the order of the calls; None if it is not before that time."""
        at = max(now, self.free_at)
        if at >= before:
            return None
        self.free_at = at + 1 / EXTRA_PER_SECOND_MAX
        return at


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbeBackends:
    """What runs a probe: the runtime a command, ``network`` an HTTP or TCP check."""

    runtime: Runtime
    network: NetworkProbe
    """Asks over the network of a process (``worker.containers.health``)."""
    lag: Lag
    """A starved host must not take its own slowness for a fault of its containers, and replace them."""
    extra: ExtraProbes = field(default_factory=ExtraProbes)
    hosts: Callable[[Container], tuple[str, str] | None] = lambda _: None


class HealthMonitor:
    """One per running container with a healthcheck; ended by cancellation."""

    def __init__(
        self,
        config: HealthConfig,
        means: "ProbeBackends",
        clock: Clock,
        *,
        current: Callable[[], Container],
        report: Callable[[HealthStatus], None],
    ) -> None:
        self._config, self._probe_backends, self._clock = config, means, clock
        self._current, self._report = current, report
        self._steady = SteadyClock(clock)
        self._first_at = self._steady.now()
        self._probe_seconds = 0.0
        self._mask: SecretMask | None = None
        self._thawed = asyncio.Event()
        self._thawed.set()
        self._frozen_at = self._frozen_before = 0.0
        self._recovered_at = -math.inf

    def suspend(self) -> None:
        """Until ``resume``, no probe starts and the start period stands still.

        A probe in progress continues: regular freezes would otherwise keep a slow one from ever ending.
        """
        if self._thawed.is_set():
            self._thawed.clear()
            self._frozen_at = self._clock.monotonic()

    def resume(self) -> None:
        """The container runs again."""
        if not self._thawed.is_set():
            self._frozen_before, now = self._frozen_seconds(), self._clock.monotonic()
            rest = min(THAW_SECONDS, THAW_FACTOR * (now - self._frozen_at))
            self._recovered_at = max(self._recovered_at, now + rest)
            self._thawed.set()

    def _frozen_seconds(self) -> float:
        current = 0.0 if self._thawed.is_set() else self._clock.monotonic() - self._frozen_at
        return self._frozen_before + current

    async def run(self) -> None:
        """Probes until it is cancelled."""
        while True:
            container, now = self._current(), self._clock.now()
            seconds = seconds_to_next_probe(
                container.health,
                self._config,
                container_started_at=self._started_at(),
                now=now,
                allowance_seconds=self._probe_backends.lag.allowance_seconds,
            )
            seconds = seconds_to_batch(container.health, seconds, now=now)
            probe = await self._wait(seconds) or await self._regular_probe()
            container = self._current()
            self._report(
                after_probe(
                    container.health,
                    probe,
                    self._config,
                    container_started_at=self._started_at(),
                )
            )

    def _started_at(self) -> float:
        """The container's start by the wall clock as it is set now: a step must not end or extend the start period."""
        started_at = min(self._current().started_at, self._first_at)
        return started_at + self._steady.stepped_seconds() + self._frozen_seconds()

    def _is_in_start_period(self) -> bool:
        age = self._clock.now() - self._started_at()
        is_starting = self._current().health.state is Health.STARTING
        return is_starting and age < self._config.start_period_seconds

    async def _regular_probe(self) -> Probe:
        """Repeats a probe that may have failed because of a freeze."""
        while True:
            await self._thawed.wait()
            rest = self._recovered_at - self._clock.monotonic()
            if rest > 0 and not self._is_in_start_period():
                await self._clock.sleep(rest)
                await self._thawed.wait()
            before = self._frozen_seconds()
            probe = await self._probe()
            frozen = self._frozen_seconds() - before
            is_fair = self._thawed.is_set() and frozen <= FROZEN_SHARE_MAX * self._probe_seconds
            if is_fair or not probe.exit_code:
                return probe

    async def _wait(self, seconds: float) -> Probe | None:
        """Waits for the next probe that counts, or returns an extra one that has passed. Failed ones leave no trace."""
        clock, extra = self._clock, self._probe_backends.extra
        due = clock.monotonic() + seconds
        while True:
            pause = seconds_to_extra_probe(
                self._current(), now=self._steady.now(), probe_seconds=self._probe_seconds
            )
            if pause + FIRST_PROBE_SECONDS > seconds:
                break
            await clock.sleep(pause)
            if (at := extra.reserve(clock.monotonic(), due)) is not None:
                await clock.sleep(max(0.0, at - clock.monotonic()))
                if passed := await self._extra_probe():
                    return passed
            seconds = max(0.0, due - clock.monotonic())
        await clock.sleep(seconds)
        return None

    async def _extra_probe(self) -> Probe | None:
        """Returns it if it has passed. A host that lacks CPU time runs none."""
        extra = self._probe_backends.extra
        await self._thawed.wait()
        if extra.running >= EXTRA_AT_ONCE_MAX or self._probe_backends.lag.allowance_seconds:
            return None
        extra.running += 1
        try:
            probe = await self._probe()
        finally:
            extra.running -= 1
        return None if probe.exit_code else probe

    async def _probe(self) -> Probe:
        if self._mask is None and self._current().config.spec.secrets:
            from worker.containers.secret_masking import read_mask  # noqa: PLC0415

            self._mask = await read_mask(self._current())
        began = self._clock.monotonic()
        timeout = self._config.timeout_seconds + self._probe_backends.lag.allowance_seconds
        try:
            result = await self._run(timeout)
            code, output = result.code, result.output
        except SwarmdError as error:  # no such program, or the container is just ending
            code, output = PROBE_FAILED, str(error).encode()
        self._probe_seconds = self._clock.monotonic() - began
        if self._mask and output:
            output = await asyncio.to_thread(self._mask.apply, output, end=OUTPUT_BYTES_MAX)
        took, now = self._clock.monotonic() - began, self._clock.now()
        return probe_of(
            started_at=now - took,
            ended_at=now,
            code=code,
            output=output,
            timeout=timeout,
        )

    async def _run(self, timeout_seconds: float) -> ExecResult:
        if self._config.test[0] in KINDS:
            target = target_of(self._config.test)
            return await self._probe_backends.network(self._current().pid, target, timeout_seconds)
        container = self._current()
        shell = container.config.host.extra.get("Shell")
        return await self._probe_backends.runtime.exec(
            container.id,
            argv_of(self._config, json.loads(shell) if shell else ()),
            timeout_seconds=timeout_seconds,
            output_max_bytes=OUTPUT_BYTES_MAX + (self._mask.margin_bytes if self._mask else 0),
            hosts=self._probe_backends.hosts(container),
        )


HEAD_BYTES_MAX = 16 * 1024
"""Of an answer; a longer head is no answer."""
HEALTHY_CODES = range(200, 400)
_HEAD_END = b"\r\n\r\n"
_LOOPBACKS = ((socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1"))
_FAILED = 1


async def probe_network(pid: int, target: ProbeTarget, timeout_seconds: float) -> ExecResult:
    """Probes the loopback addresses in the network of a process; code 0 is healthy, 1 not, -1 too slow.

    Raises:
        SystemFailureError: its network cannot be entered: the process has just ended.
    """
    try:
        async with asyncio.timeout(timeout_seconds):
            return await _probe(pid, target)
    except TimeoutError:
        return ExecResult(code=TIMED_OUT, output=b"")


async def _probe(pid: int, target: ProbeTarget) -> ExecResult:
    reason = b""
    for family, address in _LOOPBACKS:
        opened = _socket_in_network_of(pid, family)
        if opened is None:
            continue
        try:
            await asyncio.get_running_loop().sock_connect(opened, (address, target.port))
            if target.path is None:
                return ExecResult(code=0, output=f"port {target.port} is open".encode())
            return result_of(await _ask(opened, target))
        except OSError as error:
            reason = reason or f"port {target.port}: {error.strerror or error}".encode()
        finally:
            opened.close()
    return ExecResult(code=_FAILED, output=reason)


def _socket_in_network_of(pid: int, family: socket.AddressFamily) -> socket.socket | None:
    """Opens a socket in the network namespace of a process; None if the address family is not available."""
    try:
        namespace = os.open(f"/proc/{pid}/ns/net", os.O_RDONLY | os.O_CLOEXEC)
    except OSError as error:
        raise SystemFailureError(f"cannot enter the network namespace of process {pid}") from error
    try:
        with in_network_namespace(namespace):
            return socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    except OSError:
        return None
    finally:
        os.close(namespace)


async def _ask(connected: socket.socket, target: ProbeTarget) -> bytes:
    loop = asyncio.get_running_loop()
    await loop.sock_sendall(connected, request_of(target))
    answer = b""
    while _HEAD_END not in answer and len(answer) <= HEAD_BYTES_MAX:
        piece = await loop.sock_recv(connected, HEAD_BYTES_MAX)
        if not piece:
            break
        answer += piece
    return answer


def request_of(target: ProbeTarget) -> bytes:
    """The HTTP request."""
    lines = (
        f"GET {target.path} HTTP/1.1",
        f"Host: localhost:{target.port}",
        "User-Agent: swarmd-healthcheck",
        "Accept: */*",
        "Connection: close",
    )
    return ("\r\n".join(lines) + "\r\n\r\n").encode("ascii")


def result_of(answer: bytes) -> ExecResult:
    """Evaluates an HTTP response: a status from 200 to 399 is healthy."""
    head, _, body = answer.partition(_HEAD_END)
    status = head.split(b"\r\n", 1)[0]
    words = status.split(b" ", 2)
    is_http = len(words) > 1 and words[0].startswith(b"HTTP/1.") and words[1].isdigit()
    if not is_http:
        return ExecResult(code=_FAILED, output=b"no answer of HTTP: " + status)
    code = 0 if int(words[1]) in HEALTHY_CODES else _FAILED
    output = status + (b"\n" + body if body else b"")
    return ExecResult(code=code, output=output)
