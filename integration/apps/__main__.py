"""``./test.sh apps``: takes examples/wordpress and examples/gitea through the steps of ``steps.py``."""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from integration.apps import images
from integration.apps.progress import say
from integration.apps.report import table
from integration.apps.steps import STEPS, deploy
from integration.apps.swarm import Swarm
from integration.apps.trial import Trial


def main() -> int:
    options = _options()
    chosen = {need for name in options.steps or STEPS for need in (name, *STEPS[name].needs)}
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    archives = images.archives()
    directory = Path(tempfile.mkdtemp(prefix="swarmd-apps-"))
    trial = Trial(Swarm(f"apps{os.getpid()}", directory), options.rounds)
    say(f"starting the lab {trial.swarm.name}; logs are in {directory}")
    try:
        with trial.swarm.running(
            keep=options.keep, rented=options.rented, wrong_clocks=options.wrong_clocks
        ):
            for archive in archives:
                trial.swarm.lab("load", archive)
            _run(trial, [name for name in STEPS if name in chosen])
        for traceback in sorted(trial.swarm.tracebacks()):
            trial.fail(f"a traceback in the log of {traceback}")
    finally:
        print(f"\n{table(trial.rows)}\n", *(f"FAILED: {one}" for one in trial.faults), sep="\n")
    if trial.faults:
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
    parser.add_argument("--wrong-clocks", action="store_true", help="set the clocks minutes apart")
    parser.add_argument("--keep", action="store_true", help="keep the lab and the logs")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    return options


def _run(trial: Trial, steps: Sequence[str]) -> None:
    say("deploy")
    deploy(trial)
    with ExitStack() as writers:
        for application in trial.applications:
            writers.enter_context(application.writing())
        trial.wait_for_writes(time.monotonic())
        for name in steps:
            say(name)
            STEPS[name].run(trial)
    say("reading all writes back")
    trial.read_everything()


if __name__ == "__main__":
    sys.exit(main())
