"""The operations of ``chaos --only stateful`` that lose no data: deploys, prunes, crashes and moves.

Each operation checks that a command which exited with 0 did what it said. ``Deployment.step`` then checks that no
acknowledged row is missing and that exactly one copy of the volume is current.
"""

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from integration.support.stateful import (
    READER,
    STACK,
    VOLUME,
    WAIT_SECONDS_MAX,
    Deployment,
    wait_for,
)

WORKERS = ("w1", "w2")
PHASES = ("copying", "stopping", "syncing")
PHASE_POLL_SECONDS = 0.005


# ---------------------------------------------------------------------------------- services


def update_stop_first(swarm: Deployment) -> None:
    swarm.deploy(revision=swarm.stack.revision + 1, order="stop-first")
    server = swarm.server()
    assert server.revision == swarm.stack.revision, f"the deploy succeeded, but {server} answers"


def update_start_first(swarm: Deployment) -> None:
    """The old task may still answer when the deploy returns."""
    swarm.deploy(revision=swarm.stack.revision + 1, order="start-first")


def crash_container(swarm: Deployment) -> None:
    before = swarm.server()
    [container] = swarm.containers(before.node)
    engine = swarm.cluster[before.node].engine
    os.kill(engine.get(f"/containers/{container['Id']}/json")["State"]["Pid"], signal.SIGKILL)
    wait_for("the database to restart", lambda: swarm.server() != before)


def scale_to_zero(swarm: Deployment) -> None:
    with _scaled_to_zero(swarm):
        pass


def prune_at_zero_replicas(swarm: Deployment) -> None:
    with _scaled_to_zero(swarm):
        prune_volumes(swarm)


def prune_volumes(swarm: Deployment) -> None:
    for node, host in swarm.cluster.running.items():
        host.engine.post("/containers/prune")  # a stopped container would protect the volume
        swarm.ctl("volume", "prune", "--all", "--force", "--node", node)


def prune_everything(swarm: Deployment) -> None:
    for node in swarm.cluster.running:
        swarm.ctl("system", "prune", "--all", "--volumes", "--force", "--node", node)
    prune_volumes(swarm)


@contextlib.contextmanager
def _scaled_to_zero(swarm: Deployment) -> Iterator[None]:
    services = [swarm.stack.database, READER] if swarm.stack.has_reader else [swarm.stack.database]
    swarm.ctl("service", "scale", "--detach", *(f"{service}=0" for service in services))
    wait_for("the containers to stop", lambda: not any(map(swarm.nodes_of, services)))
    yield
    swarm.ctl("service", "scale", "--detach", *(f"{service}=1" for service in services))


def remove_and_deploy(swarm: Deployment) -> None:
    swarm.ctl("stack", "rm", STACK)
    assert swarm.nodes_of() == [], "stack rm succeeded, but the database is running"
    swarm.deploy("--detach")


def toggle_reader(swarm: Deployment) -> None:
    swarm.deploy("--detach", has_reader=not swarm.stack.has_reader)


def migrate(swarm: Deployment) -> None:
    swarm.deploy(schema=swarm.stack.schema + 1)
    assert swarm.has_schema(), "the deploy succeeded, but its migration has not run"


def rename_service(swarm: Deployment) -> None:
    swarm.deploy(service="pg" if swarm.stack.service == "db" else "db")


def roll_back_stack(swarm: Deployment) -> None:
    with _rolled_back(swarm):
        swarm.rng.choice((update_stop_first, migrate, rename_service))(swarm)


def rename_volume_and_roll_back(swarm: Deployment) -> None:
    """During the prune, only the previous release refers to the real data."""
    name = f"typo{len(swarm.log)}"
    with _rolled_back(swarm):
        since = time.time()
        swarm.deploy(volume=name)
        node = swarm.query("select current_setting('app.node')")
        prune_everything(swarm)
    swarm.client.accept_loss(since, time.time())
    swarm.check()
    swarm.cluster[node].engine.post("/containers/prune")
    remove_volume(swarm, node, f"{STACK}_{name}")


def remove_volume(swarm: Deployment, node: str, name: str) -> None:
    """A scheduled backup may be reading it."""

    def remove() -> bool:
        done = swarm.ctl("volume", "rm", "--node", node, name, check=False)
        assert done.returncode == 0 or "back" in done.stderr, done.stderr
        return done.returncode == 0

    wait_for(f"the removal of {name} on {node}", remove)


@contextlib.contextmanager
def _rolled_back(swarm: Deployment) -> Iterator[None]:
    update_stop_first(swarm)  # the last release may be one that failed
    before = swarm.stack
    yield
    swarm.ctl("stack", "rollback", STACK)
    swarm.stack = before


def change_constraint(swarm: Deployment) -> None:
    """Adds or replaces the constraint; most choices exclude the database's node."""
    node = swarm.server().node
    choices = (
        f"node.hostname != {node}",
        f"node.hostname == {swarm.rng.choice(list(swarm.cluster.hosts))}",
        f"node.role == {'manager' if node in WORKERS else 'worker'}",
    )
    free = swarm.histories.free_nodes()
    possible = [
        one for one in choices if any(map(replace(swarm.stack, constraint=one).allows, free))
    ]
    swarm.deploy(constraint=swarm.rng.choice(possible))
    node = swarm.server().node
    assert swarm.stack.allows(node), f"the deploy succeeded, but the database runs on {node}"


def remove_constraint(swarm: Deployment) -> None:
    swarm.deploy(constraint="")


# ------------------------------------------------------------------------------------- hosts


def restart_daemon(swarm: Deployment) -> None:
    node = _any_node(swarm)
    swarm.note(f"  SIGTERM for swarmd on {node}")
    swarm.cluster.stop(node)
    swarm.cluster.start(node)


def kill_daemon(swarm: Deployment) -> None:
    crash(swarm, _any_node(swarm), "kill")


def kill_leader(swarm: Deployment) -> None:
    crash(swarm, swarm.cluster.leader(), "kill")


def reboot(swarm: Deployment) -> None:
    crash(swarm, swarm.server().node, "power cut")


def cut_all_power(swarm: Deployment) -> None:
    nodes = swarm.rng.sample(list(swarm.cluster.hosts), len(swarm.cluster.hosts))
    swarm.note(f"  power cut of {nodes}")
    swarm.cluster.kill_all()  # so that no manager reacts to the first hosts' failure
    for node in nodes:
        swarm.cluster.power_cut(node)
    swarm.cluster.start(*nodes)


def update_while_down(swarm: Deployment) -> None:
    """The task must wait for its node, and neither ``status`` nor the deploy may report success."""
    node = swarm.server().node
    swarm.note(f"  power cut of {node}")
    swarm.cluster.power_cut(node)
    swarm.wait_until_down(node)
    _assert_status_names_database(swarm)
    deploy = swarm.deploy("--wait-timeout", "2s", check=False, revision=swarm.stack.revision + 1)
    assert swarm.nodes_of() == [], f"the database started on {swarm.nodes_of()} without its data"
    assert deploy.returncode == 1, f"the deploy exited with {deploy.returncode}: {deploy.stdout}"
    _assert_status_names_database(swarm)
    swarm.cluster.start(node)


def _assert_status_names_database(swarm: Deployment) -> None:
    status = swarm.ctl("status", check=False)
    output = status.stdout + status.stderr
    assert status.returncode == 1, f"status exited with {status.returncode}:\n{output}"
    assert swarm.stack.database in output, f"status does not name the service:\n{output}"


def _any_node(swarm: Deployment) -> str:
    """The database's node half of the time."""
    return swarm.rng.choice([swarm.rng.choice(list(swarm.cluster.hosts)), swarm.server().node])


def crash(swarm: Deployment, node: str, fault: str, *, until_down: bool = False) -> None:
    """Kills a node's swarmd or cuts its power, and starts it again."""
    swarm.note(f"  {fault} of {node}")
    {"kill": swarm.cluster.kill, "power cut": swarm.cluster.power_cut}[fault](node)
    if until_down:
        swarm.wait_until_down(node)
    swarm.cluster.start(node)


# ------------------------------------------------------------------------------------- moves


def move(swarm: Deployment) -> None:
    _, target = plan_move(swarm)
    swarm.ctl("volume", "move", VOLUME, target)
    _assert_moved(swarm, target)


def drain(swarm: Deployment) -> None:
    source, _ = plan_move(swarm)
    swarm.ctl("node", "drain", source)
    _assert_drained(swarm, source)
    swarm.set_availability(source, "active")


def drain_and_reboot(swarm: Deployment) -> None:
    """``--volumes wait`` stops the database and leaves its data on the node."""
    node = swarm.server().node
    swarm.ctl("node", "drain", "--volumes", "wait", node)
    _assert_drained(swarm, node)
    crash(swarm, node, "power cut")
    assert swarm.nodes_of() == [], f"the database started on {swarm.nodes_of()} during the drain"
    swarm.set_availability(node, "active")
    assert swarm.server().node == node, f"the volume has left {node}"


def interrupt_move(swarm: Deployment, victim: str, phase: str = "", fault: str = "") -> None:
    """Interrupts a move that ``volume move`` or a drain started; it may complete or fail.

    Args:
        swarm: The deployment.
        victim: "source", "target", "leader", or "command" for Ctrl-C.
        phase: The earliest phase in which to interrupt; random by default.
        fault: "kill" or "power cut"; random by default.
    """
    phase = phase or swarm.rng.choice(PHASES)
    fault = fault or swarm.rng.choice(("kill", "power cut"))
    is_drain, until_down = swarm.rng.random() < 0.25, swarm.rng.random() < 0.25
    source, target = plan_move(swarm)
    leader = swarm.cluster.leader()
    arguments = ("node", "drain", source) if is_drain else ("volume", "move", VOLUME, target)
    with in_background(swarm, *arguments) as command:
        seen = _wait_for_phase(swarm, phase, command)
        reached = seen["Phase"] if seen else "done"
        swarm.note(f"  interrupting the {victim} in phase {reached}")
        if victim == "command":
            command.send_signal(signal.SIGINT)
        else:
            nodes = {"source": source, "target": seen["To"] if seen else target, "leader": leader}
            crash(swarm, nodes[victim], fault, until_down=until_down)
        output, _ = command.communicate(timeout=WAIT_SECONDS_MAX)
    swarm.note(f"  exit code {command.returncode}: {output.strip()[-300:]!r}")
    print(f"    {arguments[1]} interrupted in phase {reached}: exit code {command.returncode}")
    assert "Traceback" not in output, output
    assert seen or command.returncode == 0, f"the move failed before the fault:\n{output}"
    if is_drain:
        if command.returncode == 0:
            _assert_drained(swarm, source)
        swarm.set_availability(source, "active")
    elif command.returncode == 0:
        _assert_moved(swarm, target)


def plan_move(swarm: Deployment) -> tuple[str, str]:
    """The database's node and another eligible one; removes a constraint that leaves none."""
    source = swarm.server().node
    others = [node for node in swarm.histories.free_nodes() if node != source]
    if not any(map(swarm.stack.allows, others)):
        remove_constraint(swarm)
        source = swarm.check().node
    targets = [
        node for node in swarm.histories.free_nodes() if node != source and swarm.stack.allows(node)
    ]
    return source, swarm.rng.choice(targets)


def _wait_for_phase(
    swarm: Deployment, phase: str, command: subprocess.Popen[str]
) -> dict[str, Any] | None:
    """The move once it has reached a phase; None if the command exits first."""
    later = PHASES[PHASES.index(phase) :]
    seen: list[dict[str, Any]] = []

    def has_reached() -> bool:
        moves = (copy["Move"] for copy in swarm.copies() if copy["Move"])
        seen.extend(found for found in moves if found["Phase"] in later)
        return bool(seen) or command.poll() is not None

    wait_for(f"the move to reach phase {phase}", has_reached, pause=PHASE_POLL_SECONDS)
    return seen[0] if seen else None


@contextlib.contextmanager
def in_background(swarm: Deployment, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    """Runs swarmctl with the default SIGINT handling, which background jobs of a shell do not inherit."""
    manager = swarm.manager
    swarm.note(f"  {manager.hostname}$ swarmctl {' '.join(arguments)} &")
    release = manager.release
    with subprocess.Popen(
        ["env", "--default-signal=INT", release.python, "-m", "cli.swarmctl.main", "-H", manager.socket, *arguments],
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
        cwd=release.source, env=release.environment,
    ) as command:  # fmt: skip
        try:
            yield command
        finally:
            command.kill()


def _assert_moved(swarm: Deployment, target: str) -> None:
    node = swarm.server().node
    assert node == target, f"the move to {target} succeeded, but the database runs on {node}"


def _assert_drained(swarm: Deployment, node: str) -> None:
    left = [
        service for service in (swarm.stack.database, READER) if swarm.containers(node, service)
    ]
    assert left == [], f"the drain succeeded, but {node} still runs {left}"
