"""``stack rewind`` of PostgreSQL beside ``backup restore``, and what the syncs cost while they keep restore points.

``SWARMD_BENCH_REWIND`` is the database's size in GB and the seconds to rewind, such as ``2,120``.
"""

import os
import subprocess
import time
from collections.abc import Generator, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from cli.lab.conditions import RENTED_DISK_BYTES
from cli.lab.programs import inside
from common.model.engine_json import from_rfc3339
from integration.bench import standby
from integration.bench import standby_lab as lab
from integration.bench.rows import QUICK_VARIABLE, Peer, Row, row
from integration.bench.standby_lab import Database
from integration.support.backed_up import in_background
from integration.support.host import TODAY, Host
from integration.support.links import run
from tests.support.restic_programs import S3Server, serve_s3

SIZE, QUICK_SIZE = "10,600", "0.1,10"
FIRST_POINT_SECONDS = 80
"""The load lasts this much longer, so that the chosen point is taken under load."""
LOSS_SECONDS = 20
"""The load before the power cut. It is longer than the loss that a standby promises."""
FIRST_PHASE = "the release to be created"
POLL_SECONDS = 0.1
STACK = "/swarmd/stacks/shop"


class Transaction(NamedTuple):
    """A row of ``pgbench_history``."""

    began_at: float
    account: int
    branch: int
    delta: int


def measure() -> Iterator[Row]:
    """The rows of one run."""
    size = os.environ.get(
        "SWARMD_BENCH_REWIND", QUICK_SIZE if os.environ.get(QUICK_VARIABLE) else SIZE
    )
    gigabytes, seconds = map(float, size.split(","))
    title, began = f"{gigabytes:g} GB", time.time()
    with (
        # A restore needs space for both versions of the volume.
        lab.rented_swarm(TODAY, 2 * RENTED_DISK_BYTES) as cluster,
        serve_s3(
            cluster.directory / "s3", cluster["m1"].address, prefix=inside(cluster["m1"].name)
        ) as s3,
    ):
        database, manager = Database(cluster, gigabytes), cluster["m1"]
        with lab.unthrottled(cluster):
            database.create()
            yield row("rewind", f"{title}: setup: database after", "s", [time.time() - began])
            yield row("rewind", f"{title}: setup: backup's size", "MB", [_back_up(manager, s3)])
            yield row("rewind", f"{title}: setup: backup after", "s", [time.time() - began])
            database.warm_up()
            lab.protect(cluster, "shop")
            yield row("rewind", f"{title}: setup: standby after", "s", [time.time() - began])
        yield from _sync_rows(title, database, seconds + FIRST_POINT_SECONDS)

        present = _history(database)
        point = manager.engine.post(f"{STACK}/rewind", at=f"{seconds:g}s", **{"dry-run": "1"})
        rewind = yield from _rewind_rows(f"{title}: rewind", database, "--at", point["Time"])
        past = _verified_history(database)
        _check_instant(past, present, point)
        yield row("rewind", f"{title}: kept", "transactions", [len(past)])
        yield row("rewind", f"{title}: rewound", "transactions", [len(present) - len(past)])
        yield row("rewind", f"{title}: they span", "s", [present[-1].began_at - past[-1].began_at])

        yield from _rewind_rows(f"{title}: undo", database, "--undo")
        assert _verified_history(database) == present, "the undo has not restored the present"
        yield from _space_rows(f"{title}: after the undo", database)

        with database.under_load(standby.STEADY):
            time.sleep(LOSS_SECONDS)
            yield standby.loss_row(title, database)
        assert _history(database)[: len(present)] == present, "the standby lacks the undo"

        began = time.time()
        _run(manager, "backup", "restore", "--volume", "shop_data", "--replace")
        database.wait_until_ready()
        restore = time.time() - began
        assert not _history(database), "the database is not that of the backup"
        yield row("rewind", f"{title}: backup restore: first connection", "s", [restore])
        peer = Peer(name="backup restore", samples=[restore])
        yield row("rewind", f"{title}: rewind, with recovery", "s", [rewind], peer)


def _back_up(manager: Host, s3: S3Server) -> float:
    """Returns the repository's size in MB."""
    manager.ctl("secret", "create", "key", "-", text="bench")
    manager.ctl("secret", "create", "s3", "-", text=s3.env_file)
    manager.ctl(
        "backup", "configure", "--repository", s3.location, "--schedule", "",
        "--password-secret", "key", "--env-secret", "s3",
    )  # fmt: skip
    _run(manager, "backup", "now")
    return _megabytes(s3.directory)


def _run(manager: Host, *arguments: str) -> None:
    with in_background(manager, *arguments) as command:
        _finish(command)


def _finish(command: subprocess.Popen[str]) -> None:
    output = command.communicate(timeout=lab.STEP_SECONDS_MAX)[0]
    assert command.returncode == 0, output


def _megabytes(directory: Path) -> float:
    """The allocated space. ``du`` exits with 1 if a file vanishes meanwhile, and still prints the sum."""
    return int(run("du", "-sB1", directory, check=False).stdout.split()[0]) / 1e6


def _sync_rows(title: str, database: Database, seconds: float) -> Iterator[Row]:
    """The medians of ``bench standby`` would hide work that is done once a minute, so this adds averages."""
    hosts = {role: database.cluster[name] for role, name in standby.ROLES.items()}
    before, began = {role: lab.usage_of(host) for role, host in hosts.items()}, time.time()
    yield from standby.steady_rows(title, database, round(seconds / 2))
    for role, host in hosts.items():
        cpu, read, _ = (
            used / (time.time() - began) for used in lab.usage_of(host).since(before[role])
        )
        yield row("rewind", f"{title}: {role}: average CPU", "% of a core", [100 * cpu])
        yield row("rewind", f"{title}: {role}: average reads", "MB a minute", [60 * read])
    yield from _space_rows(title, database)


def _space_rows(title: str, database: Database) -> Iterator[Row]:
    listed = database.cluster["m1"].engine.get(f"{STACK}/restore-points")
    [directory] = database.cluster[lab.TARGET].data_root.glob("volumes/.standbys/*/points")
    yield row("rewind", f"{title}: restore points", "points", [len(listed["Points"])])
    yield row("rewind", f"{title}: restore points: disk space", "MB", [_megabytes(directory)])


def _rewind_rows(title: str, database: Database, *flags: str) -> Generator[Row, None, float]:
    """Returns the seconds until the database accepts connections."""
    manager, phases = database.cluster["m1"], dict[str, float]()
    previous, phase = manager.engine.get(STACK)["Releases"][-1]["ID"], FIRST_PHASE
    began = polled_at = time.time()
    with in_background(manager, "stack", "rewind", "--yes", *flags, "shop") as command:
        while phase and command.poll() is None:
            assert polled_at < began + lab.STEP_SECONDS_MAX, f"still waiting for {phase}"
            time.sleep(POLL_SECONDS)
            following, now = _phase(manager, previous), time.time()
            phases[phase] = phases.get(phase, 0) + now - polled_at
            phase, polled_at = following, now
        database.wait_until_ready()
        ready_at = time.time()
        _finish(command)
    exited_at = time.time()
    started_at = float(database.query("select extract(epoch from pg_postmaster_start_time())"))
    phases["PostgreSQL to start"] = started_at - polled_at
    phases["PostgreSQL to recover"] = ready_at - started_at
    for phase, seconds in phases.items():
        yield row("rewind", f"{title}: waits for {phase}", "s", [seconds])
    yield row("rewind", f"{title}: without recovery", "s", [started_at - began])
    yield row("rewind", f"{title}: first connection", "s", [ready_at - began])
    yield row("rewind", f"{title}: command exits", "s", [exited_at - began])
    return ready_at - began


def _phase(manager: Host, previous_release: str) -> str:
    """What the rewind waits for; "" once the services start, which gives its status rows."""
    if (release := manager.engine.get(STACK)["Releases"][-1]["ID"]) == previous_release:
        return FIRST_PHASE
    status = manager.engine.get(f"/swarmd/operations/release/{release}")
    return "" if status["Rows"] else status["WaitsFor"][0]


def _history(database: Database) -> list[Transaction]:
    """Oldest first."""
    sql = "select extract(epoch from mtime::timestamptz), aid, bid, delta from pgbench_history"
    rows = (line.split("|") for line in database.query(sql).splitlines())
    return sorted(Transaction(float(at), *map(int, numbers)) for at, *numbers in rows)


def _verified_history(database: Database) -> list[Transaction]:
    """Reads all accounts and branches: each balance must be the sum of its transactions."""
    with lab.unthrottled(database.cluster):
        for table, key, balance in (
            ("accounts", "aid", "abalance"),
            ("branches", "bid", "bbalance"),
        ):
            wrong = database.query(
                f"select count(*) from (select {key}, {balance} from pgbench_{table} where {balance} <> 0) stored"
                f" full join (select {key}, sum(delta) from pgbench_history group by 1) sums using ({key})"
                f" where coalesce({balance}, 0) <> coalesce(sum, 0)"
            )
            assert wrong == "0", f"{wrong} {table} differ from their transactions"
    return _history(database)


def _check_instant(
    past: list[Transaction], present: list[Transaction], point: Mapping[str, Any]
) -> None:
    """The kept transactions must be those up to the listed time, except for one in progress on each connection."""
    assert past, f"no transaction is left at {point}"
    assert set(past) < set(present), "the rewind has added transactions, or removed none"
    given_up, last_at = sorted(set(present) - set(past)), past[-1].began_at
    in_progress = [item for item in given_up if item.began_at < last_at]
    assert len(in_progress) < lab.CLIENTS, f"{len(in_progress)} older transactions are missing"
    assert last_at <= from_rfc3339(point["Time"]), (past[-1], point)
    written_until = from_rfc3339(point["Groups"][0]["WrittenUntil"])
    assert given_up[lab.CLIENTS].began_at >= written_until, (given_up[0], point)
