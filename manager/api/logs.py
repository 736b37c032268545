"""``GET /services/{id}/logs`` and ``GET /tasks/{id}/logs``: merges the logs of tasks on all nodes."""

import asyncio
import re
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final

from aiohttp import web

from common.access.permissions import caller_of
from common.aio.isolated_task import run_isolated
from common.engine_api.http import flag, integer
from common.engine_api.logs import LogOptions, LogResponse, log_options
from common.engine_api.streaming import while_connected
from common.errors import NoLeaderError, NotFoundError, NotLeaderError, SwarmdError
from common.features import PROTECTION, is_enabled, reported_features
from common.model.engine_json import NANOSECONDS, in_nanoseconds
from common.model.log_holder import log_key
from common.model.node import Role
from common.model.service import Run, Service
from common.model.task import Task, TaskSpec, TaskState, slot_name
from common.model.task_errors import CONTAINER_REMOVED
from common.protocol.messages import LogLine, RemovedTasks
from common.services.jobs import is_of_run, stack_of
from common.system.clock import Clock
from manager.api.client_store import state_of
from manager.api.failures import deleted_tasks, failure_of, find_task, wants_history
from manager.api.interfaces import LogSelection, RunningManager, SwarmNode
from manager.api.manager_access import has_leader, manager_of
from manager.api.removed_tasks import RemovedTaskCache, service_or_stub
from manager.api.render.redaction import hides_values
from manager.cluster.node_ca.removed_nodes import removed_name
from manager.dispatcher.logbroker.broker import INCOMPLETE, is_warning
from manager.dispatcher.logbroker.follow import RETRY_SECONDS, TOLD_AFTER_ATTEMPTS
from manager.dispatcher.logbroker.gone import (
    DELETED,
    NOT_ASKED,
    in_place_of_log,
    node_removed,
    warning_line,
)
from manager.dispatcher.logbroker.holders import Gap, Holders, holders_of
from manager.dispatcher.logbroker.positions import Positions
from manager.store.state import State
from manager.store.watch import Committed, WatchLaggedError

if TYPE_CHECKING:
    from manager.api.log_history import History

_NOT_UPGRADED: Final = "the logs of removed tasks cannot be read until all managers are upgraded"
_SINCE_THE_EPOCH_NS: Final = NANOSECONDS
"""Only a read with a start time includes removed tasks, and 0 means none."""
_TASK_ID: Final = r"[0-9a-z]{12,25}"


class Logs:
    """The handlers of ``…/logs``."""

    def __init__(self, node: SwarmNode, clock: Clock, removed: RemovedTaskCache) -> None:
        self._node, self._clock, self._removed = node, clock, removed

    async def of_service(self, request: web.Request) -> web.StreamResponse:
        """``GET /services/{id}/logs``: all tasks; with ``follow`` also future ones."""
        options, manager = log_options(request), _with_leader(self._node)
        reference = request.match_info["id"]
        service = state_of(self._node, request).find_service(reference)
        run = _run_of(request, service, manager.store.state, options)
        # swarmctl and the dashboard, which send `history`, have always replaced a name by its id.
        is_by_name = wants_history(request) or not service.id.startswith(reference)
        is_by_name |= reference == service.spec.name
        is_exact = flag(request, "exact") or not is_by_name
        wanted = _Wanted(service_id=service.id, run=run, is_exact=is_exact)
        output = await self._begin(request, options, manager, service.spec.task_template)
        return await self._answer(request, manager, output, wanted)

    async def of_task(self, request: web.Request) -> web.StreamResponse:
        """``GET /tasks/{id}/logs``: of a task, or of all tasks of a slot (``web.1``)."""
        options, manager = log_options(request), _with_leader(self._node)
        reference, state = request.match_info["id"], state_of(self._node, request)
        name, _, slot = reference.partition(".")
        service = state.service_named(name) if options.since_ns and slot.isdecimal() else None
        if service is not None and not state.tasks_of_slot(reference):  # scaled down, or asleep
            output = await self._begin(request, options, manager, service.spec.task_template)
            wanted = _Wanted(service_id=service.id, slot=reference)
            return await self._answer(request, manager, output, wanted)
        task = await self._find_task(request, manager, state)
        if task.id not in state.tasks and not options.since_ns:
            options = replace(options, since_ns=_SINCE_THE_EPOCH_NS)
        output = await self._begin(request, options, manager, task.spec)
        if task in state.tasks_of_slot(reference):
            wanted = _Wanted(service_id=task.service_id, slot=reference)
        else:
            wanted = _Wanted(service_id=task.service_id, task_id=task.id, node_id=task.node_id)
        return await self._answer(request, manager, output, wanted)

    async def _find_task(self, request: web.Request, manager: RunningManager, state: State) -> Task:
        """Only an administrator may read a task whose service is unknown."""
        try:
            return find_task(request, state, self._removed)
        except NotFoundError:
            reference = request.match_info["id"]
            may_search = caller_of(request).is_admin and wants_history(request)
            if may_search and re.fullmatch(_TASK_ID, reference):
                from manager.api.log_history import search_task  # noqa: PLC0415 - rarely needed

                if task := await search_task(manager, reference, self._clock.now()):
                    return task
            raise

    async def _begin(
        self, request: web.Request, options: LogOptions, manager: RunningManager, spec: TaskSpec
    ) -> "_Output":
        has_tty = spec.container_spec is not None and spec.container_spec.tty
        response = await LogResponse.begin(request, options, tty=has_tty)
        shows = not hides_values(request)
        return _Output(response, options, manager, self._removed, shows_attributes=shows)

    async def _answer(
        self, request: web.Request, manager: RunningManager, output: "_Output", wanted: "_Wanted"
    ) -> web.StreamResponse:
        async def work() -> None:
            state, options = manager.store.state, output.options
            gone = wanted.gone(state, with_history=wants_history(request))
            follower = _Follower(manager, wanted, output, self._clock) if options.follow else None
            is_admin = caller_of(request).is_admin
            is_readable = wanted.service_id in state.services or (is_admin and wanted.task_id)
            wants_removed = bool(options.since_ns and options.tail)
            keeps_removed = is_enabled(state.cluster(), PROTECTION)
            try:
                if wants_removed and is_readable and keeps_removed:
                    history, gaps = self._history(manager, output, wanted, is_admin=is_admin)
                    accept = follower.after_history() if follower else lambda _: True
                    await history.copy(wanted.tasks(state), gone, gaps, accept)
                    if follower is None:
                        return
                else:
                    for task, why in gone:
                        may_be_kept = keeps_removed and why == DELETED
                        await output.put_gone(task, NOT_ASKED if may_be_kept else why)
                    if wants_removed and _has_earlier_manager(state):
                        # As a line of a task: the docker CLI refuses one without.
                        for task_id in wanted.tasks(state)[:1]:
                            await output.put(
                                warning_line(task_id, _NOT_UPGRADED, self._clock.now())
                            )
            except ConnectionResetError:
                return  # the client has left
            if follower is not None:
                await follower.run()
            else:
                await _until_leader_changes(output.copy(wanted.tasks(state), _selection(options)))

        await while_connected(request, work())
        return await output.end()

    def _history(
        self, manager: RunningManager, output: "_Output", wanted: "_Wanted", *, is_admin: bool
    ) -> "tuple[History, Sequence[Gap]]":
        """The reader of present and removed tasks, and what it cannot read."""
        from manager.api.log_history import History, Scope  # noqa: PLC0415 - only with `since`

        state, options, now = manager.store.state, output.options, self._clock.now()
        service = service_or_stub(state, wanted.service_id)
        removed, since = wanted.removed(state, service), options.since_ns / NANOSECONDS
        clone = state.clone_named(stack_of(service))
        scope = Scope(service=service, clone=clone, is_exact=wanted.is_exact, is_admin=is_admin)
        if wanted.task_id in state.tasks:
            holders = Holders(node_ids=(), gaps=())
        else:
            holders = holders_of(state, removed.key, since, now, wanted.node_id)
        removed = replace(removed, node_ids=holders.node_ids, tasks_max=holders.tasks_max)
        selection = replace(_selection(options), follow=False, removed=removed)
        history = History(manager, scope, selection, output=output, now=now)
        return history, holders.gaps


def _run_of(
    request: web.Request, service: Service, state: State, options: LogOptions
) -> Run | None:
    """The run that ``?run=`` names.

    Raises:
        NotFoundError: it is no longer stored, or its tasks are not and ``since`` is missing.
    """
    if "run" not in request.query:
        return None
    number, name = integer(request, "run"), service.spec.name
    runs = service.job_status.runs if service.job_status is not None else ()
    run = next((one for one in runs if one.number == number), None)
    if run is None:
        raise NotFoundError(f"service {name} has no run {number}")
    if run.task_id and run.task_id not in state.tasks and not options.since_ns:
        raise NotFoundError(
            f"the logs of run {number} of service {name} have been removed",
            hint="its node may still have them: add `--since 168h`; "
            "`swarmctl swarm update --task-history-limit N` keeps the logs of N runs",
        )
    return run


def _has_earlier_manager(state: State) -> bool:
    managers = (node for node in state.nodes.values() if node.spec.role is Role.MANAGER)
    return any(found and PROTECTION not in found for found in map(reported_features, managers))


def _with_leader(node: SwarmNode) -> RunningManager:
    """This node's manager, if there is a leader: agents with logs are connected to the leader.

    Raises:
        NoLeaderError: none does.
    """
    manager = manager_of(node)
    if not has_leader(manager.managers()):
        raise NoLeaderError
    return manager


async def _until_leader_changes(work: Coroutine[Any, Any, None]) -> None:
    """Runs until the leader changes: the client was notified and must ask again."""
    try:
        await run_isolated(work)
    except* NotLeaderError:
        pass


class _Output:
    """Writes log lines to the client, one at a time, at the speed at which the client reads."""

    def __init__(
        self,
        response: LogResponse,
        options: LogOptions,
        manager: RunningManager,
        removed: RemovedTaskCache,
        *,
        shows_attributes: bool,
    ) -> None:
        self.options = options
        self._response, self._reader, self._state = response, manager.logs, manager.store.state
        self._removed = removed
        self._shows_attributes = shows_attributes
        """The log option ``env`` puts environment values into them."""
        self._one_at_a_time = asyncio.Lock()

    async def copy(
        self,
        task_ids: Sequence[str],
        selection: LogSelection,
        accept: Callable[[LogLine], bool] = lambda _: True,
    ) -> None:
        """Copies the log lines of tasks that ``accept`` accepts to the client; reports missing ones in the stream.

        Raises:
            NotLeaderError: another manager leads now; the client was told, unless it follows.
            NoLeaderError: no manager leads, and the client follows.
        """
        if not task_ids:
            return
        asked = self.stored(task_ids)
        try:
            async with aclosing(self._reader.read(task_ids, selection)) as lines:
                async for line in lines:
                    # An accepted line counts as delivered, and a leader change cancels the wait for the lock.
                    async with self._one_at_a_time:
                        if is_warning(line) or accept(line):
                            await self.put_received(line, asked)
        except ConnectionResetError:
            return  # the client has left, and ``while_connected`` ends everything else
        except SwarmdError as error:
            if selection.follow and isinstance(error, NotLeaderError | NoLeaderError):
                raise
            await self.fault(str(error))
            if isinstance(error, NotLeaderError):
                raise

    def stored(self, task_ids: Iterable[str]) -> dict[str, Task]:
        """These tasks as they are now: one may be deleted before its last line is written."""
        tasks = self._state.tasks
        return {task_id: tasks[task_id] for task_id in task_ids if task_id in tasks}

    async def fault(self, reason: str) -> None:
        """Tells the client that lines are missing; it stops reading then."""
        async with self._one_at_a_time:
            await self._response.fault(reason)

    async def put_gone(self, task: Task, why: bytes) -> None:
        """Reports that a task's log is gone, with the lines of it that the failure history has."""
        failure = failure_of(self._state, task)
        for line in in_place_of_log(task, why, failure, _selection(self.options)):
            await self.put(line, task)

    async def warn(self, reason: str, now: float) -> None:
        """Tells the client within the stream what delays it."""
        async with self._one_at_a_time:
            line = f"{INCOMPLETE}: {reason}\n".encode()
            await self._response.line("stderr", in_nanoseconds(now), line)

    async def end(self) -> web.StreamResponse:
        return await self._response.end()

    async def put_received(self, line: LogLine, asked: Mapping[str, Task]) -> None:
        """Writes a line that a node has sent for a present task."""
        # A node could name a task that the client may not see.
        task = asked.get(line.task_id)
        if task is not None and line.data == CONTAINER_REMOVED:
            await self.put_gone(self._state.tasks.get(task.id, task), line.data)
        else:
            await self.put(line, task)

    async def put(self, line: LogLine, task: Task | None = None) -> None:
        """Writes a line; ``task`` is needed if the store does not have it."""
        if task is not None and self.options.since_ns:
            self._removed.note(task)
        details = self._details(line, task) if self.options.details else None
        await self._response.line(line.stream, line.moment_ns, line.data, details)

    def _details(self, line: LogLine, task: Task | None) -> dict[str, str]:
        task = task or self._state.tasks.get(line.task_id)
        return {
            **(line.attributes if self._shows_attributes else {}),
            "com.docker.swarm.node.id": task.node_id if task is not None else "",
            "com.docker.swarm.service.id": task.service_id if task is not None else "",
            "com.docker.swarm.task.id": line.task_id,
        }


@dataclass(frozen=True, slots=True, kw_only=True)
class _Wanted:
    """Whose logs are read: of a whole service, of one slot, or of one task."""

    service_id: str
    slot: str = ""
    """As in ``web.1``; of a global service ``web.NODE``."""
    task_id: str = ""
    node_id: str = ""
    """Of that task."""
    run: Run | None = None
    is_exact: bool = False
    """Without earlier services of the same name."""

    def removed(self, state: State, service: Service) -> RemovedTasks:
        """The same among the removed tasks."""
        of_slot = state.tasks_of_slot(self.slot)
        return RemovedTasks(
            key=log_key(service.spec.name, service.spec.labels)
            if service.id in state.services
            else "",
            slot=slot_name(of_slot[0]) if of_slot else self.slot.partition(".")[2],
            task_id=self.task_id,
            run=self.run.number if self.run else None,
            service_id=service.id,
            since_version=self.run.since_version if self.run else 0,
        )

    def tasks(self, state: State) -> list[str]:
        """The tasks on a node of the swarm: the others have no logs."""
        return [task.id for task in self._stored(state) if task.node_id in state.nodes]

    def gone(self, state: State, *, with_history: bool) -> list[tuple[Task, bytes]]:
        """The tasks whose logs are known to be gone, each with the notice that says why."""
        stored = self._stored(state)
        found = [
            (task, _why_gone(state, task))
            for task in stored
            if task.node_id not in state.nodes and task.status.container_status is not None
        ]
        if not with_history or self.run is not None:
            return found
        slots = {*map(slot_name, stored)}
        deleted = [
            task
            for task in deleted_tasks(state, self.service_id)
            if self.task_id in ("", task.id) and (not self.slot or slot_name(task) in slots)
        ]
        had_log = (task for task in deleted if task.status.state is not TaskState.REJECTED)
        return [(task, _why_gone(state, task)) for task in had_log] + found

    def _stored(self, state: State) -> list[Task]:
        if self.task_id:
            found = [state.tasks[self.task_id]] if self.task_id in state.tasks else []
        elif self.slot:
            found = state.tasks_of_slot(self.slot)
        else:
            found = list(state.tasks_of_service(self.service_id))
        if self.run is not None:
            found = [task for task in found if is_of_run(task, self.run)]
        return found


def _why_gone(state: State, task: Task) -> bytes:
    if task.node_id in state.nodes:
        return DELETED
    return node_removed(removed_name(state.cluster(), task.node_id))


class _Follower:
    """Copies the logs of present and future tasks until their service is deleted, whoever leads."""

    def __init__(
        self, manager: RunningManager, wanted: _Wanted, output: _Output, clock: Clock
    ) -> None:
        self._manager, self._wanted, self._output, self._clock = manager, wanted, output, clock
        self._selection = _selection(output.options)
        state, now_ns = manager.store.state, in_nanoseconds(manager.store.now())
        self._positions = Positions(
            wanted.tasks(state),
            self._selection.since_ns,
            now_ns,
            self._selection.tail,
            lambda task_id: state.time.offset_of(state.tasks[task_id].node_id),
        )
        self._resumes = False

    def after_history(self) -> Callable[[LogLine], bool]:
        """Has ``run`` resume behind the lines that the result has accepted; a task without any begins at ``since``."""
        present, selection = self._wanted.tasks(self._manager.store.state), self._selection
        self._positions = Positions(present, selection.since_ns, 0, selection.tail)
        self._resumes = True
        return self._positions.accept

    async def run(self) -> None:
        """Follows; after a change of the leader it goes on where it was interrupted."""
        present = self._wanted.tasks(self._manager.store.state)
        reads = self._resumed() if self._resumes else [(present, self._selection)]
        while True:
            try:
                await run_isolated(self._until_leader_changes(reads))
            except* (NotLeaderError, NoLeaderError):
                pass
            else:
                return
            await self._until_there_is_a_leader()
            reads = self._resumed()

    def _resumed(self) -> list[tuple[Sequence[str], LogSelection]]:
        present = self._wanted.tasks(self._manager.store.state)
        return [
            (ids, replace(self._selection, tail=-1, since_ns=since_ns))
            for ids, since_ns in self._positions.resume(present)
        ]

    async def _until_there_is_a_leader(self) -> None:
        attempts = 0
        while attempts == 0 or not has_leader(self._manager.managers()):
            attempts += 1
            if attempts == TOLD_AFTER_ATTEMPTS:
                await self._output.warn(str(NoLeaderError()), self._clock.now())
            await self._clock.sleep(RETRY_SECONDS)

    async def _until_leader_changes(
        self, reads: Iterable[tuple[Sequence[str], LogSelection]]
    ) -> None:
        store = self._manager.store
        known: set[str] = set()
        async with store.watch() as watch, asyncio.TaskGroup() as copies:
            for task_ids, selection in reads:
                known |= set(task_ids)
                copies.create_task(self._copy(task_ids, selection))
            while not self._wanted.task_id and self._wanted.service_id in store.state.services:
                try:
                    if not _concerns(await anext(watch), self._wanted.service_id):
                        continue
                except WatchLaggedError:
                    pass  # the state is read below
                present = self._wanted.tasks(store.state)
                for task_id in present:
                    if task_id not in known:
                        copies.create_task(self._copy([task_id], replace(self._selection, tail=-1)))
                known = set(present)

    async def _copy(self, task_ids: Sequence[str], selection: LogSelection) -> None:
        await self._output.copy(task_ids, selection, self._positions.accept)


def _concerns(committed: Committed, service_id: str) -> bool:
    changed = (item.new or item.old for item in committed.changed)
    return any(
        item.id == service_id or (isinstance(item, Task) and item.service_id == service_id)
        for item in changed
        if item is not None
    )


def _selection(options: LogOptions) -> LogSelection:
    return LogSelection(
        follow=options.follow,
        stdout=options.stdout,
        stderr=options.stderr,
        since_ns=options.since_ns,
        until_ns=options.until_ns,
        tail=options.tail,
        details=options.details,
    )
