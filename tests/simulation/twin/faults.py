"""The swarm and the faults of a seed."""

import asyncio
import random
from collections import Counter, defaultdict
from dataclasses import dataclass
from itertools import combinations, product

from tests.simulation.twin.oracle import Exit

THREE_MANAGERS = ("m1", "m2", "m3")
SWARMS = (
    *[THREE_MANAGERS] * 3,
    ("m1", "w1", "w2"),
    ("m1", "a1", "a2"),
    (*THREE_MANAGERS, "a1", "a2"),
)
"""The names of managers begin with m. The data starts on the first host by name, and its standby on the second."""
SECONDS = ((1, 8), (8, 22), (14, 36), (22, 45), (45, 90))
"""Around the pause, the heartbeats' grace, the fence and an extended lease."""
CLOCK_ERRORS = (60, -60, 600, -600, 365 * 86400, -365 * 86400)
OF_ONE_HOST = ("isolate", "restart", "kill", "reboot", "cut_power")
OF_THE_SWARM = (
    "cut_from_leader",
    "cut_from_standby",
    "cut_pair_off",
    "cut_all",
    "lose_quorum",
    "elect",
    "restart_all",
    "reboot_all",
    "cut_all_power",
    "set_clocks",
)


@dataclass(frozen=True)
class Fault:
    kind: str
    """A method of ``Faults``."""
    seconds: float
    victim: str = "source"
    after: float = 0.0


@dataclass(frozen=True)
class Setup:
    faults: tuple[Fault, ...]
    hosts: tuple[str, ...] = THREE_MANAGERS
    has_autolock: bool = False
    failover_after: float | None = 0.0
    seed: int = 0


def setup_of(seed):
    rng = random.Random(f"twin {seed}")
    faults = tuple(
        Fault(
            rng.choice(OF_ONE_HOST * 2 + OF_THE_SWARM),
            round(rng.uniform(*rng.choice(SECONDS)), 1),
            rng.choice(("source", "source", "source", "standby", "leader")),
            round(rng.uniform(0, 40 if number else 10), 1),
        )
        for number in range(rng.choice((1, 2, 2, 3, 3)))
    )
    failover_after = rng.choice((*[0.0] * 6, 60.0, None))
    return Setup(faults, rng.choice(SWARMS), rng.random() < 0.2, failover_after, seed)


class Faults:
    """Each lasts for its seconds, and is then repaired. Those that end swarmd on one host take turns."""

    def __init__(self, swarm):
        self._swarm, self._oracle, self._rng = swarm, swarm.oracle, swarm.rng
        self._turns = defaultdict(asyncio.Lock)

    async def inject(self, fault):
        await asyncio.sleep(fault.after)
        swarm = self._swarm
        leader = swarm.leader.name if swarm.leader else swarm.managers[0]
        victim = dict(zip(("source", "standby", "leader"), (*self._pair, leader), strict=True))[
            fault.victim
        ]
        arguments = (victim,) if fault.kind in OF_ONE_HOST else ()
        self._oracle.note(
            f"--- {fault.kind} {arguments} for {fault.seconds} s; the pair is {self._pair}"
        )
        if fault.seconds > SECONDS[1][1] and victim == self._oracle.source and arguments:
            self._oracle.printed(swarm.printed_losses(victim))
        await getattr(self, fault.kind)(fault.seconds, *arguments)
        self._oracle.note(f"--- the end of {fault.kind}")

    @property
    def _pair(self):
        source = self._oracle.source
        return source, self._oracle.standby or self._all_but(source)[0]

    def _all_but(self, *names):
        return [name for name in self._swarm.hosts if name not in names]

    async def _cut(self, seconds, links):
        cuts, network = Counter(map(frozenset, links)), self._swarm.network
        network.cuts += cuts
        self._swarm.check_quorum()
        await asyncio.sleep(seconds)
        network.cuts -= cuts
        self._swarm.check_quorum()

    async def isolate(self, seconds, name):
        await self._cut(seconds, product([name], self._all_but(name)))

    async def cut_from_leader(self, seconds):
        await self._cut(seconds, product(self._pair[:1], self._all_but(*self._pair)))

    async def cut_from_standby(self, seconds):
        await self._cut(seconds, [self._pair])

    async def cut_pair_off(self, seconds):
        await self._cut(seconds, product(self._pair, self._all_but(*self._pair)))

    async def cut_all(self, seconds):
        await self._cut(seconds, combinations(self._swarm.hosts, 2))

    async def lose_quorum(self, seconds):
        """It spares the pair as far as it can."""
        (source, standby), managers = self._pair, self._swarm.managers
        ranked = sorted(managers, key=lambda name: (name == source, name == standby))
        await asyncio.gather(
            *(self.cut_power(seconds, name) for name in ranked[: len(managers) // 2 + 1])
        )

    async def elect(self, seconds):
        for _ in range(2):
            self._swarm.depose()
            await asyncio.sleep(seconds / 4)

    async def set_clocks(self, _seconds):
        for host in self._rng.sample(list(self._swarm.hosts.values()), self._rng.randint(1, 3)):
            host.clock.error = self._rng.choice(CLOCK_ERRORS)
            self._oracle.note(f"the clock of {host.name} is wrong by {host.clock.error} s")

    async def _take_down(self, seconds, name, how):
        host = self._swarm.hosts[name]
        async with self._turns[name]:
            self._oracle.exiting(name, how)
            if how not in (Exit.KILL, Exit.POWER_CUT):
                await host.daemon.prepare_exit(is_shutdown=how is Exit.SHUTDOWN)
            self._oracle.exited(name)
            host.kill()
            if how is Exit.SHUTDOWN:
                await asyncio.sleep(0.1)  # its peers see the connections close
            if how in (Exit.SHUTDOWN, Exit.POWER_CUT):
                host.cut_power()
            await asyncio.sleep(seconds)
            self._oracle.returned(name)
            host.start()
            await asyncio.sleep(0.1)

    async def restart(self, seconds, name):
        """With autolock, the seconds last until someone unlocks it."""
        is_locked = self._swarm.setup.has_autolock and name in self._swarm.managers
        await self._take_down(seconds, name, Exit.LOCKED if is_locked else Exit.RESTART)

    async def kill(self, seconds, name):
        await self._take_down(seconds, name, Exit.KILL)

    async def reboot(self, seconds, name):
        await self._take_down(seconds, name, Exit.SHUTDOWN)

    async def cut_power(self, seconds, name):
        await self._take_down(seconds, name, Exit.POWER_CUT)

    async def _on_all(self, fault, seconds, spread):
        """The source is the last to return."""

        async def on_host(name):
            share = 1 if name == self._oracle.source else self._rng.uniform(0.1, 1)
            await asyncio.sleep(self._rng.uniform(0, spread))
            await fault(spread + seconds * share, name)

        await asyncio.gather(*map(on_host, self._swarm.hosts))

    async def restart_all(self, seconds):
        await self._on_all(self.restart, seconds, self._rng.choice((0, 5)))

    async def reboot_all(self, seconds):
        await self._on_all(self.reboot, seconds, self._rng.choice((0, 5)))

    async def cut_all_power(self, seconds):
        await self._on_all(self.cut_power, seconds, 0)
