"""Simulated hosts with a real leader: its dispatcher, control loops and swarm time.

Raft is one shared log. A manager that reaches a majority is elected, and rebuilds its state from that log.
"""

import asyncio
import random
from dataclasses import replace

from common.errors import NoLeaderError
from common.model.cluster import Cluster, ClusterSpec
from common.model.node import Node, NodeSpec, Role
from common.model.protection import Protection
from common.model.service import Global, PinnedImage
from common.model.stack import STACK_LABEL, Stack
from common.protocol.upgrade import DIAL_SECONDS
from manager.cluster.clock.clocks import SwarmClock
from manager.cluster.clock.keeper import TimeKeeper
from manager.dispatcher.dispatcher import Dispatcher
from manager.node import run_loops
from manager.orchestrator import transitions
from manager.raft.log import Applied
from manager.status.problems.drill.drill import Drill
from manager.status.problems.drill.survival import survival
from manager.status.problems.drill.survival_text import render_survival
from manager.store.changes import Create
from manager.store.replica import Replica
from manager.store.store import Store
from tests.simulation.drilled_swarm import Planned
from tests.simulation.twin.hosts import IMAGE, Host, Process
from tests.simulation.twin.network import Network
from tests.simulation.twin.oracle import PROTECTED, TICK_SECONDS, TWIN, Oracle
from tests.support.fake_swarm import standing

ELECTION_SECONDS = (1.0, 3.0)


class Leader(Process):
    """One leader epoch. It is also the ``Log`` of its store."""

    def __init__(self, host, swarm):
        super().__init__(host.name)
        self.name, self._swarm, self._replica = host.name, swarm, Replica()
        for index, (request_id, entry, answer) in enumerate(swarm.entries, 1):
            assert self._replica.apply(index, request_id, entry) == answer, "the managers diverge"
        state, self._rng = self._replica.state, random.Random(swarm.rng.random())
        state.note_syncs(host.daemon.sync_figures)
        self._clock = SwarmClock(state, host.name, host.clock, host.clock)
        self.store = Store(self._replica, self, self._clock, self._rng)
        self.dispatcher = Dispatcher(self.store, self._clock, self._rng)

    async def propose(self, entry, request_id):
        await asyncio.sleep(self._swarm.network.latency_seconds)
        await self.up_to_date()
        index = len(self._swarm.entries) + 1
        answer = self._replica.apply(index, request_id, entry)
        self._swarm.entries.append((request_id, entry, answer))
        return Applied(index, answer)

    async def up_to_date(self):
        if self._swarm.leader is not self:
            raise NoLeaderError

    async def begin(self):
        store, keeper = await self.store.begin_epoch(), TimeKeeper(self.store.state, self._clock)
        for item in () if store.state.cluster() else self._swarm.first_objects():
            await store.propose([Create(object=item)])
        self.dispatcher.take_clocks = keeper.take
        await keeper.begin(store)
        self.spawn(keeper.run(store))
        self.spawn(self.dispatcher.run(store))
        self.spawn(run_loops(store, self._clock, self._rng))


class TwinSwarm:
    def __init__(self, setup, features, directory):
        self.setup, self.features = setup, features
        self.rng = random.Random(f"twin swarm {setup.seed}")
        self.network = Network(self.rng.choice((0.001, 0.01, 0.04)))
        self.oracle = Oracle(asyncio.get_running_loop().time, self, setup.failover_after)
        self.managers = [name for name in setup.hosts if name.startswith("m")]
        self.hosts = {
            name: Host(name, f"192.0.2.{number}", self, directory / name)
            for number, name in enumerate(setup.hosts, 1)
        }
        self.entries = []
        self.leader = self.state = self._election = None
        self._own = Process("swarm")

    def first_objects(self):
        spec = ClusterSpec()
        encryption = replace(spec.encryption_config, auto_lock_managers=self.setup.has_autolock)
        yield Cluster(
            id="cluster", spec=replace(spec, encryption_config=encryption), features=self.features
        )
        for name in self.hosts:
            yield Node(
                id=name, spec=NodeSpec(role=Role.MANAGER if name in self.managers else Role.WORKER)
            )
        yield Stack(
            id="shop", protection=Protection(failover_after_seconds=self.setup.failover_after)
        )

    async def deploy(self):
        """Each host has a twin, so that there is one beside the database after a failover too."""
        for host in self.hosts.values():
            host.start()
        while not (
            self.state
            and self.state.nodes
            and all(node.description.hostname for node in self.state.nodes.values())
        ):
            await asyncio.sleep(1)
        store = self.leader.store
        for planned in (
            Planned("shop_db", mounts=(PROTECTED,), labels={STACK_LABEL: "shop"}, image=IMAGE),
            Planned("twin_db", mounts=(TWIN,), mode=Global(), image=IMAGE),
        ):
            service = transitions.created(planned.name, planned.spec(), store.now(), PinnedImage())
            await store.propose([Create(object=service)])
        self._own.spawn(self._write())

    async def _write(self):
        while True:
            await asyncio.sleep(TICK_SECONDS)
            for host in self.hosts.values():
                host.containers.work()
            self.oracle.tick()

    def printed_losses(self, source):
        """What ``stack protect`` would answer now; nothing if it promises no failover."""
        if not self.path_to_leader(source):
            return {}
        leader, now = self.leader.name, self.leader.store.now()
        managers = {
            name: standing("", leader=name == leader, reachable=self.reaches(leader, name))
            for name in self.managers
        }
        drill = Drill(self.state, managers, now)
        list(drill.steps([source]))
        return render_survival(self.state, survival(self.state, "shop", drill.results, now))

    def recorded_loss(self):
        """The seconds of writes that the latest failover says it has given up."""
        recoveries = sorted(
            self.state.recoveries.values(), key=lambda recovery: recovery.updated_at
        )
        failovers = [
            group.failover for item in recoveries for group in item.groups if group.failover
        ]
        return failovers[-1].fenced_at - failovers[-1].data_at if failovers else 0.0

    def reaches(self, *path):
        """Whether swarmd runs on these hosts, and each has a link to the next."""
        return all(self.hosts[name].daemon for name in path) and self.network.is_open(*path)

    def path_to_leader(self, name):
        """Directly, or relayed by another manager; None without one."""
        if self.leader is None:
            return None
        paths = ((name, via, self.leader.name) for via in (name, *self.managers))
        return next((path for path in paths if self.reaches(*path)), None)

    async def dial_leader(self, name):
        """A manager knows at once that there is no leader; a worker waits for those that it cannot reach."""
        for _ in range(round(DIAL_SECONDS)):
            await asyncio.sleep(3 * self.network.latency_seconds)
            if path := self.path_to_leader(name):
                return path
            if name in self.managers or all(
                self.network.is_open(name, key) for key in self.managers
            ):
                break
            await asyncio.sleep(1)
        raise NoLeaderError

    def connect(self, path, silence_seconds):
        near, far = self.network.connect(path, silence_seconds)
        for name in path:
            self.hosts[name].daemon.ends.append(near if name == path[0] else far)
        return near, far

    def _has_majority(self, name):
        return 2 * sum(self.reaches(name, other) for other in self.managers) > len(self.managers)

    def check_quorum(self):
        """Call it after each change of a link or a daemon."""
        if self.leader is None or not self._has_majority(self.leader.name):
            self.depose()

    def depose(self):
        if self.leader:
            self.oracle.note(f"{self.leader.name} no longer leads")
            self.leader.kill()
            self.leader = None
        if self._election is None or self._election.done():
            self._election = self._own.spawn(self._elect())

    async def _elect(self):
        await asyncio.sleep(self.rng.uniform(*ELECTION_SECONDS))
        if candidates := list(filter(self._has_majority, self.managers)):
            self.leader = Leader(self.hosts[self.rng.choice(candidates)], self)
            self.state = self.leader.store.state
            self.oracle.note(f"{self.leader.name} leads")
            self.leader.spawn(self.leader.begin())
