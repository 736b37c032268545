"""The second half of ``./test.sh chaos --only standby``: a careless operator beside faults, on PostgreSQL and MariaDB.

python -m integration.chaos.standby_operator [--operations N] [--seed S] [--engine NAME] [--release 0.3.0]
"""

import argparse
import random
import shutil
import signal
import sys
import tempfile
import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from unittest.mock import patch

from integration.support import former_release
from integration.support.host import TODAY, Host, Release
from integration.support.operated_swarm import ENGINES, Engine, OperatedSwarm, operated_swarm
from tests.support.careless_operator import Operator, StuckError

OPERATIONS_PER_ROUND = 10
RELEASES = {"0.3.0": former_release.V0_3_0, "0.4.0": former_release.V0_4_0}


def run_operator(seed: int, rounds: int) -> None:
    """Each database gets ``OPERATIONS_PER_ROUND`` operations and faults a round."""
    _run_swarms(seed, rounds * OPERATIONS_PER_ROUND, ENGINES, TODAY)


def _run_swarms(seed: int, count: int, engines: Sequence[Engine], release: Release) -> None:
    """The swarms run side by side, because they mostly wait. Stops at the first violation."""
    names = " and ".join(one.name for one in engines)
    print(f"==> standby: a careless operator, {count} operations on {names}", flush=True)
    stop = threading.Event()

    def run_swarm(engine: Engine) -> None:
        with operated_swarm(engine, release) as site:
            try:
                _operate(site, engine.name, random.Random(f"{seed}:{engine.name}"), count, stop)
            except BaseException as error:
                stop.set()
                error.add_note(f"seed {seed}, {engine.name}; logs: {_save_logs(site)}")
                raise

    with patch.object(Host, "is_forked", new=True), ThreadPoolExecutor(len(engines)) as pool:
        try:
            list(pool.map(run_swarm, engines))
        finally:
            stop.set()


def _operate(
    site: OperatedSwarm, name: str, rng: random.Random, count: int, stop: threading.Event
) -> None:
    operator, oracle = Operator(site, rng), site.oracle
    with suppress(StuckError):
        operator.begin()
        while operator.done.total() < count and not (oracle.violations or stop.is_set()):
            before = operator.done.copy()
            operator.incident()
            print(f"    {name}: {', '.join(operator.done - before)}", flush=True)
    assert not oracle.violations, "\n".join([*oracle.log, str(oracle.violations[0])])
    print(
        f"    {name}: {operator.done.total()} operations; {len(oracle.rows)} rows are there,"
        f" and {len(oracle.losses)} failovers and recoveries gave up {sum(oracle.losses)}"
    )


def _save_logs(site: OperatedSwarm) -> Path:
    directory = Path(tempfile.mkdtemp(prefix="swarmd-operator-failure-"))
    (directory / "operator.log").write_text("\n".join([*site.oracle.log, ""]))
    for name, host in site.cluster.hosts.items():
        shutil.copy(host.log, directory / f"{name}.log")
    return directory


def main() -> None:
    """Runs this half alone, also with an earlier release."""
    parser = argparse.ArgumentParser(description="a careless operator beside faults, from a seed")
    parser.add_argument("--operations", type=int, default=100, help="for each database (100)")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--engine", choices=[one.name for one in ENGINES], help="default: both")
    parser.add_argument("--release", choices=tuple(RELEASES), help="default: this checkout")
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))  # cleans up first
    release = former_release.checkout(RELEASES[given.release]) if given.release else TODAY
    engines = [one for one in ENGINES if given.engine in (None, one.name)]
    _run_swarms(given.seed, given.operations, engines, release)


if __name__ == "__main__":
    main()
