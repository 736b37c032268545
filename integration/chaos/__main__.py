"""``./test.sh chaos``: long runs that try to break things, from a seed.

    python -m integration.chaos [--rounds N] [--seed S] [--only PART]

First the property tests with new examples, the simulated cluster, ``SEEDS_PER_ROUND`` seeds a round, and a leader with
``FLEET_AGENTS`` simulated agents.
Then a real host: each round changes services at random, kills swarmd or a container with SIGKILL at a random moment,
starts swarmd again, and asks: are all services as they should be, is every acknowledged change there, does nothing
run that should not? Exit code 1 at the first answer that is no; the seed repeats the choices (not the timing).
"""

import argparse
import contextlib
import functools
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from integration.chaos.addresses import change_addresses
from integration.chaos.backups import run_backups
from integration.chaos.elections import run_elections
from integration.chaos.failovers import run_failovers
from integration.chaos.heartbeats import keep_busy
from integration.chaos.managers import kill_managers_for_real
from integration.chaos.networks import hunt_stale_networks
from integration.chaos.operations import work_a_week
from integration.chaos.overload import run_overload
from integration.chaos.power import run_power
from integration.chaos.releases import run_releases
from integration.chaos.routes import run_routes
from integration.chaos.standby import run_standby
from integration.chaos.standby_operator import run_operator
from integration.chaos.stateful import run_stateful
from integration.chaos.tracked_syncs import run_tracked_syncs
from integration.chaos.twin.run import run_twin
from integration.chaos.upgrade import run_upgrades
from integration.support import exhaustive
from integration.support.host import REPOSITORY, Host, wait_for
from integration.support.start_faults import sweep_all

SEEDS_PER_ROUND = 20
RECOVERY_SEEDS_PER_ROUND = 100
STANDBY_SEEDS_PER_ROUND = 100
OPERATOR_SEEDS_PER_ROUND = 100
TWIN_SEEDS_PER_ROUND = 100
RELEASES_PER_ROUND = 100
IMAGE_NODES = 1000
FLEET_AGENTS, ROUNDS_PER_FLEET = 5000, 5
CHANGES_PER_ROUND = 4
SERVICES_MAX = 4
REPLICAS_MAX = 5
SEEDED_INTEGRATION_TESTS = (
    "integration/builds/test_buildx.py::test_all_clients_build_the_same_image_from_a_random_context",
    "integration/routes/test_differences.py",
    "integration/routes/test_paths.py",
)


def main() -> None:
    """Runs all rounds."""
    parser = argparse.ArgumentParser(prog="chaos", description="tries to break swarmd, from a seed")
    parser.add_argument("--rounds", type=int, default=10, help="how many rounds (10)")
    parser.add_argument(
        "--seed", type=int, default=None, help="repeat the choices of an earlier run"
    )
    parser.add_argument(
        "--only", choices=tuple(PARTS), help="one of the parts (default: one after the other)"
    )
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))  # cleans up first
    seed = random.SystemRandom().randrange(10**6) if given.seed is None else given.seed
    print(f"chaos: {given.rounds} rounds, seed {seed} (repeat with --seed {seed})", flush=True)
    for name, part in PARTS.items():
        if given.only in (None, name):
            part(seed, given.rounds)
    print("chaos: nothing broke", flush=True)


def run_pytest(*arguments: str, **environment: object) -> None:
    """Runs pytest with these environment variables. If it fails, says how to repeat that and exits."""
    variables = {name: str(value) for name, value in environment.items()}
    if arguments[0].startswith("tests"):
        # A simulation may take many minutes, and dumping the stack of a busy interpreter can crash it.
        arguments += ("--override-ini=faulthandler_timeout=0",)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", *arguments],
        env=os.environ | variables,
        cwd=REPOSITORY,
        check=False,
    )
    if done.returncode:
        assignments = " ".join(f"{name}={value}" for name, value in variables.items())
        sys.exit(f"chaos: to repeat a failure: {assignments} .venv/bin/pytest FILE::TEST")


def check_properties(seed: int, _rounds: int) -> None:
    """Every property test with new examples, ten times as many (tests/conftest.py)."""
    print(f"==> properties: seed {seed}; keep a failing input as an @example", flush=True)
    run_pytest("tests", SWARMD_PROPERTY_SEED=seed, PYTHONHASHSEED=seed % 2**32)


def simulate(seed: int, rounds: int) -> None:
    """The whole cluster in one process and virtual time, a seed a run."""
    count = rounds * SEEDS_PER_ROUND
    print(f"==> simulation: seeds {seed} to {seed + count - 1}", flush=True)
    run_pytest(
        "tests/simulation",
        "-x",
        SWARMD_SEEDS=f"{seed}:{seed + count}",
        SWARMD_RECOVERY_SEEDS=f"{seed}:{seed + rounds * RECOVERY_SEEDS_PER_ROUND}",
        SWARMD_STANDBY_SEEDS=f"{seed}:{seed + rounds * STANDBY_SEEDS_PER_ROUND}",
        SWARMD_OPERATOR_SEEDS=f"{seed}:{seed + rounds * OPERATOR_SEEDS_PER_ROUND}",
        SWARMD_TWIN_SEEDS=f"{seed}:{seed + rounds * TWIN_SEEDS_PER_ROUND}",
        SWARMD_IMAGE_NODES=IMAGE_NODES,
    )


def check_releases(seed: int, rounds: int) -> None:
    """Simulated releases that are judged by their requests, then real ones."""
    print("==> releases: simulated good and bad ones under traffic", flush=True)
    run_pytest(
        "tests/simulation/test_error_rates.py",
        "tests/simulation/test_unanswered_requests.py",
        "-s",
        SWARMD_EXHAUSTIVE=1,
        SWARMD_RELEASE_SEED=seed,
        SWARMD_RELEASES=rounds * RELEASES_PER_ROUND,
    )
    run_releases(seed, rounds)


def interrupt_deploys(seed: int, rounds: int) -> None:
    """Runs renames, swaps and interrupted deploys in virtual time, and judges them by requests."""
    end = seed + rounds * OPERATOR_SEEDS_PER_ROUND
    print(f"==> deploys: seeds {seed} to {end - 1}", flush=True)
    run_pytest("tests/simulation/test_release_operator.py", SWARMD_DEPLOY_SEEDS=f"{seed}:{end}")


def draw_rewinds(seed: int, rounds: int) -> None:
    """Runs rewinds and undos under faults in virtual time, and judges them by rows and versions."""
    end = seed + rounds * OPERATOR_SEEDS_PER_ROUND
    print(f"==> rewinds: seeds {seed} to {end - 1}", flush=True)
    run_pytest("tests/simulation/test_rewind_operator.py", SWARMD_REWIND_SEEDS=f"{seed}:{end}")


def simulate_agents(seed: int, rounds: int) -> None:
    """One leader with 5,000 agents in one process and virtual time, a seed a run."""
    count = max(1, rounds // ROUNDS_PER_FLEET)
    print(f"==> {FLEET_AGENTS} agents: seeds {seed} to {seed + count - 1}", flush=True)
    run_pytest(
        "tests/simulation/test_dispatch.py",
        "-x",
        SWARMD_AGENTS=FLEET_AGENTS,
        SWARMD_FLEET_SEEDS=f"{seed}:{seed + count}",
    )


def run_exhaustive_forms(seed: int, rounds: int) -> None:
    """The tests that CI shortens or leaves out. They run one at a time, because some have wall-clock bounds."""
    for suite in ("tests", "integration"):  # apart: tests/conftest.py disables fsync
        paths = exhaustive.files(REPOSITORY, suite)
        print(f"==> exhaustive: {len(paths)} files in {suite}/; keep the machine idle", flush=True)
        run_pytest(*paths, SWARMD_EXHAUSTIVE=1, SWARMD_RELEASE_SEED=seed)
    run_pytest(*SEEDED_INTEGRATION_TESTS, SWARMD_SEEDS=f"{seed}:{seed + rounds * SEEDS_PER_ROUND}")


def break_standbys(seed: int, rounds: int) -> None:
    """Faults during syncs, and then faults beside a careless operator."""
    run_standby(seed, rounds)
    run_operator(seed, rounds)


def kill_for_real(seed: int, rounds: int) -> None:
    """A real host, whose swarmd and containers are killed again and again."""
    host = Host(f"swarmd-c{os.getpid()}", Path(tempfile.mkdtemp(prefix="swarmd-chaos-")))
    try:
        host.make()
        host.start()
        host.init()
        host.import_hello("1", "2")
        chaos = RealChaos(host, random.Random(seed))
        for number in range(1, rounds + 1):
            print(f"==> round {number}: {chaos.round()}", flush=True)
    except BaseException:
        print(host.tail(), file=sys.stderr)
        raise
    finally:
        with contextlib.suppress(KeyboardInterrupt):
            host.remove()


class RealChaos:
    """What was acknowledged, and whether it is so."""

    def __init__(self, host: Host, rng: random.Random) -> None:
        self._host, self._rng = host, rng
        self._wanted: dict[str, tuple[int, str]] = {}
        self._made = 0

    def round(self) -> str:
        """Changes, a kill among them, and the questions. Gives a line about it."""
        kill_after = self._rng.randrange(CHANGES_PER_ROUND)
        number = self._rng.choice((signal.SIGKILL, signal.SIGKILL, signal.SIGTERM))
        changes = []
        for turn in range(CHANGES_PER_ROUND):
            changes.append(self._change())
            if turn == kill_after:
                time.sleep(self._rng.random() * 0.5)
                self._host.stop(number)
                time.sleep(self._rng.random() * 0.3)
                self._host.start()
                changes.append(f"swarmd {number.name}")
        if self._rng.random() < 0.5:
            changes.append(self._kill_container())
        began = time.monotonic()
        self._check()
        return f"{', '.join(changes)}; settled in {time.monotonic() - began:.1f} s"

    def _change(self) -> str:
        """One change that is acknowledged before it counts."""
        name = self._rng.choice(sorted(self._wanted) or [""])
        if len(self._wanted) < SERVICES_MAX and (not name or self._rng.random() < 0.4):
            return self._create()
        match self._rng.choice(("scale", "update", "rm")):
            case "scale":
                replicas = self._rng.randrange(REPLICAS_MAX + 1)
                self._host.ctl("service", "scale", "-d", f"{name}={replicas}")
                self._wanted[name] = (replicas, self._wanted[name][1])
                return f"{name} to {replicas}"
            case "update":
                version = self._rng.choice("12")
                self._host.ctl(
                    "service", "update", "-d", "--image", f"hello:{version}", "--update-parallelism", "0",
                    "--update-monitor", "100ms", "--update-failure-action", "continue", name,
                )  # fmt: skip
                self._wanted[name] = (self._wanted[name][0], version)
                return f"{name} to hello:{version}"
            case _:
                self._host.ctl("service", "rm", name)
                del self._wanted[name]
                return f"no more {name}"

    def _create(self) -> str:
        self._made += 1
        name, replicas = f"s{self._made}", self._rng.randrange(1, REPLICAS_MAX + 1)
        self._host.ctl(
            "service", "create", "-d", "--name", name, "--replicas", str(replicas), "--restart-delay", "0s",
            "--publish", f"{8000 + self._made}:80", "--env", "REPLICA={{.Task.Slot}}", "hello:1",
        )  # fmt: skip
        self._wanted[name] = (replicas, "1")
        return f"{name} with {replicas}"

    def _kill_container(self) -> str:
        pids = [
            (name, task["Status"]["ContainerStatus"]["PID"])
            for name in sorted(self._wanted)
            for task in self._host.running(name)
        ]
        if not pids:
            return "nothing to kill"
        name, pid = self._rng.choice(pids)
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
        return f"a container of {name} killed"

    def _check(self) -> None:
        names = self._host.ctl("service", "ls", "--format", "{{.Name}}").stdout.split()
        assert sorted(names) == sorted(self._wanted), f"{names} instead of {sorted(self._wanted)}"
        for name, (replicas, version) in self._wanted.items():
            settled = functools.partial(self._is_settled, name, replicas, version)
            wait_for(f"{name} to settle", settled, seconds=60)
        total = sum(replicas for replicas, _ in self._wanted.values())
        wait_for("surplus containers to go", lambda: len(self._containers()) == total, seconds=60)
        for number, (name, (replicas, version)) in enumerate(sorted(self._wanted.items())):
            port = 8000 + int(name[1:])
            if replicas:
                assert f"version {version}" in self._host.page(port), (
                    f"{name} ({number}) does not answer"
                )

    def _is_settled(self, name: str, replicas: int, version: str) -> bool:
        images = self._host.running_images(name)
        return len(self._host.running(name)) == replicas and images <= {f"hello:{version}"}

    def _containers(self) -> list[str]:
        return self._host.ctl("container", "ls", "-q").stdout.split()


PARTS = {
    "properties": check_properties,
    "simulation": simulate,
    "agents": simulate_agents,
    "exhaustive": run_exhaustive_forms,
    "host": kill_for_real,
    "managers": kill_managers_for_real,
    "heartbeats": keep_busy,
    "elections": run_elections,
    "overload": run_overload,
    "starts": sweep_all,
    "networks": hunt_stale_networks,
    "addresses": change_addresses,
    "operations": work_a_week,
    "power": run_power,
    "stateful": run_stateful,
    "standby": break_standbys,
    "tracking": run_tracked_syncs,
    "twin": run_twin,
    "failovers": run_failovers,
    "backups": run_backups,
    "releases": check_releases,
    "deploys": interrupt_deploys,
    "rewinds": draw_rewinds,
    "routes": run_routes,
    "upgrade": run_upgrades,
}

if __name__ == "__main__":
    main()
