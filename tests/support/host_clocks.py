"""Gives each host of a ``World`` its own wall clock and boot clock. Its leader keeps swarm time."""

import asyncio
from collections import defaultdict

from manager.cluster.clock.clocks import DerivedClock, SwarmClock
from manager.cluster.clock.keeper import TimeKeeper

YEAR = 365 * 86400
ERRORS = (0, 0, 60, -60, 120, -120, 600, -600, YEAR)
"""Virtual time begins too early for a clock to be further behind."""
HEARTBEAT_SECONDS = 5


class Boot:
    def __init__(self, clock, uptime):
        self._clock, self.at = clock, clock.now() - uptime

    def seconds(self):
        return self._clock.now() - self.at

    def boot_id(self):
        return f"boot at {self.at}"


class HostClocks:
    """``world.clock`` is the true time, which no host knows. They take effect with the next ``world.lead``."""

    def __init__(self, world, leader):
        self._world, self.leader = world, leader
        self.errors = world.disks.clock_errors
        self.boots = defaultdict(lambda: Boot(world.clock, 1000 * (len(self.boots) + 1)))
        self.silent = world.disks.silent
        world.host_clocks = self
        self.current = self.of(leader)

    def wall(self, host):
        clock = self._world.clock
        return DerivedClock(clock, lambda: clock.now() + self.errors[host])

    def of(self, manager):
        return SwarmClock(self._world.state, manager, self.wall(manager), self.boots[manager])

    def reboot(self, host):
        self.boots[host] = Boot(self._world.clock, 0)

    def step_some(self, rng, hosts):
        """Returns the new errors."""
        stepped = {host: rng.choice(ERRORS) for host in hosts if rng.random() < 0.5}
        self.errors.update(stepped)
        return stepped

    async def keep_stepping(self, rng, note):
        while True:
            await self._world.clock.sleep(rng.uniform(1, 120))
            note(f"  clocks are set: {self.step_some(rng, self._world.state.nodes)}")

    def true_time(self, printed):
        """The latest moment that a manager would print so, without the fraction."""
        time, now = self._world.state.time, self._world.clock.now()
        moments = (printed - period.offset_seconds for period in time.periods)
        fitting = (
            at
            for at in moments
            if at <= now and printed in (time.to_calendar(at), time.to_calendar(at + 1) - 1)
        )
        return max(fitting, default=printed)

    async def begin(self, group: asyncio.TaskGroup):
        self.current, store = self.of(self.leader), self._world.store
        keeper = TimeKeeper(store.state, self.current)
        await keeper.begin(store)
        group.create_task(keeper.run(store))
        group.create_task(self._send_heartbeats(keeper))

    async def _send_heartbeats(self, keeper):
        while True:
            for host in sorted(self._world.state.nodes.keys() - self.silent):
                keeper.take(host, self.of(host).reading())
            await self._world.clock.sleep(HEARTBEAT_SECONDS)
