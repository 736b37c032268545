"""``./test.sh chaos --only standby``: faults at random moments of syncs, and failovers right after them."""

import contextlib
import itertools
import random
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

from integration.chaos.standby_faults import FAULTS, Scene, cut_links, cut_power
from integration.chaos.standby_moments import ANYWHERE, FREEZE, REPLAY, TRANSFER, Moment, Moments
from integration.support.checked_databases import Database
from integration.support.host import Host
from integration.support.standby_swarm import (
    DATABASES,
    StandbySwarm,
    standby_swarm,
)

FAULTS_PER_ROUND = 10
SWARMS = 2
"""They run side by side, because most of a failover is the wait for the lease."""
MANAGERS, HOLDERS = ("m1", "m2", "m3"), ("m3", "w1", "w2")
AIMS = (ANYWHERE, ANYWHERE, TRANSFER, FREEZE, REPLAY, REPLAY)
FAULT_SECONDS_MAX = 5.0
"""About as long as the lease, and as a node takes to be marked down."""
LOSS_SECONDS_MAX = 1.0
"""Until the source is lost: usually too short for another node to get a new standby."""


def run_standby(seed: int, rounds: int) -> None:
    """Continues until ``FAULTS_PER_ROUND`` faults a round have fallen in a sync; stops at the first violation."""
    count, began = rounds * FAULTS_PER_ROUND, time.monotonic()
    print(f"==> standby: {count} faults during syncs, on {SWARMS} swarms", flush=True)
    moments: list[Moment] = []
    stop = threading.Event()

    def run_swarm(name: str) -> StandbySwarm:
        try:
            with standby_swarm(f"y{name}", MANAGERS, HOLDERS) as swarm:
                for moment in _random_faults(swarm, name, seed):
                    moments.append(moment)
                    if stop.is_set() or sum(one.is_in_sync for one in moments) >= count:
                        break
                return swarm
        finally:
            stop.set()

    with patch.object(Host, "is_forked", new=True), ThreadPoolExecutor(SWARMS) as pool:
        try:
            swarms = list(pool.map(run_swarm, "abcdefgh"[:SWARMS]))
        finally:
            stop.set()
    inside, steps = sum(one.is_in_sync for one in moments), Counter(one.step for one in moments)
    print(
        f"    {len(moments)} faults in {time.monotonic() - began:.0f} s, {inside} of them in a sync"
    )
    print("    " + ", ".join(f"{times} {step}" for step, times in steps.most_common()))
    _print_totals(swarms)


def _print_totals(swarms: list[StandbySwarm]) -> None:
    for name in (one.name for one in DATABASES):
        losses = [rows for swarm in swarms for rows in swarm.losses[name]]
        rows = sum(len(one.inserted) for swarm in swarms for one in swarm.writers[name].sessions)
        print(
            f"    {name}: {len(losses)} failovers gave up {sum(losses)} of {rows} acknowledged rows"
        )


def _random_faults(swarm: StandbySwarm, name: str, seed: int) -> Iterator[Moment]:
    """Yields the moment of each fault once it has been judged."""
    rng = random.Random()
    moments = Moments(swarm, rng)
    for number in itertools.count(1):
        rng.seed(f"{seed}:{name}:{number}")  # the timing of one fault must not affect the next
        [title] = rng.choices(list(FAULTS), [weight for weight, _, _ in FAULTS.values()])
        database, began = rng.choice(DATABASES), time.monotonic()
        loss = rng.choice(("power", "network")) if rng.random() < FAULTS[title][1] else ""
        if rng.random() < 0.5:  # otherwise the next failover may have to set one aside
            swarm.give_up_old_copies()
        moment = moments.wait(database, rng.choice(AIMS))
        outcome = inject(
            Scene.at(moment, swarm, rng), database, title, loss if moment.has_standby else ""
        )
        where = f"{database.name}, {moment.source} to {moment.target}, {moment.step}"
        print(
            f"    {name}{number}. {where}: {outcome} ({time.monotonic() - began:.0f} s)", flush=True
        )
        yield moment


def inject(scene: Scene, database: Database, title: str, loss: str) -> str:
    """Injects a fault, repairs it and checks the invariants; returns what has happened.

    With a ``loss``, the source loses its "power" or "network" before the repair, until the failover. So no sync can
    repair the standby first. A fault of the source itself simply lasts that long.
    """
    swarm, fault, text = scene.swarm, FAULTS[title][2](scene), title
    swarm.note(f"{database.name}: {title}; loss: {loss or 'none'}; {scene}")
    with contextlib.ExitStack() as until_failover:
        if loss and title.startswith("source"):
            until_failover.enter_context(fault)
            until_failover.enter_context(_lost_source(scene, ""))
        else:
            with fault:
                time.sleep(scene.rng.uniform(0, LOSS_SECONDS_MAX if loss else FAULT_SECONDS_MAX))
                if loss:
                    until_failover.enter_context(_lost_source(scene, loss))
                    text += f", source without {loss}"
        if loss:
            text += f"; failed over to {swarm.wait_for_write(database, not_on=scene.source)}"
    swarm.settle()
    return text


@contextlib.contextmanager
def _lost_source(scene: Scene, loss: str) -> Iterator[None]:
    """Keeps the source away. Without a ``loss``, the fault itself does that and repairs it."""
    swarm, cluster = scene.swarm, scene.swarm.cluster
    swarm.lost = scene.source
    with contextlib.ExitStack() as stack:
        if loss == "network":
            stack.enter_context(cut_links(cluster, scene.source, list(cluster.hosts), "both"))
        elif loss and scene.source in cluster.running:
            cut_power(scene, scene.source)
        yield
    swarm.lost = ""
    if loss and scene.source not in cluster.running:
        cluster.start(scene.source)
