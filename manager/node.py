"""A manager: composes store, Raft log, dispatcher and control loops, and runs the loops while it leads."""

import asyncio
import logging
import math
import random  # noqa: TID251 - only named as a type
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Never

from common.aio.backoff import delays
from common.aio.gather import first_error
from common.aio.isolated_task import run_isolated
from common.errors import NoLeaderError, SwarmdError, UnavailableError
from common.ids import id_source
from common.images.reference import Reference
from common.model.backup import BackupSpec
from common.model.node import ManagerStatus, Reachability
from common.protocol.channel import Channel
from common.protocol.upgrade import StreamTarget
from common.system.clock import Clock
from common.system.lag import Lag
from manager.autoscaling.measurements import Measurements
from manager.cluster.clock.clocks import SwarmClock, calendar_clock
from manager.cluster.clock.keeper import TimeKeeper
from manager.cluster.control_loop import run_together
from manager.cluster.features import FeatureGate
from manager.cluster.forwarding.confirmations import ClusterConfirmations
from manager.cluster.forwarding.node_tunnel import DialBacks, NodeTunnels
from manager.cluster.forwarding.session_relay import DialManager
from manager.cluster.node_ca.root_rotation_loop import RootRotationLoop
from manager.cluster.role_manager import keep_members
from manager.cluster.traffic.nat_loop import follow_nat
from manager.control_loops import control_loops
from manager.data.backups import interfaces as backups
from manager.data.backups.driver import Work, drive_backups
from manager.dispatcher.assignments.networks import ExpectedRecords
from manager.dispatcher.dispatcher import Dispatcher
from manager.dispatcher.logbroker.broker import LogBroker
from manager.dispatcher.logbroker.remote import ClusterLogs, RemoteLogs
from manager.dispatcher.logbroker.server import BOUNDS, LOGS, PROTOCOL, reader_end
from manager.images.listing import SwarmImages
from manager.images.resolver import AskRegistry, ask_no_registry
from manager.orchestrator.views import IsPulling
from manager.raft.dependencies import RaftDependencies
from manager.raft.membership import Peer, RaftStatus
from manager.raft.replicated_log import ReplicatedLog
from manager.raft.storage.open_storage import Storage
from manager.raft.transport.links import Links
from manager.routes.tls.driver import drive_certificates
from manager.scheduler.loop import run_scheduler
from manager.services.success_gate import SuccessGate
from manager.store.confirmation import LeaderConfirmations
from manager.store.replica import Replica
from manager.store.state import State
from manager.store.store import Store

LEAD_AGAIN_SECONDS = 0.05
LEAD_AGAIN_SECONDS_MAX = 2.0
"""The backoff before the leader's loops are restarted after the log was unavailable."""

HAND_OVER_SECONDS_MAX = 2.0
"""How long a stopping manager waits for a leadership transfer."""

log = logging.getLogger("swarmd.manager")


class Manager:
    """One manager. Start its ``log``, then ``run`` it; stop its ``log`` at the end."""

    def __init__(
        self,
        storage: Storage,
        me: Peer,
        new_links: Callable[[Callable[[], RaftStatus]], Links],
        dial: DialManager,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        """``storage`` holds the Raft log.

        ``new_links`` gets a function that gives the Raft status; ``dial`` opens other streams to managers.
        """
        replica, self._rng = Replica(), rng
        self.clock = clock = SwarmClock(replica.state, me.node_id, clock)
        self._time_keeper = TimeKeeper(replica.state, self.clock)
        self.dial = dial
        self._leadership = asyncio.Event()
        self._demotion = asyncio.Event()
        self._members: tuple[Peer, ...] = ()
        self._addresses: tuple[str, ...] = ()
        self.on_removed: Callable[[], None] = lambda: None
        """Called once this manager has been removed from the Raft log."""
        self._lag = Lag()
        self.log = ReplicatedLog(
            storage,
            RaftDependencies(
                me=me,
                machine=replica,
                links=new_links(self.status),
                clock=clock,
                rng=rng,
                lag=self._lag,
                on_leadership=self._leads,
                on_members=self._members_changed,
                on_removed=self._is_removed,
            ),
        )
        self.store = Store(replica, self.log, clock, rng)
        self.store.until_clock_set = self.clock.until_set
        self.roots = RootRotationLoop(self.store, clock, self.is_member, self._notify_nodes)
        self.feature_gate = FeatureGate(self.store, self.status, clock)
        self.ask_registry: AskRegistry = ask_no_registry
        """Finds images at registries; may be set before ``run``."""
        self.restic_cache = Path("/var/cache/swarmd")
        """restic's cache directory; may be set before ``run``."""
        self.dispatcher = Dispatcher(
            self.store,
            clock,
            rng,
            self.addresses,
            self.roots.node_told,
            self._manifest_of,
            allowance=self.log.allowance_seconds,
        )
        self.dispatcher.take_clocks = self._time_keeper.take
        calendar = calendar_clock(clock, replica.state)
        self.log_broker = LogBroker(self.store, self.dispatcher, calendar, rng)
        remote = RemoteLogs(lambda: self.leader().address, self._dial_logs, id_source(rng))
        self.logs = ClusterLogs(lambda: self.leads, self.log_broker, remote)
        self.dial_backs = DialBacks(self.dispatcher, id_source(rng))
        self.tunnels = NodeTunnels(self._other_leader, self.dial_backs, dial)
        self.confirmations = ClusterConfirmations(
            self._other_leader, self.dispatcher.confirmations, dial, self.store, clock
        )

    def status(self) -> RaftStatus:
        """The Raft status.

        Raises:
            NotLeaderError: it is not running.
        """
        return self.log.status()

    async def run(self) -> Never:
        """Runs the leader's loops whenever this manager leads. The log must be started before."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self.logs.run())
            group.create_task(self._lag.measure(self.clock))
            while True:
                await self._leadership.wait()
                log.info("this manager is now the leader")
                await self._lead()
                log.warning("this manager is no longer the leader")
        raise AssertionError("it runs until it is cancelled")

    async def hand_over(self) -> None:
        """Transfers leadership before this manager stops, if that is possible in a short time."""
        if not self.log.is_leader or len(self.status().members) == 1:
            return
        try:
            async with asyncio.timeout(HAND_OVER_SECONDS_MAX):
                await self.log.transfer()
        except (SwarmdError, TimeoutError) as error:
            log.warning("leadership was not transferred", extra={"reason": error})

    # ------------------------------------------------------------------------ how it stands

    @property
    def leads(self) -> bool:
        """Whether this manager is the leader."""
        return self._leadership.is_set()

    def leader(self) -> Peer:
        """The leader as far as this manager knows.

        Raises:
            NoLeaderError: it knows of none.
        """
        leader = self.log.leader
        if leader is None:
            raise NoLeaderError
        return leader

    def _other_leader(self) -> str | None:
        return None if self.leads else self.leader().address

    def addresses(self) -> tuple[str, ...]:
        """``host:port`` of every manager as far as this manager knows."""
        members = self.log.members
        if members is not self._members:  # called at every heartbeat of every node
            self._members, self._addresses = members, tuple(peer.address for peer in members)
        return self._addresses

    def is_member(self, node_id: str) -> bool:
        """Whether a manager of that node is a member of the Raft log, as far as this manager knows."""
        return node_id in self.log.nodes()

    def other_addresses(self) -> tuple[str, ...]:
        """``host:port`` of the other managers as far as this manager knows."""
        status = self.status()
        return tuple(
            peer.address for peer in status.members if peer.member_id != status.me.member_id
        )

    def expected_records(self) -> ExpectedRecords:
        """The network records that nodes should have now."""
        return ExpectedRecords(self.store.state)

    def images(self) -> SwarmImages | None:
        """What is known of the nodes' images; None while another manager leads."""
        sharing = self.dispatcher.images
        if not self.leads:
            return None
        return SwarmImages(
            catalog=sharing.catalog, connected=sharing.connected(), is_settled=sharing.is_settled()
        )

    async def open_storage(self, state: State, spec: BackupSpec) -> backups.Storage:
        """The repositories of backup settings."""
        from manager.data.backups.storage import open_storage  # noqa: PLC0415 - only with backups

        return await open_storage(self.restic_cache, state, spec)

    def managers(self) -> Mapping[str, ManagerStatus]:
        """The status of each manager by node id, as this manager sees it."""
        return managers_of(self.status())

    # ------------------------------------------------------------------------ while it leads

    async def _lead(self) -> None:
        """Runs the leader's loops until leadership is lost."""
        async with asyncio.TaskGroup() as group:
            epoch = group.create_task(self._run_epochs())
            await self._demotion.wait()
            epoch.cancel()

    async def _run_epochs(self) -> Never:
        waits = delays(LEAD_AGAIN_SECONDS, LEAD_AGAIN_SECONDS_MAX, self._rng)
        while True:
            try:
                await run_isolated(self._epoch())
            except* UnavailableError as errors:
                log.warning(
                    "restarting the leader's control loops", extra={"reason": first_error(errors)}
                )
            await self.clock.sleep(next(waits))

    async def _epoch(self) -> Never:
        store = await self.store.begin_epoch()
        await self._time_keeper.begin(store)
        async with asyncio.TaskGroup() as group:
            group.create_task(self._time_keeper.run(store))
            group.create_task(self.dispatcher.run(store))
            group.create_task(
                run_loops(
                    store,
                    self.clock,
                    self._rng,
                    self.dispatcher.confirmations,
                    self.dispatcher.seconds_since_behind,
                    self.dispatcher.measurements,
                    is_pulling=self.dispatcher.is_pulling,
                )
            )
            group.create_task(drive_backups(store, lambda: self._backup_work(store)))
            group.create_task(
                drive_certificates(
                    store, self.clock, id_source(self._rng), self.dispatcher.confirmations
                )
            )
            group.create_task(self.roots.run(store))
            group.create_task(self.feature_gate.run(store))
            group.create_task(follow_nat(store, self.dial, self.clock))
            group.create_task(keep_members(store, self.log, self.clock))
        raise AssertionError("they run until they are cancelled")

    def _backup_work(self, store: Store) -> Work:
        from manager.data.backups.runner import Runner  # noqa: PLC0415 - only with backups
        from manager.data.backups.sources import LeaderSources  # noqa: PLC0415
        from manager.security.policy.dumps import with_readers  # noqa: PLC0415

        clock = self.clock
        sources = LeaderSources(store, lambda: self.dispatcher.images, self.dial_backs, clock)
        new_id = id_source(self._rng)
        return Runner(store, sources, self.open_storage, clock, new_id, with_readers).work

    def _notify_nodes(self, node_ids: Iterable[str]) -> None:
        self.dispatcher.notify_nodes(node_ids)

    async def _dial_logs(self, address: str) -> Channel:
        door = StreamTarget(address=address, path=LOGS, protocol=PROTOCOL)
        return reader_end(await self.dial(door, BOUNDS))

    async def _manifest_of(self, name: Reference, registry_auth: str) -> tuple[str, bytes]:
        return await self.ask_registry(name, registry_auth)

    def _members_changed(self) -> None:
        """A worker that learned of new managers only with its next heartbeat could lose the last one it knows."""
        self._notify_nodes(self.store.state.nodes)

    def _is_removed(self) -> None:
        self.on_removed()

    def _leads(self, leads: bool) -> None:  # noqa: FBT001 - the log's callback
        (self._leadership if leads else self._demotion).set()
        (self._demotion if leads else self._leadership).clear()


async def run_loops(  # noqa: PLR0913 - what the dispatcher knows beyond the store
    store: Store,
    clock: Clock,
    rng: random.Random,
    confirmations: LeaderConfirmations | None = None,
    seconds_since_behind: Callable[[], float] = lambda: math.inf,
    measurements: Measurements | None = None,
    *,
    is_pulling: IsPulling = lambda _successor, _old: False,
) -> Never:
    """Runs all control loops while this manager leads; they interact only through the store.

    With ``confirmations``, a rollout or a release succeeds only after the nodes have confirmed it.
    ``seconds_since_behind`` gives for how long the swarm has kept up with its work.
    ``measurements`` and ``is_pulling`` are the dispatcher's.
    """
    new_id, measurements = id_source(rng), measurements or Measurements(clock.monotonic)
    gate = None if confirmations is None else SuccessGate(confirmations, new_id)
    loops = control_loops(clock, seconds_since_behind, measurements, is_pulling)
    async with asyncio.TaskGroup() as group:
        group.create_task(run_together(loops, store, clock, new_id, gate))
        group.create_task(run_scheduler(store, clock))
    raise AssertionError("loops run until they are cancelled")


def managers_of(status: RaftStatus) -> Mapping[str, ManagerStatus]:
    """The status of each manager by node id, as in the API."""
    leader = status.leader.member_id if status.leader is not None else ""
    return {
        peer.node_id: ManagerStatus(
            leader=peer.member_id == leader,
            reachability=Reachability.REACHABLE
            if peer.member_id in status.reachable
            else Reachability.UNREACHABLE,
            addr=status.me.address if peer.member_id == status.me.member_id else peer.address,
        )
        for peer in status.members
    }
