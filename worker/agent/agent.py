"""The agent of one node: runs the tasks that a manager last assigned, with or without a connection to a manager."""

import asyncio
import logging
import random  # noqa: TID251 - only named as a type
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Final, Never

from common.aio.doorbell import Doorbell
from common.aio.write_retry import WriteRetry
from common.errors import SwarmdError
from common.ids import id_source
from common.model.node import NodeDescription
from common.model.task import Task, TaskState, TaskStatus
from common.protocol.network_records import EndpointRecord, Record, endpoint_key
from common.routes.labels import routed_ports
from common.services.service_volumes import writes_to
from common.system.boot_mark import BootMark
from common.system.clock import BootClock, Clock, SystemBootClock
from common.system.clock_reading import read_clocks
from common.system.lag import Lag
from worker.agent.assignments import AssignmentSet, reconcile
from worker.agent.dataplane_sync import DataplaneSync, NoDataplane
from worker.agent.exclusion import Exclusion, ResourceUser
from worker.agent.image_requests import ImageRequests, NoImages
from worker.agent.image_volumes import with_image_volumes
from worker.agent.interfaces import (
    AssignmentHandler,
    Connections,
    ContainerRemovedError,
    Containers,
    Dataplane,
    Images,
    PublishedPorts,
)
from worker.agent.lease import LATE_SECONDS, LOOK_SECONDS, NEVER, Lease, lease_file
from worker.agent.network_attachments import (
    AttachmentReports,
    NetworkAttachments,
    attached_tasks,
    is_attachment_task,
)
from worker.agent.port_table import PortTable
from worker.agent.reporter import Reporter
from worker.agent.secrets_and_configs import SecretsAndConfigs
from worker.agent.session import Connect, SessionDependencies, SessionLoop
from worker.agent.state_file import StateFile
from worker.agent.task_machine import is_container_gone, is_final, may_have_run
from worker.agent.task_runner import TaskDependencies, TaskRunner
from worker.containers.record import Container
from worker.task_logs.keeper import TaskLogs

if TYPE_CHECKING:
    from worker.agent.paired_tasks import PairedTasks

TURN_SECONDS: Final = 0.01
"""How long tasks and records are restored or applied before the event loop's other tasks run."""
STEPS_PER_TURN_MAX: Final = 100
"""Also bounds the runners that start in one iteration of the event loop."""
REFUSAL_SECONDS: Final = 1.0
"""How long a writer that is assigned during a shutdown takes to end: managers of 0.3.0 assign the next at once."""
_log = logging.getLogger(__name__)


async def _inline(work: Callable[[], None]) -> None:
    work()


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentDependencies:
    """The parts of the worker that the agent uses."""

    containers: Containers
    images: Images
    ports: PublishedPorts
    describe: Callable[[], NodeDescription]
    identify: Callable[[], NodeDescription]
    """Cheaper than ``describe``: only what the templates of tasks can name."""
    description_changed: Doorbell
    """Rung when the description must be sent to the managers at once."""
    state_path: Path
    """The file where assignments are kept: ``<data-root>/agent/assignments``; the lease is beside it."""
    exec_root: Path | None = None
    clock: Clock
    rng: random.Random
    boot_clock: BootClock = field(default_factory=SystemBootClock)
    dataplane: Dataplane = field(default_factory=NoDataplane)
    attachments: NetworkAttachments | None = None
    """Requests attachments for containers that belong to no task; it outlives the agent."""
    image_requests: ImageRequests | None = None
    """Asks the managers about images; it outlives the agent."""
    connections: Connections | None = None
    """Waits for client connections to a task to end; None: connections are not waited for."""
    handlers: Sequence[AssignmentHandler] = ()
    """Of the assignment kinds other than tasks; the caller runs them."""
    lag: Lag = field(default_factory=Lag)
    """Measured while the agent runs."""
    run_blocking: Callable[[Callable[[], None]], Awaitable[None]] = _inline
    """For the write after each heartbeat: a busy or frozen disk must not hold up the next one."""
    task_logs: TaskLogs | None = None
    """None: the log of a task is removed with it."""
    directories_of: Callable[[Task], Sequence[Path]] = lambda _: ()
    """A directory on each file system that a task writes to."""


class Agent:
    """Runs this node's tasks. Cancelling ``run`` leaves every container running; the next agent adopts them."""

    def __init__(self, node_id: str, connect: Connect, deps: AgentDependencies) -> None:
        self._deps = deps
        self._write_retry = WriteRetry("the agent's state file", deps.clock)
        self._state_file = StateFile(deps.state_path, self._write_retry.failed)
        self._records: Mapping[str, Record] = {}
        self._lease = Lease(lease_file(deps.state_path), deps.boot_clock, deps.exec_root)
        self._lease.before_renewal = self._stop_expired_tasks
        self._lease.tasks = lambda: (one.task for one in self._runners.values() if one.is_leased)
        self._limits: Mapping[str, tuple[float, float]] = {}
        self._leased = asyncio.Event()  # some task must stop when no manager answers for some time
        self._has_unsaved_contact = asyncio.Event()
        self._table = PortTable(deps.ports, deps.clock)
        self._reporter = Reporter(partial(with_image_volumes, deps.containers.get))
        self._dataplane_sync = DataplaneSync(deps.dataplane, deps.clock)
        self._attachments = deps.attachments or NetworkAttachments(deps.clock, id_source(deps.rng))
        self._attachment_reports = AttachmentReports(self._reporter, deps.clock)
        self._runners: dict[str, TaskRunner] = {}
        self._running: asyncio.TaskGroup | None = None
        self._sessions: SessionLoop | None = None
        self._paired: PairedTasks | None = None
        self._applied_session: int | None = None
        """The number of the last session whose assignments all runners have got."""
        self._secrets_and_configs = SecretsAndConfigs()
        self._is_first_since_boot = False
        self._closed_volumes: Collection[str] = ()
        """The host shuts down, and no task may write to these any more."""
        self._knows_all = False
        """A manager has sent a full set: a container without a runner is a stray."""
        self._assigned: Mapping[str, Task] = {}
        self._present: dict[str, Container] = {}
        """By task id, the containers of tasks that may have yet to get their runner."""
        self._backlog: Iterator[None] = iter(())
        """The steps that are left to apply the latest assignment set."""
        self._has_backlog, self._backlog_done = asyncio.Event(), asyncio.Event()
        self._task_deps = TaskDependencies(
            node_id=node_id,
            describe=deps.identify,
            containers=deps.containers,
            images=deps.images,
            table=self._table,
            state_file=self._state_file,
            lease=self._lease,
            dataplane_sync=self._dataplane_sync,
            exclusion=Exclusion(self._user_of),
            connections=deps.connections,
            secrets_and_configs=lambda: self._secrets_and_configs,
            report=self._reporter.put,
            clock=deps.clock,
            rng=deps.rng,
            created_at=self._created_at,
            task_logs=deps.task_logs,
            directories_of=deps.directories_of,
        )
        self._session_deps = SessionDependencies(
            read_clocks=lambda: read_clocks(deps.clock, deps.boot_clock),
            node_id=node_id,
            connect=connect,
            describe=deps.describe,
            description_changed=deps.description_changed,
            containers=deps.containers,
            reporter=self._reporter,
            lease=self._lease,
            dataplane_sync=self._dataplane_sync,
            attachments=self._attachments,
            image_requests=deps.image_requests
            or ImageRequests(NoImages(), deps.clock, id_source(deps.rng)),
            clock=deps.clock,
            rng=deps.rng,
            handlers=deps.handlers,
            lag=deps.lag,
            task_logs=deps.task_logs,
        )

    async def run(self) -> Never:
        """Restores the tasks of the state file, then follows the assignments of the managers."""
        self._attachments.serve(self._dataplane_sync)
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._follow_containers())
                await asyncio.sleep(0)  # from here on every change of a container is seen
                self._running = group
                boot = BootMark(self._deps.state_path.parent)
                self._is_first_since_boot = not boot.is_current()
                restoring = self._restore(group)
                while not self._take_turn(restoring):  # noqa: ASYNC110 - works between the pauses
                    await asyncio.sleep(0)
                await asyncio.sleep(0)  # the runners save which tasks were lost with the host
                boot.renew()
                assignments = AssignmentSet(
                    tasks=self._assigned, records=self._state_file.records()
                )
                group.create_task(self._work_off_backlog())
                group.create_task(self._dataplane_sync.run())
                group.create_task(self._table.run())
                await self._send_run_limits()  # an earlier release may have set later ones
                group.create_task(self._save_contacts())
                group.create_task(self._end_leases())
                group.create_task(self._write_retry.run(self._save_refused))
                self._sessions = SessionLoop(self._session_deps, self, assignments)
                group.create_task(self._sessions.run())
        finally:
            self._attachments.serve(None)
            self._state_file.close()
        raise AssertionError("unreachable")

    def _restore(self, group: asyncio.TaskGroup) -> Iterator[None]:
        """Adopts the tasks of an earlier agent from the state file, without a manager.

        No runner starts before all exist: each must see which volumes and ports the others use.
        """
        yield from self._state_file.load()
        self._lease.load()
        remembered, records = self._state_file.tasks(), self._state_file.records()
        self._assigned = {entry.task.id: entry.task for entry in remembered}
        self._dataplane_sync.set_records(records, records.keys(), 0)
        self._present = self._containers_of_tasks()
        for present in [*self._present.values()]:  # also of tasks that are not in the state file
            self._task_deps.exclusion.add(present)
            yield
        for entry in remembered:
            task, container = entry.task, self._present.get(entry.task.id)
            runner = self._add_runner(task.id, task, entry.status, container)
            if self._is_first_since_boot and may_have_run(entry.status, container):
                runner.is_lost_with_host = True
            yield
        self._present = {}
        for runner in [*self._runners.values()]:
            group.create_task(self._run(runner))
            yield

    def _take_turn(self, steps: Iterator[None]) -> bool:
        """Takes a bounded number of steps; returns whether none is left."""
        clock = self._deps.clock
        ends = clock.monotonic() + TURN_SECONDS
        return all(
            count < STEPS_PER_TURN_MAX and clock.monotonic() < ends
            for count, _ in enumerate(steps, 1)
        )

    async def _work_off_backlog(self) -> Never:
        while True:
            await self._has_backlog.wait()
            await asyncio.sleep(0)
            self._continue_backlog()

    def _continue_backlog(self) -> None:
        if self._take_turn(self._backlog):
            self._has_backlog.clear()
            self._backlog_done.set()
        else:
            self._backlog_done.clear()
            self._has_backlog.set()

    async def _save_refused(self) -> None:
        records = self._records
        steps: Iterator[None] = chain(
            self._state_file.save_refused(), self._state_file.save_records(records)
        )
        while not self._take_turn(steps):
            await asyncio.sleep(0)
            if records is not self._records:  # the newer assignment set saves the records
                steps = self._state_file.save_refused()

    async def _save_contacts(self) -> Never:
        try:
            while True:
                await self._has_unsaved_contact.wait()
                self._has_unsaved_contact.clear()
                run = _inline if self._lease.saves_to_memory else self._deps.run_blocking
                await run(self._lease.save)
        finally:
            if self._lease.is_volatile:
                with suppress(TimeoutError):  # a disk that hangs must not hold up the exit
                    async with asyncio.timeout(LATE_SECONDS):
                        await self._deps.run_blocking(partial(self._lease.save, is_last=True))

    async def _end_leases(self) -> Never:
        """Stops the tasks whose lease has expired, and keeps the time of the last contact on disk."""
        while True:
            await self._leased.wait()
            if not self._lease.is_saved:
                self._has_unsaved_contact.set()
            self._stop_expired_tasks()
            await self._enforce_leases()
            if any(runner.is_leased for runner in self._runners.values()):
                paired = self._paired
                await self._deps.clock.sleep(paired.look_seconds() if paired else LOOK_SECONDS)
            else:
                self._leased.clear()

    async def _enforce_leases(self) -> None:
        """A container is paused, or the supervisor has its limits, at every moment."""
        is_protected = any(task and task.lease for task in self._lease.tasks())
        if not (is_protected and self._sessions and (paired := self.paired_tasks())):
            await self._send_run_limits()
            return
        resumed = await paired.pause(self._is_restarting)
        if await self._send_run_limits(resumed):
            await paired.resume(resumed)
        if paired.must_hurry():
            self._sessions.hurry.ring()

    def _is_restarting(self) -> bool:
        description = self._deps.describe()
        return description.is_exiting and not description.is_shutting_down

    def paired_tasks(self) -> "PairedTasks | None":
        """None until the tasks of the state file are restored."""
        from worker.agent.paired_tasks import PairedTasks  # noqa: PLC0415 - only with protection

        if self._paired is None and self._sessions is not None:
            lease = self._lease
            self._paired = PairedTasks(
                self._runners,
                self._deps.containers,
                lease,
                lambda: self._applied_session == lease.sessions,
            )
        return self._paired

    def _stop_expired_tasks(self) -> None:
        for runner in self._runners.values():
            if runner.is_leased and runner.has_expired:
                runner.cut_off()

    async def _send_run_limits(self, resumed: Collection[TaskRunner] = ()) -> bool:
        """The supervisor ends the tasks should this process not be there to do it. Returns whether it knows."""
        limits, enforced = {}, []
        for runner in self._runners.values():
            task = runner.task
            if task is None or not runner.is_leased or not (limit := self._lease.limits(task)):
                continue
            if (container := runner.container()) is not None:  # otherwise its start sets them
                stays_paused = runner.is_suspended and runner not in resumed
                limits[container.id] = (NEVER, NEVER) if stays_paused else limit
            if task.lease is not None and self._state_file.is_saved(task.id):
                enforced.append((runner, task.lease.number))
        try:
            if limits != self._limits:
                await self._deps.containers.let_run_until(limits)
        except (SwarmdError, OSError) as error:
            _log.warning(
                "cannot send the run limits; tasks will outlive their lease if swarmd stops: %s",
                error,
            )
            self._limits = {}  # they may have arrived
            return False
        self._limits = limits
        for runner, number in enforced:
            runner.acknowledge_lease(number)
        return True

    def awaits_extension(self) -> bool:
        """Whether a protected task has yet to get the longer lease for a restart of swarmd, or to lose its lease."""
        return any(
            (lease.seconds and not lease.is_extended)
            or runner.reported_status.acknowledged_lease != lease.number
            for runner in self._runners.values()
            if runner.is_leased and runner.task is not None and (lease := runner.task.lease)
        )

    async def _follow_containers(self) -> Never:
        async for container in self._deps.containers.changed():
            task_id = container.config.task_id
            if task_id in self._runners:
                self._runners[task_id].container_changed(container)
            elif task_id in self._assigned:
                self._present[task_id] = container
            elif task_id and self._knows_all and self._exists(container):
                self._start_runner(task_id, None, TaskStatus(), container)
            elif not task_id:
                self._attachment_reports.container_changed(container)
        raise AssertionError("the engine's event stream ended")

    def has_service(self, service_id: str) -> bool:
        """Whether a task of the service is assigned to this node."""
        tasks = (runner.task for runner in self._runners.values())
        return any(task is not None and task.service_id == service_id for task in tasks)

    def stop_writers(self, volumes: Collection[str]) -> None:
        """Stops the tasks that write to these volumes, and starts no other: the host shuts down."""
        self._closed_volumes = volumes
        for runner in filter(self._writes_to_closed_volume, self._runners.values()):
            runner.shut_down()

    @property
    def has_session(self) -> bool:
        """Whether a manager is connected."""
        return self._sessions is not None and self._sessions.is_open

    def routed_tasks(self) -> list[Task]:
        """The tasks with routes that have not ended."""
        tasks = (one.task for one in self._runners.values() if not is_final(one.status))
        return [task for task in tasks if task is not None and routed_ports(task.service_labels)]

    def ingress_endpoints(self, task: Task) -> list[EndpointRecord]:
        """What the managers tell the routers about a task; nothing once they know of its end."""
        found = (self._records.get(endpoint_key(one.network_id, task.id)) for one in task.networks)
        return [one for one in found if isinstance(one, EndpointRecord) and one.ports is not None]

    def shut_down(self, tasks: Collection[Task]) -> None:
        """Stops these tasks: the host shuts down."""
        for runner in filter(None, (self._runners.get(task.id) for task in tasks)):
            runner.shut_down()

    def is_shutting_tasks_down(self) -> bool:
        """Whether a task that was stopped for the host's shutdown is yet to end."""
        runners = (one for one in self._runners.values() if one.task is not None)
        return any(one.is_shutting_down and not is_final(one.status) for one in runners)

    def stopping_tasks(self) -> list[Task]:
        """The tasks that are to stop, and have not ended."""
        runners = (one for one in self._runners.values() if not one.is_wanted())
        return [one.task for one in runners if one.task is not None and not is_final(one.status)]

    def _writes_to_closed_volume(self, runner: TaskRunner) -> bool:
        return runner.task is not None and writes_to(runner.task, self._closed_volumes)

    def _exists(self, container: Container) -> bool:
        return self._deps.containers.get(container.id) is not None

    # ------------------------------------------------------------------------ for the session

    def assign(self, assignments: AssignmentSet) -> None:
        """Starts, changes and removes tasks to match the assignment set; many of them in several turns."""
        self._knows_all, self._assigned = assignments.is_complete, assignments.tasks
        self._records = assignments.records
        self._state_file.note_records(assignments.changed_records)
        self._dataplane_sync.set_records(
            assignments.records, assignments.changed_records, assignments.number
        )
        self._backlog = self._apply(assignments, self._lease.sessions)
        self._continue_backlog()

    def _apply(self, assignments: AssignmentSet, session: int) -> Iterator[None]:
        """Yields after each step. The next set may replace it at any of them, and plans what is left again."""
        self._present = self._containers_of_tasks()
        plan = reconcile(
            self._without_attachments(assignments),
            {task_id: runner.task for task_id, runner in self._runners.items()},
            self._present.values(),
            is_complete=assignments.is_complete,
        )
        for task in plan.change:
            runner = self._runners[task.id]
            self._state_file.save(task, runner.status)
            runner.change(task)
            if runner.is_leased:
                self._leased.set()
            yield
        for task_id in plan.forget:
            self._forget(self._runners[task_id])
            yield
        self._applied_session = session
        # Only now: a task that has yet to learn that it must stop would fail for its missing secrets.
        self._set_secrets_and_configs(assignments)
        yield from self._state_file.save_records(assignments.records)
        for task in plan.begin:
            self._state_file.save(task, task.status)
            self._start_runner(task.id, task, task.status, self._present.get(task.id))
            yield
        for container in plan.strays:
            if container.config.task_id not in self._runners:
                self._start_runner(container.config.task_id, None, TaskStatus(), container)
                yield
        self._present = {}

    def _forget(self, runner: TaskRunner) -> None:
        if runner.task is not None and runner.is_wanted():
            # Otherwise a restarted agent would want it again, and start other writers beside it.
            removed = replace(runner.task, desired_state=TaskState.REMOVE)
            self._state_file.save(removed, runner.status)
        self._reporter.forget(runner.task_id)
        runner.change(None)

    def _set_secrets_and_configs(self, assignments: AssignmentSet) -> None:
        self._secrets_and_configs = SecretsAndConfigs(
            secrets=assignments.secrets,
            configs=assignments.configs,
            is_complete=assignments.is_complete,
        )
        for runner in self._runners.values():
            if runner.has_files:  # it may have waited for some
                runner.wake()

    def _without_attachments(self, assignments: AssignmentSet) -> Mapping[str, Task]:
        """Handles the tasks that stand for network attachments, and returns the others."""
        attachments = {
            task_id: task for task_id, task in assignments.tasks.items() if is_attachment_task(task)
        }
        containers = self._deps.containers.all() if attachments else ()
        self._attachment_reports.assign(attachments, containers)
        self._attachments.assign(attachments, attached_tasks(containers))
        if not attachments:
            return assignments.tasks
        return {
            task_id: task
            for task_id, task in assignments.tasks.items()
            if task_id not in attachments
        }

    def statuses(self) -> Mapping[str, TaskStatus]:
        """The status of each task that a manager has assigned, as last seen by this agent."""
        statuses = {
            task_id: runner.reported_status
            for task_id, runner in self._runners.items()
            if runner.task is not None and runner.status.state >= TaskState.ACCEPTED
        }
        return statuses | self._attachment_reports.statuses

    async def keep_log(self, container: Container) -> None:
        """Retains the log of a task's container that swarmd removes before its task."""
        if runner := self._runners.get(container.config.task_id):
            await runner.keep_log()

    async def find_container(self, task_id: str, wait: bool) -> str | None:  # noqa: FBT001 - a plain callable
        """The container of a task; ``wait`` waits until there is one or there will be none."""
        if task_id not in self._runners and self._has_backlog.is_set():
            await self._backlog_done.wait()
        runner = self._runners.get(task_id)
        if runner is None:
            return None
        if wait:
            await runner.has_container_or_end.wait()
        container = runner.container()
        if container is None and runner.status.container_status is not None:
            raise ContainerRemovedError(runner.status.timestamp)
        return container.id if container else None

    # ---------------------------------------------------------------------------------- tasks

    def _start_runner(
        self, task_id: str, task: Task | None, status: TaskStatus, container: Container | None
    ) -> None:
        assert self._running is not None  # noqa: S101 - only reached from within run()
        self._running.create_task(self._run(self._add_runner(task_id, task, status, container)))

    def _add_runner(
        self, task_id: str, task: Task | None, status: TaskStatus, container: Container | None
    ) -> TaskRunner:
        if status.state is TaskState.ORPHANED:
            # Managers accept no report of that state, and after a rollback they wait for the task's end again.
            status = replace(status, state=TaskState.SHUTDOWN)
        runner = TaskRunner(task_id, task, status, container, self._task_deps)
        runner.is_lost_with_host = self._is_first_since_boot and is_container_gone(
            status, container
        )
        self._runners[task_id] = runner
        if runner.is_leased:
            self._leased.set()
        return runner

    async def _run(self, runner: TaskRunner) -> None:
        if self._writes_to_closed_volume(runner):
            await self._deps.clock.sleep(REFUSAL_SECONDS)
            runner.shut_down()
        await runner.run()
        del self._runners[runner.task_id]
        self._state_file.forget(runner.task_id)

    def _created_at(self, task_id: str) -> float:
        runner = self._runners.get(task_id)
        return runner.task.created_at if runner and runner.task else 0.0

    def _user_of(self, container_id: str) -> ResourceUser | None:
        """The task of a container that runs, or that its runner is about to start."""
        container = self._deps.containers.get(container_id)
        if container is None:
            return None
        task_id = container.config.task_id
        runner = self._runners.get(task_id)
        is_starting = runner is not None and runner.status.state is TaskState.STARTING
        if not (container.is_active or is_starting):
            return None
        return ResourceUser(task_id=task_id, is_wanted=runner is not None and runner.is_wanted())

    def _containers_of_tasks(self) -> dict[str, Container]:
        return {
            container.config.task_id: container
            for container in self._deps.containers.all()
            if container.config.task_id
        }
