"""``./test.sh apps``: takes examples/wordpress and examples/gitea through the steps of ``steps.py``."""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, nullcontext
from itertools import groupby
from pathlib import Path

from integration.apps import images
from integration.apps.homes import searched_links
from integration.apps.progress import say
from integration.apps.report import table
from integration.apps.steps import STEPS, deploy
from integration.apps.swarm import HOMES, HOSTS, Swarm
from integration.apps.trial import Trial


def main() -> int:
    options = _options()
    chosen = {need for name in options.steps or STEPS for need in (name, *STEPS[name].needs)}
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    archives = images.archives()
    directory = Path(tempfile.mkdtemp(prefix="swarmd-apps-"))
    trials: list[Trial] = []
    try:
        in_order = (name for name in STEPS if name in chosen)
        for managers, steps in groupby(in_order, lambda name: STEPS[name].hosts):
            hosts = managers + HOMES if options.homes and managers == HOSTS else managers
            (logs := directory / "-".join(hosts)).mkdir()
            trials.append(
                Trial(Swarm(f"apps{os.getpid()}-{len(hosts)}", logs, hosts), options.rounds)
            )
            _run_in_lab(trials[-1], list(steps), archives, options)
    finally:
        rows = [row for trial in trials for row in trial.rows]
        faults = [f"FAILED: {fault}" for trial in trials for fault in trial.faults]
        print(f"\n{table(rows)}\n", *faults, sep="\n")
    if faults:
        return 1
    if not options.keep:
        shutil.rmtree(directory)
    print("All invariants held.")
    return 0


def _options() -> argparse.Namespace:
    def step(name: str) -> str:
        if name not in STEPS:
            raise argparse.ArgumentTypeError(f"no step {name!r}: choose from {', '.join(STEPS)}")
        return name

    parser = argparse.ArgumentParser(prog="./test.sh apps", description=__doc__)
    parser.add_argument(
        "steps", nargs="*", type=step, metavar="STEP", help=f"{', '.join(STEPS)} (default: all)"
    )
    parser.add_argument("--rounds", type=int, default=1, help="how often each host is lost (1)")
    parser.add_argument("--rented", action="store_true", help="use the preset of lab up --rented")
    parser.add_argument(
        "--homes", action="store_true", help="add two workers behind NAT, and encrypt all traffic"
    )
    parser.add_argument("--wrong-clocks", action="store_true", help="set the clocks minutes apart")
    parser.add_argument("--keep", action="store_true", help="keep the lab and the logs")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    return options


def _run_in_lab(
    trial: Trial, steps: Sequence[str], archives: Sequence[Path], options: argparse.Namespace
) -> None:
    swarm = trial.swarm
    say(f"starting the lab {swarm.name}; logs are in {swarm.directory}")
    with swarm.running(keep=options.keep, rented=options.rented, wrong_clocks=options.wrong_clocks):
        for archive in archives:
            swarm.lab("load", archive)
        _run(trial, steps)
    for traceback in sorted(swarm.tracebacks()):
        trial.fail(f"a traceback in the log of {traceback}")


def _run(trial: Trial, steps: Sequence[str]) -> None:
    say("deploy")
    deploy(trial)
    with ExitStack() as writers:
        for application in trial.applications:
            writers.enter_context(application.writing())
        trial.wait_for_writes(time.monotonic())
        with searched_links(trial) if trial.swarm.has_homes else nullcontext():
            for name in steps:
                say(name)
                STEPS[name].run(trial)
    say("reading all writes back")
    trial.read_everything()


if __name__ == "__main__":
    sys.exit(main())
