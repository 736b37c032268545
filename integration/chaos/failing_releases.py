"""Part of ``./test.sh chaos --only releases``: healthy releases that fail a fifth of their requests, or drop each POST.

Each must be rolled back, also through the loss of the leader, and good ones must pass. The clients' responses decide.
"""

import contextlib
import itertools
import random
import re
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from integration.support.host import wait_for
from integration.support.routes.swarm import HOME, SHOP, Swarm, routed_swarm

FAILING_PERCENT: Final = 20
CANARY_FAILURES_MAX: Final = 0.02
PAUSE_SECONDS, REQUESTS_MAX = 0.003, 200_000
ROLLING: Final = ("--canary=0", "--update-parallelism=1")
AT_ONCE: Final = ("--canary=0", "--update-parallelism=0")
CANARY: Final = ("--canary=1", "--canary-weight=5", "--promote-after=1s")


def run_failing_releases(seed: int, rounds: int) -> None:
    """Each round has a good release and a failing one of each kind; one of these loses its leader."""
    print(f"==> releases: {rounds} rounds of releases that fail requests", flush=True)
    rng, kinds = random.Random(seed), (ROLLING, AT_ONCE, CANARY)
    with routed_swarm(("m1", "m2", "m3"), ()) as swarm:
        for _ in range(rounds):
            deploy(swarm, rng.choice(kinds), fails=False)
            disturbed = rng.choice(kinds)
            for flags in kinds:
                deploy(swarm, flags, fails=True, kills_leader=flags is disturbed)
            deploy(swarm, rng.choice((ROLLING, AT_ONCE)), fails=True, drops=True)


def deploy(
    swarm: Swarm,
    flags: tuple[str, ...],
    *,
    fails: bool,
    drops: bool = False,
    kills_leader: bool = False,
) -> None:
    """A new build of ``shop`` under load. If it ``drops`` its requests, that is how it fails."""
    method, error = ("POST", 502) if drops else ("GET", 500)
    site, build = swarm.sites["shop"], next(swarm.numbers)
    nodes = swarm.cluster[HOME].engine.get("/nodes")
    leader = next(
        one["Description"]["Hostname"]
        for one in nodes
        if one.get("ManagerStatus", {}).get("Leader")
    )
    node = next((one for one in swarm.managers if one != leader), leader)
    words = (
        f"--env-add=BUILD={build}",
        f"--env-add=FAIL={FAILING_PERCENT * fails}",
        f"--env-add=DROP={method * drops}",
        "--max-error-rate=2%",
        *flags,
    )
    with _requests(swarm, method) as statuses, ThreadPoolExecutor(1) as pool:
        running = pool.submit(
            swarm.ctl, "service", "update", *words, "shop", node=node, check=False
        )
        if kills_leader:
            wait_for("the first error", lambda: statuses[error])
            swarm.cluster.kill(leader)
            swarm.cluster.start(leader)
        done = running.result()
    share = statuses[error] / statuses.total()
    kind = "dropping" if drops else "failing" if fails else "good"
    title = f"{kind} {' '.join(flags)}{', leader killed' * kills_leader}"
    print(
        f"    {title}: exit {done.returncode}, {share:.2%} of {statuses.total()} requests failed",
        flush=True,
    )
    assert done.returncode == fails, done.stdout + done.stderr
    assert statuses.keys() == ({200, error} if fails else {200}), statuses
    assert not fails or re.search(
        r"rolled back.* new tasks failed \d+ of \d+ requests", done.stderr
    ), done.stderr
    assert flags is not CANARY or share < CANARY_FAILURES_MAX
    site.build = site.build if fails else build
    swarm.wait_for_nodes()
    swarm.confirm(site)


@contextlib.contextmanager
def _requests(swarm: Swarm, method: str) -> Iterator[Counter[int]]:
    """Sends requests through each node in turn, and counts their statuses."""
    statuses, stop = Counter[int](), threading.Event()

    def send() -> None:
        connections = {node: swarm.connect(node) for node in swarm.cluster.hosts}
        for node in itertools.islice(itertools.cycle(connections), REQUESTS_MAX):
            if connections[node].sock is None:  # a replaced worker has closed it after a response
                connections[node] = swarm.connect(node)
            statuses[connections[node].ask(SHOP, method).status] += 1
            if stop.wait(PAUSE_SECONDS):
                break
        for connection in connections.values():
            connection.close()

    with ThreadPoolExecutor(1) as pool:
        sending = pool.submit(send)
        try:
            yield statuses
        finally:
            stop.set()
        sending.result()
