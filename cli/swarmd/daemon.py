"""The daemon: creates worker, swarm node and API listeners, and starts and stops them in order."""

import asyncio
import contextlib
import logging
import os
import signal
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from cli.swarmd.applications import Applications
from cli.swarmd.listeners import Listeners
from cli.swarmd.local_api import LocalApi
from cli.swarmd.node.member import MemberDependencies
from cli.swarmd.node.snapshot_schedule import SnapshotSchedule
from cli.swarmd.node.swarm_node import SwarmNode
from cli.swarmd.options import RELOADABLE, Options, parse_arguments
from cli.swarmd.pidfile import PidFile
from cli.swarmd.service_manager import READY, STOPPING, ServiceManager, unix_sockets
from common.engine_api.endpoints import lazily
from common.errors import SwarmdError
from common.events import EventLog
from common.ids import system_random
from common.model.engine_json import CALENDAR
from common.services.disconnect import grantor_of
from common.system.clock import SystemClock
from common.system.heap import trimmed_heap
from common.system.log import set_up_logging
from common.text.numbers import seconds
from common.version import VERSION
from manager.api.monitoring import Monitoring
from manager.security.audit.log import AuditLog
from worker.images.sharing.rate import bytes_per_second
from worker.node import WorkerNode
from worker.parts.description import host_addresses
from worker.parts.options import WorkerOptions
from worker.runtime.userns_remap import remap_of

STOP_SECONDS_MAX = 30.0
"""Timeout of an orderly shutdown; after it swarmd exits at once. Containers keep running either way."""
STOP_LATE_STATUS = 75
"""EX_TEMPFAIL of sysexits(3)."""
EXTENSION_WAIT_SECONDS_MAX = 5.0
"""How long an exit waits for longer leases: there may be no leader."""
_POLL_SECONDS = 0.05
log = logging.getLogger("swarmd")


class Daemon:
    """The daemon process."""

    def __init__(self, options: Options, arguments: Sequence[str], config_file: Path) -> None:
        self._options, self._arguments, self._config_file = options, arguments, config_file
        self._clock, self._rng = SystemClock(), system_random()
        self._events = EventLog(self._clock)
        self._stop = asyncio.Event()
        self._worker: WorkerNode | None = None
        self._node: SwarmNode | None = None
        self._service_manager = ServiceManager()

    async def run(self) -> None:
        """Starts everything, waits for SIGTERM or SIGINT, stops everything.

        If a part fails, its task group cancels this task, and everything is stopped: the daemon never runs partly.

        Raises:
            SwarmdError: a part cannot be started; the others are stopped again.
            BaseExceptionGroup: the errors of parts that failed later.
        """
        lock = PidFile(self._options.exec_root / "swarmd.pid")
        lock.take()
        try:
            async with contextlib.AsyncExitStack() as stack:
                self._add_signal_handlers()
                try:
                    if await self._start(stack):
                        log.info(
                            "swarmd is ready",
                            extra={"version": VERSION, "api": " ".join(self._options.listeners)},
                        )
                        self._service_manager.notify(READY)
                    await self._stop.wait()
                    await self._extend_leases()
                    await self._prepare_shutdown()
                finally:
                    self._on_shutdown()
        finally:
            lock.release()

    async def _start(self, stack: contextlib.AsyncExitStack) -> bool:
        """Starts the parts bottom-up; the stack stops them in reverse. False if a signal arrived meanwhile."""
        options = self._options
        worker = await stack.enter_async_context(
            WorkerNode(_worker_options(options), self._events, self._clock, self._rng)
        )
        self._worker = worker
        if self._stop.is_set():
            return False
        audit = AuditLog(options.data_root / "audit", self._clock)
        audit.on_fault = worker.description.show_audit_fault
        await stack.enter_async_context(audit.running())
        api = LocalApi()
        node = SwarmNode(
            MemberDependencies(
                data_root=options.data_root,
                worker=worker,
                api=api,
                share_port=options.share_port,
                snapshots=SnapshotSchedule(
                    interval_seconds=seconds(options.snapshot_interval),
                    kept=options.snapshot_retention,
                ),
                addresses=host_addresses,
                events=self._events,
                clock=self._clock,
                rng=self._rng,
            )
        )
        # Before the node starts its tasks, which inherit it.
        CALENDAR.set(
            lambda at: node.manager.store.state.time.to_calendar(at) if node.manager else at
        )
        self._node = await stack.enter_async_context(node)
        if self._stop.is_set():
            return False
        applications = Applications(node, worker.api, self._events, audit, self._clock, self._rng)
        api.applications.set_result(applications)
        application = applications.unrestricted(has_tls=bool(options.tlscacert))
        listeners = Listeners(application, options, api, unix_sockets())
        await stack.enter_async_context(listeners)
        if options.metrics_addr:
            from cli.swarmd.metrics_listener import metrics_listener  # noqa: PLC0415 - only if it is set

            monitoring = Monitoring(node, worker.api, self._clock)
            handler = lazily(lambda: monitoring.metrics).of_this_node
            await stack.enter_async_context(metrics_listener(options.metrics_addr, handler))
        self._events.on_event = await stack.enter_async_context(trimmed_heap(self._clock))
        return True

    async def _extend_leases(self) -> None:
        """Obtains longer leases for the protected tasks that a slow restart would stop."""
        if self._worker is None or not self._awaits_extension(self._worker):
            return
        self._worker.description.ask_for_longer_leases()
        deadline = self._clock.monotonic() + EXTENSION_WAIT_SECONDS_MAX
        while self._awaits_extension(self._worker):
            if self._clock.monotonic() >= deadline:
                log.warning("exiting without longer leases: a slow restart stops protected tasks")
                return
            await self._clock.sleep(_POLL_SECONDS)

    def _awaits_extension(self, worker: WorkerNode) -> bool:
        node = self._node
        if node is None or node.manager is None:
            return worker.agent.awaits_extension()
        state = node.manager.store.state
        if not any(service.protection for service in state.services.values()):
            return False
        from manager.orchestrator import task_leases  # noqa: PLC0415 - only with protection

        # Other managers may be exiting too, and only their announcements together show that the quorum will be lost.
        own = state.nodes.get(node.node_id)
        is_unannounced = own is not None and not own.description.is_exiting
        # The announcement also distinguishes a locked source, whose tasks keep writing, from a dead one.
        cluster = state.cluster()
        has_autolock = cluster is not None and cluster.spec.encryption_config.auto_lock_managers
        locks_source = has_autolock and bool(worker.standbys_of_own_volumes())
        if is_unannounced and (locks_source or any(map(grantor_of, state.tasks.values()))):
            return True
        return any(task_leases.awaited_extensions(state, node.node_id))

    async def _prepare_shutdown(self) -> None:
        """While all parts still run: this node may be the leader. A known restart is not delayed."""
        if (worker := self._worker) is None:
            return
        has_routed_tasks = worker.agent.can_withdraw_routed_tasks()
        if not (has_routed_tasks or worker.standbys_of_own_volumes()):
            return
        is_shutdown = await self._service_manager.is_host_shutting_down()
        # Before the last sync: their requests may need a database that it stops.
        if is_shutdown and has_routed_tasks:
            from worker.agent.last_requests import SECONDS_MAX  # noqa: PLC0415 - rarely needed

            log.info("the host shuts down: stopping the tasks with routes")
            self._service_manager.extend_timeout(SECONDS_MAX + 2 * STOP_SECONDS_MAX)
            await worker.agent.stop_routed_tasks()
        if is_shutdown is False or not worker.standbys_of_own_volumes():
            return
        if is_shutdown:
            from worker.agent.last_sync import SHUTDOWN_SECONDS_MAX  # noqa: PLC0415 - rarely needed

            log.info("the host shuts down: stopping the writers of volumes with a standby")
            self._service_manager.extend_timeout(SHUTDOWN_SECONDS_MAX + 2 * STOP_SECONDS_MAX)
        await worker.agent.sync_before_exit(
            worker.standbys_of_own_volumes, is_shutdown=bool(is_shutdown)
        )

    def _on_shutdown(self) -> None:
        log.info("swarmd stops")
        self._service_manager.notify(STOPPING)
        asyncio.get_running_loop().call_later(STOP_SECONDS_MAX, _exit_now)

    def _add_signal_handlers(self) -> None:
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stop.set)
        loop.add_signal_handler(signal.SIGHUP, self._reload)

    def _reload(self) -> None:
        """Reloads the settings, and applies those in ``RELOADABLE``."""
        try:
            fresh, _ = parse_arguments(self._arguments)
        except SwarmdError as error:
            log.error("cannot reload the settings", extra={"reason": error})  # noqa: TRY400 - the message says it all
            return
        for name in Options.__dataclass_fields__:
            if getattr(fresh, name) != getattr(self._options, name) and name not in RELOADABLE:
                log.warning(
                    "this setting takes effect after a restart",
                    extra={"setting": name.replace("_", "-")},
                )
        set_up_logging(fresh.log_level)
        if self._worker is not None:
            self._worker.description.redescribe(fresh.labels, fresh.generic_resources)
            self._worker.images.collector.policy = fresh.image_gc
        self._options = replace(
            self._options, **{name: getattr(fresh, name) for name in RELOADABLE}
        )
        log.info(
            "settings reloaded",
            extra={"log_level": fresh.log_level, "label": ",".join(fresh.label)},
        )


def _exit_now() -> None:
    log.critical("shutdown timed out: exiting immediately")
    logging.shutdown()
    os._exit(STOP_LATE_STATUS)


def _worker_options(options: Options) -> WorkerOptions:
    return WorkerOptions(
        data_root=options.data_root,
        exec_root=options.exec_root,
        cgroup_parent=options.cgroup_parent,
        default_runtime=options.default_runtime,
        bridge=options.bridge,
        routes_for_others=options.ip_forward_no_drop,
        changes_firewalls=options.iptables,
        pools=options.default_address_pool,
        labels=options.labels,
        generic_resources=options.generic_resources,
        cdi_directories=options.cdi_spec_dir,
        registries=options.registries,
        tracks_changes=options.change_tracking,
        build_cache_size=options.build_cache_size,
        image_gc=options.image_gc,
        share_rate=bytes_per_second(options.share_rate),
        remap=remap_of(options.userns_remap),
        version=VERSION,
    )
