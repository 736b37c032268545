"""``swarmctl node recover`` of PostgreSQL beside ``restic restore`` by hand, from the same snapshot on one S3 server.

A sample backs the database up and cuts the power of its host. Once the node is down, both restores run in turn.
swarmd's time ends at the first answered query; restic's ends when it exits, without a sync or a server.
"""

import itertools
import json
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from cli.lab.programs import inside
from common.restic.layout import derive_root_key, volume_key
from integration.bench.rows import QUICK_VARIABLE, Peer, Row, row
from integration.support import postgres
from integration.support.backed_up import PASSWORD, VOLUME, Shop, in_background, shop
from integration.support.host import wait_for

SAMPLES = 3
COMMAND_SECONDS_MAX = 900
BATCH_BYTES, VALUE_BYTES = 4_000_000, 1900


def measure() -> Iterator[Row]:
    """The rows of a recovery."""
    quick = bool(os.environ.get(QUICK_VARIABLE))
    megabytes, workers = (
        16 if quick else 1000,
        [f"w{n}" for n in range(2 if quick else SAMPLES + 1)],
    )
    by_hand, answered, exited = [], [], []
    with (
        tempfile.TemporaryDirectory(prefix="swarmd-recovery-") as directory,
        shop(Path(directory), ("m1", *workers)) as swarm,
    ):
        swarm.client = postgres.Client([swarm.first])
        swarm.deploy(("m1",), workers[0])
        _fill(swarm, megabytes * 10**6)
        for number, (lost, target) in enumerate(itertools.pairwise(workers)):
            _back_up_and_lose(swarm, lost, target)
            if number % 2:
                by_hand.append(_restore_by_hand(swarm, target))
            to_answer, to_exit = _recover(swarm, lost)
            answered.append(to_answer)
            exited.append(to_exit)
            if not number % 2:
                by_hand.append(_restore_by_hand(swarm, target))
    title, peer = f"{megabytes} MB database: recover", Peer(name="restic", samples=by_hand)
    extra = [ours - theirs for ours, theirs in zip(answered, by_hand, strict=True)]
    yield row("backup", f"{title}: first query", "s", answered, peer)
    yield row("backup", f"{title}: first query, more than restic", "s", extra)
    yield row("backup", f"{title}: command exits", "s", exited)


def _fill(swarm: Shop, size: int) -> None:
    """Adds rows of random bytes, which restic cannot compress."""
    swarm.query("create table if not exists filler (value bytea)")
    with swarm.client.connect() as connection:
        while connection.run("select pg_table_size('filler')")[0][0] < size:
            connection.run(
                f"insert into filler select substring(cast(:data as bytea) from start for {VALUE_BYTES})"
                f" from generate_series(1, {BATCH_BYTES}, {VALUE_BYTES}) as start",
                data=os.urandom(BATCH_BYTES),
            )


def _back_up_and_lose(swarm: Shop, lost: str, target: str) -> None:
    manager = swarm.first
    swarm.join(target)
    wait_for("the new node", lambda: target in swarm.cluster.ready(manager))
    manager.ctl("node", "update", "--label-add", "disk=ssd", target)
    with swarm.client.writing():
        swarm.wait_for_inserts(10)
    with in_background(manager, "backup", "now", "--quiet") as command:
        _finish(command)
    swarm.lose(lost)
    shutil.rmtree(swarm.cluster[lost].data_root / "volumes" / VOLUME)


def _recover(swarm: Shop, lost: str) -> tuple[float, float]:
    """The seconds until the database answers with every acknowledged row, and until the command exits."""
    os.sync()
    start = time.monotonic()
    with in_background(swarm.first, "node", "recover", "--yes", lost) as command:
        wait_for(
            "the database",
            lambda: command.poll() or swarm.client.verify(),
            seconds=COMMAND_SECONDS_MAX,
        )
        answered = time.monotonic() - start
        _finish(command)
    return answered, time.monotonic() - start


def _finish(command: subprocess.Popen[str]) -> None:
    output = command.communicate(timeout=COMMAND_SECONDS_MAX)[0]
    assert command.returncode == 0, output


def _restore_by_hand(swarm: Shop, node: str) -> float:
    [backup] = json.loads(swarm.first.ctl("backup", "inspect", "latest").stdout)
    [volume], host = backup["Volumes"], swarm.cluster[node]
    with tempfile.TemporaryDirectory(dir=host.directory) as directory:
        environment = {
            **os.environ,
            **swarm.s3.environment,
            "RESTIC_REPOSITORY": f"{swarm.s3.location}/volume-{volume['Series']}",
            "RESTIC_PASSWORD": volume_key(derive_root_key(PASSWORD), volume["Series"]),
            "RESTIC_CACHE_DIR": f"{directory}/cache",
        }
        os.sync()
        start = time.monotonic()
        subprocess.run(
            [*inside(host.name), "restic", "restore", volume["SnapshotID"], "--target", f"{directory}/data"],
            env=environment, stdout=subprocess.DEVNULL, timeout=COMMAND_SECONDS_MAX, check=True,
        )  # fmt: skip
        return time.monotonic() - start
