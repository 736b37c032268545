"""Stops, kills, pauses and suspends containers on request."""

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from common.errors import ConflictError, NotFoundError, SwarmdError, SystemFailureError
from common.system.clock import Clock
from worker.containers.assembly import EngineBackends
from worker.containers.lifecycle import Lifecycle
from worker.containers.record import Container, ContainerState
from worker.containers.registry import ContainerFreeze, ContainerRegistry, LiveContainer
from worker.containers.signals import SIGKILL, signal_number
from worker.containers.store import disk_errors
from worker.runtime import wire

KILL_WAIT_SECONDS = 15.0
"""How long processes may take to die of SIGKILL before that is an error (one may hang in the kernel)."""
DEFAULT_GRACE_SECONDS = 10.0
_log = logging.getLogger("swarmd.containers")


class Stopper:
    """Stop, kill, pause and unpause. A request to stop is on record before the signal is sent, if there is space."""

    def __init__(
        self,
        registry: ContainerRegistry,
        lifecycle: Lifecycle,
        backends: EngineBackends,
        exec_root: str,
    ) -> None:
        self._registry, self._lifecycle = registry, lifecycle
        self._runtime, self._exec_root = backends.runtime, exec_root
        self._clock: Clock = registry.clock
        self._stopping = Counter[str]()

    # ------------------------------------------------------------------------------- stopping

    async def stop(
        self, live: LiveContainer, *, grace_seconds: float | None, signal: str
    ) -> Container:
        """Sends the stop signal, SIGKILL after the grace period, and waits for the exit.

        A grace below zero is without end. One that waits for its next start has ended by that.

        Raises:
            InvalidInputError: there is no such signal.
            SystemFailureError: it does not die.
        """
        number = signal_number(signal or live.container.stop_signal)
        async with self._registry.locked(live):  # a start under way comes to its end first
            await self.record_stop_request(live)
            if live.container.state is ContainerState.RESTARTING:
                self._cancel_restart(live)
                return live.container
            has_process = live.has_process
        if has_process:
            self._stopping += Counter((live.container.id,))
            live.stop_began_at = self._clock.monotonic()
            try:
                await self._signal(live, number)
                if not await self._ends_in_grace(live, grace_of(live.container, grace_seconds)):
                    await self.kill_all(live)
            finally:
                self._stopping -= Counter((live.container.id,))
            self._registry.log_event(live.container, "stop")
        return live.container

    def is_stopping(self, container_id: str) -> bool:
        """Whether the container is in its grace period."""
        return container_id in self._stopping

    async def record_stop_request(self, live: LiveContainer) -> None:
        """Records that it is stopped on request: its restart policy does not apply, also after a crash of swarmd."""
        container = live.container
        if live.manual_stops:
            return
        if live.is_active and not container.config.task_id and not container.is_stopped_by_user:
            stopped = replace(container, is_stopped_by_user=True)
            await self._registry.update_despite_full_disk(live, stopped)

    def _cancel_restart(self, live: LiveContainer) -> None:
        """Cancels its pending restart: it stays exited until it is started on request."""
        live.cancel_restart()
        if live.manual_restarts:
            return
        ended = replace(live.container, state=ContainerState.EXITED, restart_at=0.0)
        self._registry.observe(live, ended)
        self._registry.log_event(ended, "stop")
        live.waits.end(ended)

    async def kill(self, live: LiveContainer, signal: str) -> None:
        """Sends a signal. SIGKILL and the stop signal count as a stop request; SIGKILL waits for the exit.

        Raises:
            ConflictError: it does not run.
            InvalidInputError: there is no such signal.
            SystemFailureError: it does not die.
        """
        number = signal_number(signal)
        async with self._registry.locked(live):
            if not live.is_active:
                raise not_running(live.container)
            if number in (SIGKILL, signal_number(live.container.stop_signal)):
                await self.record_stop_request(live)
                if live.container.state is ContainerState.RESTARTING:
                    self._cancel_restart(live)
            has_process = live.has_process
        if has_process and number == SIGKILL:
            await self.kill_all(live)
        elif has_process:
            await self._signal(live, number)

    async def _signal(self, live: LiveContainer, number: int) -> None:
        container_id = live.container.id
        if container_id in self._stopping:  # also with another signal than its stop signal
            number = SIGKILL if live.is_suspended else number
            await self._end_freeze(live)
        if number == SIGKILL:
            await self._runtime.kill(container_id)
        else:
            await self._runtime.signal(container_id, number)
        self._registry.log_event(live.container, "kill", signal=str(number))
        if number in (SIGKILL, signal_number(live.container.stop_signal)):
            await self._thaw(live)

    async def _thaw(self, live: LiveContainer) -> None:
        """Thaws a paused container: a frozen process does not handle signals."""
        async with live.lock:
            await self._thaw_locked(live)

    async def _thaw_locked(self, live: LiveContainer) -> None:
        await self._end_freeze(live)
        if live.is_suspended:  # it must not run again, not even to handle a signal
            await self._runtime.kill(live.container.id)
        elif live.container.state is ContainerState.PAUSED:
            with suppress(NotFoundError):  # it was quicker
                await self._resume(live)

    async def kill_all(self, live: LiveContainer) -> None:
        """Sends SIGKILL to all processes, and waits for the exit.

        Raises:
            SystemFailureError: it does not die.
        """
        await self._runtime.kill(live.container.id)
        self._registry.log_event(live.container, "kill", signal=str(SIGKILL))
        await self._thaw_locked(live)
        if not await self._ends_within(live, KILL_WAIT_SECONDS):
            raise SystemFailureError(
                f"container {live.container.id} was killed but did not exit",
                hint="one of its processes may be blocked in the kernel on a disk or a network file system",
            )

    async def _ends_in_grace(self, live: LiveContainer, seconds: float) -> bool:
        """Waits for the exit. The grace period is extended once, by the freezes that began in it."""
        interrupted = live.freeze
        before = live.frozen_seconds
        has_ended = await self._ends_within(live, seconds)
        if has_ended or live.freeze is None or live.freeze is interrupted:
            return has_ended
        await live.freeze.ended.wait()
        return await self._ends_within(live, min(seconds, live.frozen_seconds - before))

    async def _ends_within(self, live: LiveContainer, seconds: float) -> bool:
        """Waits for the exit, with a time limit; none if it is below zero."""
        ended = live.ended
        if seconds < 0:
            await ended.wait()
        elif not ended.is_set() and seconds > 0:
            async with asyncio.TaskGroup() as group:
                ending = group.create_task(ended.wait())
                timer = group.create_task(self._clock.sleep(seconds))
                await asyncio.wait((ending, timer), return_when=asyncio.FIRST_COMPLETED)
                ending.cancel()
                timer.cancel()
        return ended.is_set()

    # -------------------------------------------------------------------------------- pausing

    async def pause(self, live: LiveContainer) -> None:
        """Freezes the container. The state is recorded first: after a crash it is frozen again.

        Raises:
            ConflictError: it does not run, or is frozen already.
            SystemFailureError: the kernel refused; it goes on.
        """
        async with self._registry.locked(live):
            await self._end_freeze(live)
            _check_pausable(live.container)
            self._registry.update(live, replace(live.container, state=ContainerState.PAUSED))
            try:
                await self._runtime.pause(live.container.id)
            except SwarmdError as error:
                if not live.has_process or isinstance(error, NotFoundError):
                    raise not_running(live.container) from error
                running = replace(live.container, state=ContainerState.RUNNING)
                self._registry.observe(live, running)
                raise
            self._lifecycle.stop_healthcheck(live)
            self._registry.log_event(live.container, "pause")

    async def unpause(self, live: LiveContainer, *, may_defer: bool = False) -> None:
        """Thaws the container; with ``may_defer``, a suspended one at its release.

        Raises:
            ConflictError: it is not frozen, or is suspended.
        """
        async with self._registry.locked(live):
            if live.is_suspended and may_defer:
                with disk_errors():
                    self._resume_mark(live).touch()
                return
            check_not_suspended(live)
            if live.container.state is not ContainerState.PAUSED:
                raise ConflictError(f"Container {live.container.id} is not paused")
            await self._resume(live)

    @contextmanager
    def during_freeze(
        self, live: LiveContainer, interrupt: Callable[[], Awaitable[None]]
    ) -> Iterator[None]:
        """Records a freeze and suspends the healthcheck. A stop, pause or unpause first calls ``interrupt``."""
        live.freeze = freeze = ContainerFreeze(interrupt)
        began_at = self._clock.monotonic()
        if live.monitor is not None:
            live.monitor.suspend()
        try:
            yield
        finally:
            live.frozen_seconds += self._clock.monotonic() - began_at
            freeze.ended.set()
            if live.monitor is not None and live.container.state is ContainerState.RUNNING:
                live.monitor.resume()

    async def _end_freeze(self, live: LiveContainer) -> None:
        if freeze := live.current_freeze:
            await freeze.interrupt()

    async def _resume(self, live: LiveContainer) -> None:
        await self._end_freeze(live)
        await self._runtime.resume(live.container.id)
        if live.container.state is not ContainerState.PAUSED:  # it has ended meanwhile
            return
        self._registry.observe(live, replace(live.container, state=ContainerState.RUNNING))
        self._lifecycle.start_healthcheck(live)
        self._registry.log_event(live.container, "unpause")

    # ------------------------------------------------------------------------------ suspension

    async def suspend(self, live: LiveContainer) -> None:
        """Pauses the container until ``release``. Its marks are in the exec root, so a full disk is no obstacle."""
        async with self._registry.locked(live):
            if live.is_suspended or not live.has_process:
                return
            is_running = live.container.state is ContainerState.RUNNING
            with disk_errors():
                if is_running:
                    self._resume_mark(live).touch()
                self._suspension_mark(live).touch()
            if is_running:
                # From here on, a new freeze will not thaw it. One that has begun would.
                self._registry.observe(live, replace(live.container, state=ContainerState.PAUSED))
                self._lifecycle.stop_healthcheck(live)
                self._registry.log_event(live.container, "pause")
                await self._end_freeze(live)
            try:
                await self._runtime.pause(live.container.id)
            except NotFoundError:  # it has exited
                return
            except SwarmdError:
                await self._end_suspension(live)
                raise
            live.is_suspended = live.has_process

    async def release(self, live: LiveContainer) -> None:
        """Ends a suspension. The container stays paused if it was before."""
        async with self._registry.locked(live):
            if not live.is_suspended:
                return
            live.is_suspended = False
            try:
                await self._end_suspension(live)
            except SwarmdError:
                live.is_suspended = live.container.state is ContainerState.PAUSED
                raise

    async def recover_suspensions(self) -> None:
        """Adopts the suspensions of the previous swarmd, which may have ended before the processes were frozen."""
        for live in self._registry.all():
            if live.has_process and self._suspension_mark(live).exists():
                try:
                    await self.suspend(live)
                except SwarmdError:
                    _log.exception(
                        "cannot suspend a container", extra={"container": live.container.id}
                    )
                    await self._runtime.kill(live.container.id)

    async def _end_suspension(self, live: LiveContainer) -> None:
        if self._resume_mark(live).exists():
            with suppress(NotFoundError):  # it has exited
                await self._resume(live)
        with disk_errors():
            self._resume_mark(live).unlink(missing_ok=True)
            self._suspension_mark(live).unlink(missing_ok=True)

    def _suspension_mark(self, live: LiveContainer) -> Path:
        return Path(self._exec_root, wire.SUSPENDED.format(live.container.id))

    def _resume_mark(self, live: LiveContainer) -> Path:
        """Exists if the suspension is the only reason for the pause."""
        return self._suspension_mark(live).with_name("resume")


def check_not_suspended(live: LiveContainer) -> None:
    """Refuses a request that would run something in a suspended container.

    Raises:
        ConflictError: it is suspended.
    """
    if live.is_suspended:
        raise ConflictError(
            f"Container {live.container.id} is paused because its node reaches neither a leader nor its standby",
            hint="it resumes when one of them answers; check the node's network",
        )


def grace_of(container: Container, wanted: float | None) -> float:
    """The grace period: as requested, else the container's stop timeout, else ten seconds."""
    if wanted is not None:
        return wanted
    own = container.config.host.stop_timeout_seconds
    return DEFAULT_GRACE_SECONDS if own is None else own


def not_running(container: Container) -> ConflictError:
    """The error for an operation that needs a running container."""
    return ConflictError(f"container {container.id} is not running")


def _check_pausable(container: Container) -> None:
    if container.state is ContainerState.PAUSED:
        raise ConflictError(f"Container {container.id} is already paused")
    if container.state is ContainerState.RESTARTING:
        raise ConflictError(
            f"Container {container.id} is restarting, wait until the container is running"
        )
    if container.state is not ContainerState.RUNNING:
        raise not_running(container)
