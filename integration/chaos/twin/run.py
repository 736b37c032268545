"""``./test.sh chaos --only twin``; for some events, ``python -m integration.chaos.twin.run [--seed S] EVENT…``."""

import argparse
import random
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Sequence
from pathlib import Path
from subprocess import SubprocessError

from common.engine_client.client import ApiError
from integration.chaos.twin.events import EVENTS
from integration.chaos.twin.rule import violations
from integration.chaos.twin.swarm import TwinSwarm, take_outcome, twin_swarm

SYNC_INTERVAL_SECONDS = 10.0
HEADER = (
    "| event | the source is | protected: down, rows lost | twin | verdict |\n|---|---|---|---|---|"
)


def run_twin(seed: int, _rounds: int = 1, names: Sequence[str] = tuple(EVENTS)) -> None:
    """Runs each event once, in the seed's order, and prints the table. A violation does not end the run."""
    rng, logs = random.Random(seed), Path(tempfile.mkdtemp(prefix="swarmd-twin-"))
    print(f"==> twin: {len(names)} events; logs in {logs}", flush=True)
    order = rng.sample(names, len(names))
    results: dict[str, tuple[str, bool]] = {}
    try:
        while left := [name for name in order if name not in results]:
            hosts = EVENTS[left[0]].hosts
            with twin_swarm(hosts, logs / f"from-{left[0]}") as swarm:
                for name in (name for name in left if EVENTS[name].hosts == hosts):
                    try:
                        results[name] = _run_event(swarm, name, rng)
                    except (AssertionError, ApiError, SubprocessError) as error:
                        traceback.print_exc()
                        reason = str(error).partition("\n")[0]
                        results[name] = f"| {EVENTS[name].title} | | | | {reason} |", False
                        break  # the others get a new lab
    finally:
        print(HEADER, *(results[name][0] for name in EVENTS if name in results), sep="\n")
    if failed := [name for name, (_, has_passed) in results.items() if not has_passed]:
        sys.exit(f"the twin rule does not hold for {', '.join(failed)}; logs in {logs}")
    if any(b"Traceback" in log.read_bytes() for log in logs.glob("*/*.log")):
        sys.exit(f"a daemon has logged a traceback; logs in {logs}")
    shutil.rmtree(logs)


def _run_event(swarm: TwinSwarm, name: str, rng: random.Random) -> tuple[str, bool]:
    """Returns the event's row of the table, and whether it kept the rule."""
    with swarm.writing():
        time.sleep(rng.uniform(0, SYNC_INTERVAL_SECONDS))
        role = {swarm.leader: "the leader"}.get(
            swarm.source, "a worker" if swarm.workers else "a follower"
        )
        print(
            f"    {time.strftime('%T')} {name}: source {swarm.source}, standby {swarm.standby}, leader {swarm.leader};"
            f" printed loss {swarm.dead_loss:g} s, or {swarm.cut_off_loss:g} s if cut off",
            flush=True,
        )
        began = time.time()
        allowed = EVENTS[name].run(swarm)
        swarm.settle()
        swarm.wait_for_write(swarm.protected)  # an outage may have begun during the wait for a sync
    protected, twin = take_outcome(swarm.protected, began), take_outcome(swarm.twin, began)
    verdict = "; ".join(violations(protected, twin, allowed))
    row = f"| {EVENTS[name].title} | {role} | {protected} | {twin} | {verdict or 'passed'} |"
    print(f"    {row}", flush=True)
    return row, not verdict


def main() -> None:
    parser = argparse.ArgumentParser(description="a protected stack beside its unprotected twin")
    parser.add_argument("events", nargs="+", choices=EVENTS)
    parser.add_argument("--seed", type=int, default=0, help="for their order and moments (0)")
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))  # cleans up first
    run_twin(given.seed, names=list(dict.fromkeys(given.events)))


if __name__ == "__main__":
    main()
