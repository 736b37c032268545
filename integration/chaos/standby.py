"""``./test.sh chaos --only standby``: faults at random moments of passes, and failovers right after them."""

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
from integration.support.checked_databases import Database
from integration.support.host import Host
from integration.support.standby_swarm import (
    DATABASES,
    Json,
    StandbySwarm,
    is_postponed,
    standby_swarm,
)

FAULTS_PER_ROUND = 10
SWARMS = 2
"""They run side by side, because most of a failover is the wait for the lease."""
MANAGERS, HOLDERS = ("m1", "m2", "m3"), ("m3", "w1", "w2")
PASS_POLL_SECONDS = 0.05
FAULT_SECONDS_MAX = 5.0
"""About as long as the lease, and as a node takes to be marked down."""
LOSS_SECONDS_MAX = 2.0
"""The source is lost before another node can have got a new standby."""
IN_PASS, IN_FIRST_PASS = "in a pass", "in a first pass"
AFTER_PASS, BETWEEN_PASSES = "as a pass ended", "between passes"


def run_standby(seed: int, rounds: int) -> None:
    """Continues until ``FAULTS_PER_ROUND`` faults a round have fallen in a pass; stops at the first violation."""
    count, began = rounds * FAULTS_PER_ROUND, time.monotonic()
    print(f"==> standby: {count} faults during passes, on {SWARMS} swarms", flush=True)
    moments: list[str] = []
    stop = threading.Event()

    def run_swarm(name: str) -> StandbySwarm:
        try:
            with standby_swarm(f"y{name}", MANAGERS, HOLDERS) as swarm:
                for moment in _random_faults(swarm, name, seed):
                    moments.append(moment)
                    if stop.is_set() or sum(map(moments.count, (IN_PASS, IN_FIRST_PASS))) >= count:
                        break
                return swarm
        finally:
            stop.set()

    with patch.object(Host, "is_forked", new=True), ThreadPoolExecutor(SWARMS) as pool:
        try:
            swarms = list(pool.map(run_swarm, "abcdefgh"[:SWARMS]))
        finally:
            stop.set()
    shares = ", ".join(f"{times} {moment}" for moment, times in Counter(moments).most_common())
    print(f"    {len(moments)} faults in {time.monotonic() - began:.0f} s: {shares}")
    _print_totals(swarms)


def _print_totals(swarms: list[StandbySwarm]) -> None:
    for name in (one.name for one in DATABASES):
        losses = [rows for swarm in swarms for rows in swarm.losses[name]]
        rows = sum(len(one.inserted) for swarm in swarms for one in swarm.writers[name].sessions)
        print(
            f"    {name}: {len(losses)} failovers gave up {sum(losses)} of {rows} acknowledged rows"
        )
    print(f"    standbys renewed after a slow freeze: {sum(one.renewals for one in swarms)}")


def _random_faults(swarm: StandbySwarm, name: str, seed: int) -> Iterator[str]:
    """Yields the moment of each fault once it has been judged."""
    rng = random.Random()
    injector = Injector(swarm, rng)
    for number in itertools.count(1):
        rng.seed(f"{seed}:{name}:{number}")  # the timing of one fault must not affect the next
        [title] = rng.choices(list(FAULTS), [weight for weight, _, _ in FAULTS.values()])
        database, began = rng.choice(DATABASES), time.monotonic()
        loss = rng.choice(("power", "network")) if rng.random() < FAULTS[title][1] else ""
        if rng.random() < 0.5:  # otherwise the next failover may have to set one aside
            swarm.give_up_old_copies()
        injector.end_postponement(database)
        moment, outcome = injector.inject(database, title, loss)
        print(f"    {name}{number}. {outcome} ({time.monotonic() - began:.0f} s)", flush=True)
        yield moment


class Injector:
    """Aims faults at passes, whose usual length it learns."""

    def __init__(self, swarm: StandbySwarm, rng: random.Random) -> None:
        self._swarm, self._rng = swarm, rng
        self._pass_seconds = {one.name: 0.5 for one in DATABASES}

    def end_postponement(self, database: Database) -> None:
        """Makes sure that a pass comes soon."""
        swarm = self._swarm
        if any(map(is_postponed, swarm.wait_for("a standby", lambda: swarm.standbys(database)))):
            swarm.renew_standby(database)

    def inject(self, database: Database, title: str, loss: str) -> tuple[str, str]:
        """Injects a fault, repairs it and checks the invariants; returns its moment and a description.

        With a ``loss``, the source loses its "power" or "network" before the repair, until the failover.
        So no pass can repair the standby first.
        """
        swarm = self._swarm
        leader = swarm.cluster.leader(swarm.managers)
        moment, source, target = self._await_moment(database)
        scene = Scene(swarm=swarm, rng=self._rng, source=source, target=target, leader=leader)
        text = f"{database.name}, {source} to {target}, {moment}: {title}"
        swarm.note(f"{text}; leader: {leader}; loss: {loss or 'none'}")
        with contextlib.ExitStack() as until_failover:
            fault = FAULTS[title][2](scene)
            if loss and moment != IN_FIRST_PASS and title.startswith("source"):
                until_failover.enter_context(fault)
                until_failover.enter_context(_lost_source(scene, ""))
            else:
                with fault:
                    time.sleep(
                        self._rng.uniform(0, LOSS_SECONDS_MAX if loss else FAULT_SECONDS_MAX)
                    )
                    if loss and moment != IN_FIRST_PASS:
                        until_failover.enter_context(_lost_source(scene, loss))
                        text += f", source without {loss}"
            if swarm.lost:
                text += f"; failed over to {swarm.wait_for_write(database, not_on=source)}"
        swarm.settle()
        return moment, text

    def _await_moment(self, database: Database) -> tuple[str, str, str]:
        """Returns at a random moment of the next pass, with its source and its target."""
        swarm = self._swarm
        usual = self._pass_seconds[database.name]
        delay = self._rng.uniform(0, usual)
        earlier: list[Json] | None = None
        began = 0.0

        def look() -> tuple[str, str, str] | None:
            nonlocal earlier, began
            listed = swarm.api.get("/swarmd/volumes", name=database.volume)
            standbys = listed.get("Standbys", [])
            sources = [one["Node"] for one in listed["Volumes"] if one["State"] != "stale"]
            standbys = [one for one in standbys if one["Node"] not in sources]
            if len(sources) != 1 or not standbys:
                return None
            copying = [one for one in standbys if one["IsCopying"]]
            passes = [(one["ID"], one["DataAt"], one["Note"]) for one in copying]
            if not began and earlier is not None and any(one not in earlier for one in passes):
                began = time.monotonic()
            earlier = passes
            elapsed = time.monotonic() - began
            if began and copying and elapsed >= delay:
                self._pass_seconds[database.name] = usual * 1.1
                moment = IN_PASS if any(one["DataAt"] for one in standbys) else IN_FIRST_PASS
            elif copying or not any(one["DataAt"] for one in standbys):
                return None
            elif began:
                self._pass_seconds[database.name] = elapsed
                moment = AFTER_PASS
            elif any(map(is_postponed, standbys)):
                moment = BETWEEN_PASSES
            else:
                return None
            return moment, sources[0], (copying or standbys)[0]["Node"]

        return swarm.wait_for(f"a pass of {database.name}", look, PASS_POLL_SECONDS)


@contextlib.contextmanager
def _lost_source(scene: Scene, loss: str) -> Iterator[None]:
    """Keeps the source away. Without a ``loss``, the fault itself does that and repairs it."""
    swarm, cluster = scene.swarm, scene.swarm.cluster
    swarm.lost = scene.source
    with contextlib.ExitStack() as stack:
        if loss == "network":
            stack.enter_context(cut_links(scene, scene.source, list(cluster.hosts), "both"))
        elif loss and scene.source in cluster.running:
            cut_power(scene, scene.source)
        yield
    swarm.lost = ""
    if loss and scene.source not in cluster.running:
        cluster.start(scene.source)
