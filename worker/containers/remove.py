"""Removes containers: on request (``docker rm``), after their exit (``--rm``), and all that are stopped (prune)."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from common.aio.background import BackgroundTasks
from common.errors import ConflictError, SwarmdError, SystemFailureError
from worker.containers.assembly import Assembler
from worker.containers.record import Container, ContainerState
from worker.containers.registry import ContainerRegistry, LiveContainer
from worker.containers.resources import anonymous_volumes
from worker.containers.restart_policy import is_durable
from worker.containers.stop import Stopper

log = logging.getLogger("swarmd.containers")


@dataclass(frozen=True, slots=True, kw_only=True)
class Pruned:
    """What a prune has removed."""

    ids: tuple[str, ...] = ()
    bytes_freed: int = 0


class Remover:
    """Removes containers, and everything of them but named volumes."""

    def __init__(
        self,
        registry: ContainerRegistry,
        assembler: Assembler,
        stopper: Stopper,
        background: BackgroundTasks,
    ) -> None:
        self._registry, self._assembler, self._stopper = registry, assembler, stopper
        self._background = background
        self._is_pruning = False
        self.forget: Callable[[str], None] = lambda _: None
        """Told of each that is gone."""

    async def remove(self, live: LiveContainer, *, force: bool, volumes: bool) -> None:
        """Removes a container, with its anonymous volumes if ``volumes``.

        Raises:
            ConflictError: it runs, and is not forced.
            SystemFailureError: it does not die, or the machine refused; it is ``dead`` then.
        """
        async with live.lock:
            if not self._registry.is_here(live):
                return
            if live.is_active and not force:
                raise _not_stopped(live.container)
            live.is_being_removed = True
            try:
                await self._remove(live, volumes=volumes)
            finally:
                live.is_being_removed = False

    async def _remove(self, live: LiveContainer, *, volumes: bool) -> None:
        await self._end(live)
        try:
            await self._assembler.teardown(live.container.id)
            await self._assembler.delete(
                live.container.id,
                keep_anonymous=not volumes,
                discard=anonymous_volumes(live.container) if volumes else (),
                is_durable=is_durable(live.container),
            )
        except SwarmdError as error:
            self._registry.die(live, error.message)
            raise
        self._registry.drop(live)
        self.forget(live.container.id)
        self._registry.log_event(live.container, "destroy")

    async def _end(self, live: LiveContainer) -> None:
        """Kills the container; the stop request is recorded first, so that it does not restart after a crash."""
        try:
            await self._stopper.record_stop_request(live)
        except SystemFailureError:  # removing is what makes room on a full disk
            log.exception("cannot record a removal request", extra={"container": live.container.id})
        live.cancel_restart()
        live.manual_stops += 1
        try:
            if live.has_process:
                await self._stopper.kill_all(live)
            if live.watcher is not None:
                await asyncio.wait([live.watcher])
        finally:
            live.manual_stops -= 1

    async def remove_after_end(self, live: LiveContainer) -> None:
        """Removes a container after its exit (``--rm``), unless it was started again.

        Raises:
            SystemFailureError: the machine refused; it is ``dead`` now.
        """
        with suppress(ConflictError):  # it was started meanwhile
            await self.remove(live, force=False, volumes=True)

    async def prune(self, wanted: Callable[[Container], bool]) -> Pruned:
        """Removes stopped containers; keeps their anonymous volumes, as Docker does.

        Raises:
            ConflictError: another is under way.
        """
        if self._is_pruning:
            raise ConflictError("a prune operation is already running")
        self._is_pruning = True
        try:
            return await self._prune(wanted)
        finally:
            self._is_pruning = False

    async def _prune(self, wanted: Callable[[Container], bool]) -> Pruned:
        removed, freed = [], 0
        for live in self._registry.all():
            if live.is_active or _is_to_start(live.container) or not wanted(live.container):
                continue
            size = await self._assembler.size(live.container.id)
            try:
                await self._background.finish(self.remove(live, force=False, volumes=False))
            except ConflictError:  # it was started just now
                continue
            removed.append(live.container.id)
            freed += max(size, 0)
        self._registry.log_event_for_all("prune", reclaimed=str(freed))
        return Pruned(ids=tuple(removed), bytes_freed=freed)


def _is_to_start(container: Container) -> bool:
    """Whether it is a task's container that the agent is about to start."""
    return bool(container.config.task_id) and container.state is ContainerState.CREATED


def _not_stopped(container: Container) -> ConflictError:
    if container.state is ContainerState.PAUSED:
        state = "paused and must be unpaused first"
    else:
        state = f"{container.state.value}: stop the container before removing or force remove"
    return ConflictError(
        f'cannot remove container "/{container.config.name}": container is {state}'
    )
