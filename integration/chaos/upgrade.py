"""``./test.sh chaos --only upgrade``: a rolling upgrade from 0.1.0 and 0.2.0 under a running PostgreSQL.

Another node has a diverged copy of the volume, and the database's node is the most loaded one. A scheduler that
ignores the volume, or adopts the wrong copy, loses rows at the next update.
"""

import itertools
import random
from collections.abc import Callable, Sequence

from integration.chaos.stateful_operations import WORKERS, update_stop_first
from integration.support import former_release, postgres
from integration.support.former_release import V0_1_0, V0_2_0
from integration.support.host import NOT_PULLED, TODAY
from integration.support.stateful import MANAGERS, VOLUME, Deployment, deployment, wait_for

LOAD_REPLICAS = 3


def run_upgrades(seed: int, rounds: int) -> None:
    """Upgrades a new swarm of each release in each round, with random nodes for the copies and in a random order."""
    rng = random.Random(seed)
    nodes = (*MANAGERS, *WORKERS)
    for number, commit in itertools.product(range(1, rounds + 1), (V0_2_0, V0_1_0)):
        home, diverged = rng.sample(nodes, 2)
        history = rng.choice(((diverged, home), (home, diverged, home)))
        order = rng.sample(nodes, len(nodes))
        title = f"upgrade {number} of seed {seed} from {commit[:7]}"
        print(f"==> {title}: {', '.join(order)}", flush=True)
        upgrade(commit, WORKERS, history, lambda _leader, order=order: order)


def upgrade(
    commit: str,
    workers: Sequence[str],
    history: Sequence[str],
    order: Callable[[str], Sequence[str]],
) -> None:
    """Upgrades a swarm of an earlier release one host at a time while the client writes.

    Args:
        commit: The release that creates the swarm.
        workers: The nodes besides the three managers.
        history: The nodes on which the database runs before the upgrade; the last one has the right copy.
        order: Returns the order of the upgrade, given the leader.
    """
    with deployment("u", workers, former_release.checkout(commit)) as swarm:
        swarm.has_volume_api = commit != V0_1_0
        _run_on(swarm, history[0])
        for node in history[1:]:
            (_move_to if swarm.has_volume_api else _run_on)(swarm, node)
        with swarm.client.writing():
            with swarm.step(f"copies on {', '.join(history)}"):
                _add_load(swarm, history[-1])
            _upgrade_hosts(swarm, order(swarm.cluster.leader()))
            assert swarm.server().node == history[-1]


def _move_to(swarm: Deployment, node: str) -> None:
    """Moves the database with its volume, which leaves a stale copy behind."""
    swarm.ctl("volume", "move", VOLUME, node)
    wait_for(f"the database to run on {node}", lambda: swarm.server().node == node)


def _run_on(swarm: Deployment, node: str) -> None:
    """Restarts the database on a node without a constraint, by pausing the others."""
    others = swarm.cluster.hosts.keys() - {node}
    for other in others:
        swarm.set_availability(other, "pause")
    swarm.deploy("--detach", revision=swarm.stack.revision + 1)
    wait_for(f"the database to run on {node}", lambda: swarm.server().node == node)
    for other in others:
        swarm.set_availability(other, "active")


def _add_load(swarm: Deployment, node: str) -> None:
    swarm.ctl(
        "service", "create", "--detach", "--name", "load", "--replicas", str(LOAD_REPLICAS),
        "--constraint", f"node.hostname=={node}", *NOT_PULLED, postgres.IMAGE, "sleep", "3600",
    )  # fmt: skip
    wait_for("the load to run", lambda: len(swarm.containers(node, "load")) == LOAD_REPLICAS)


def _upgrade_hosts(swarm: Deployment, order: Sequence[str]) -> None:
    """Updates the database after each upgrade, once all managers track volumes."""
    for node in order:
        before = swarm.server()
        with swarm.step(f"upgrade {node}"):
            former_release.switch(swarm.cluster[node], TODAY)
            swarm.has_volume_api |= all(swarm.cluster[name].release is TODAY for name in MANAGERS)
        assert swarm.server() == before, f"the upgrade of {node} restarted the database"
        if swarm.has_volume_api:
            with swarm.step("update"):
                update_stop_first(swarm)
