"""What a standby costs on rented hosts, beside release 0.4.0 and no standby: under PostgreSQL, and at rest.

``SWARMD_BENCH_STANDBY`` selects parts, like those of ``PARTS``. A number is the database's size in GB.
"""

import contextlib
import os
import random
import time
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from itertools import pairwise
from typing import NamedTuple

from integration.bench import standby_lab as lab
from integration.bench.rows import QUICK_VARIABLE, Peer, Row, row
from integration.bench.standby_lab import SOURCE, TARGET, Database, Usage, usage_of
from integration.support.cluster import Cluster
from integration.support.former_release import V0_4_0, checkout
from integration.support.freezer import freeze_probe
from integration.support.host import TODAY
from worker.volumes.standby_directory import StandbyDirectory
from worker.volumes.standbys.unchanged import VALID_SECONDS

PARTS, QUICK_PARTS = "2,10,rest,2-previous,10-previous", "0.1,rest,0.1-previous"
SAMPLE_SECONDS, QUICK_SECONDS = 30, 6
"""A sample has one checkpoint. Those that count syncs last two to four times as long."""
STEADY = "--rate=50"
SYNCS_MIN, PEAK_SAMPLES = 3, 2
FREEZER_POLL_SECONDS, SYNC_POLL_SECONDS = 0.003, 0.1
ROLES = {"source": SOURCE, "target": TARGET}
IDLE = "dd if=/dev/urandom of=/data/file bs=1M count=8 conv=fsync; exec sleep 1000000"


class Commit(NamedTuple):
    """A sync, when it appeared on the target's disk."""

    at: float
    started_at: float
    usage: Mapping[str, Usage]


def measure() -> Iterator[Row]:
    """The rows of each part."""
    is_quick = os.environ.get(QUICK_VARIABLE)
    parts, seconds = (QUICK_PARTS, QUICK_SECONDS) if is_quick else (PARTS, SAMPLE_SECONDS)
    for part in os.environ.get("SWARMD_BENCH_STANDBY", parts).split(","):
        if part == "rest":
            # The period includes one full sync of each stack.
            yield from _at_rest(seconds, 3 * seconds if is_quick else VALID_SECONDS)
        elif part.endswith("-previous"):
            yield from _previous_release(float(part.removesuffix("-previous")), seconds)
        else:
            yield from _this_release(float(part), seconds)


def _this_release(gigabytes: float, seconds: int) -> Iterator[Row]:
    title = f"{gigabytes:g} GB"
    with lab.rented_swarm(TODAY) as cluster:
        database = Database(cluster, gigabytes)
        with lab.unthrottled(cluster):
            database.create()
        database.warm_up()
        with database.under_load(STEADY) as transactions:
            time.sleep(seconds)
        yield from _application_rows(f"{title}, no standby", database, transactions)
        with lab.unthrottled(cluster):
            database.warm_up()
            lab.protect(cluster, "shop")
        yield from steady_rows(title, database, seconds)
        yield from _peak_rows(title, database, seconds)
        database.warm_up()
        with database.under_load(STEADY):
            _observe(cluster, seconds, 2 * seconds)  # the interval returns to that of this load
            yield loss_row(title, database)


def _previous_release(gigabytes: float, seconds: int) -> Iterator[Row]:
    """Its syncs are minutes apart, so a sample without a rate limit would say nothing."""
    title = f"{gigabytes:g} GB, 0.4.0"
    with lab.rented_swarm(checkout(V0_4_0)) as cluster:
        database = Database(cluster, gigabytes)
        with lab.unthrottled(cluster):
            database.create()
            with database.under_load(STEADY):
                time.sleep(1)  # the first sync may be the only one, and needs a transaction
            database.warm_up()
            lab.protect(cluster, "shop")
        began = time.time()
        yield from steady_rows(title, database, seconds)
        with database.under_load(STEADY):
            yield loss_row(title, database, began)


def steady_rows(title: str, database: Database, seconds: int) -> Iterator[Row]:
    database.warm_up()
    with database.under_load(STEADY) as transactions:
        pauses, commits = _observe(database.cluster, 2 * seconds, 4 * seconds)
        end = commits[0]._replace(at=time.time(), usage=_usages(database.cluster))
    yield row(
        "standby", f"{title}: syncs in {end.at - commits[0].at:.0f} s", "syncs", [len(commits) - 1]
    )
    yield row("standby", f"{title}: freezes", "freezes", [len(pauses)])
    if pauses:
        yield row("standby", f"{title}: pause", "s", pauses)
        yield row("standby", f"{title}: longest pause", "s", [max(pauses)])
    yield from _application_rows(title, database, transactions)
    # The first span began before the load, so it counts only if it is the only one.
    if spans := [*pairwise(commits[1:])] or [*pairwise(commits)]:
        yield row("standby", f"{title}: interval", "s", [new.at - old.at for old, new in spans])
    if ages := [new.at - old.started_at for old, new in pairwise(commits[1:])]:
        yield row("standby", f"{title}: loss at the worst moment, at most", "s", ages)
    period = "for each sync" if spans else "without completing a sync"
    for role, name in ROLES.items():
        used = [new.usage[name].since(old.usage[name]) for old, new in spans or [(commits[0], end)]]
        cpu, read, _ = zip(*used, strict=True)
        yield row("standby", f"{title}: {role}: read {period}", "MB", read)
        yield row("standby", f"{title}: {role}: CPU time {period}", "s", cpu)


def _application_rows(title: str, database: Database, seconds: Sequence[float]) -> Iterator[Row]:
    yield row("standby", f"{title}: longest transaction", "s", [max(seconds)])
    yield row("standby", f"{title}: hot pages in the cache", "%", [database.cached_percent()])


def loss_row(title: str, database: Database, writing_since: float = 0) -> Row:
    time.sleep(random.uniform(0, 10))
    written = time.time() - writing_since
    return row(
        "standby", f"{title}: lost in a power cut", "s", [min(written, database.cut_power())]
    )


def _peak_rows(title: str, database: Database, seconds: int) -> Iterator[Row]:
    """The machine's speed drifts, so samples with syncs alternate with others. A large accepted loss suspends them."""
    rates, shares = [], {role: list[float]() for role in ROLES}
    protect = partial(database.cluster["m1"].ctl, "stack", "protect", "--yes", "--detach", "shop")
    for _ in range(PEAK_SAMPLES):
        before, began = _usages(database.cluster), time.monotonic()
        with_syncs = _peak_rate(database, seconds)
        for role, name in ROLES.items():
            used = usage_of(database.cluster[name]).since(before[name])
            shares[role].append(100 * used.cpu_seconds / (time.monotonic() - began))
        protect("--max-loss", "4h")
        time.sleep(seconds / 6)  # for the sync in progress
        rates.append((with_syncs, _peak_rate(database, seconds // 2)))
        database.warm_up()
        protect("--max-loss", "5m")
        _observe(database.cluster, 0, 4 * seconds, syncs_min=2)
    ours, peer = (
        [rate for rate, _ in rates],
        Peer(name="no syncs", samples=[rate for _, rate in rates]),
    )
    yield row("standby", f"{title}: no rate limit", "transactions/s", ours, peer)
    yield row("standby", f"{title}: no rate limit, relative", "times", [a / b for a, b in rates])
    for role, samples in shares.items():
        yield row("standby", f"{title}: no rate limit: {role}: CPU", "% of a core", samples)


def _peak_rate(database: Database, seconds: int) -> float:
    database.warm_up()
    began = time.monotonic()
    with database.under_load() as transactions:
        time.sleep(seconds)
    return len(transactions) / (time.monotonic() - began)


def _observe(
    cluster: Cluster, seconds: int, seconds_max: int, syncs_min: int = SYNCS_MIN
) -> tuple[list[float], list[Commit]]:
    """Returns the pauses, and the commits after one that marks the start. It waits longer for ``syncs_min``."""
    [trees] = cluster[TARGET].data_root.glob("volumes/.standbys/*/trees")
    standby, is_frozen = StandbyDirectory(trees.parent), freeze_probe(cluster[SOURCE], "shop_db")
    pauses, commits = list[float](), list[Commit]()
    began, frozen_at, polled_at = time.time(), 0.0, 0.0
    while (now := time.time()) < began + lab.STEP_SECONDS_MAX:
        if is_frozen():
            frozen_at = frozen_at or now
        elif frozen_at:
            pauses.append(now - frozen_at)
            frozen_at = 0.0
        elif now > began + (seconds if len(commits) > syncs_min else seconds_max):
            return pauses, commits
        elif now > polled_at + SYNC_POLL_SECONDS:
            polled_at, found = now, standby.generation()
            if found and (not commits or found.started_at > commits[-1].started_at):
                commits.append(Commit(now, found.started_at, _usages(cluster)))
        time.sleep(FREEZER_POLL_SECONDS)
    raise AssertionError("the database stays frozen")


def _usages(cluster: Cluster) -> dict[str, Usage]:
    return {name: usage_of(host) for name, host in cluster.hosts.items()}


def _at_rest(seconds: int, period: float) -> Iterator[Row]:
    """The swarms run at the same time, so that the machine's speed is the same for all."""
    with contextlib.ExitStack() as labs:
        releases = {
            "empty swarm": TODAY,
            "two unprotected stacks": TODAY,
            "two stacks": TODAY,
            "two stacks, 0.4.0": checkout(V0_4_0),
        }
        swarms = {
            title: labs.enter_context(lab.rented_swarm(release))
            for title, release in releases.items()
        }
        for title, cluster in [*swarms.items()][1:]:
            for name in ROLES.values():
                cluster[name].import_hello("1")
            for stack in ("blog", "wiki"):
                command, check = ["sh", "-c", IDLE], {"disable": True}
                lab.deploy(cluster, stack, image="hello:1", entrypoint=command, healthcheck=check)
                if "unprotected" not in title:
                    lab.protect(cluster, stack)
        time.sleep(2 * seconds)
        for cluster in swarms.values():
            for host in cluster.hosts.values():
                host.inside("sync", "--file-system", str(host.data_root))
        before = {title: _usages(cluster) for title, cluster in swarms.items()}
        time.sleep(period)
        for role, name in ({"manager": "m1"} | ROLES).items():
            for title, cluster in swarms.items():
                cpu, _, written = usage_of(cluster[name]).since(before[title][name])
                label = f"at rest, {title}: {role}"
                yield row("standby", f"{label}: CPU", "% of a core", [100 * cpu / period])
                yield row("standby", f"{label}: writes", "MB a day", [86400 * written / period])
