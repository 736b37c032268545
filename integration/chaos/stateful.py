"""``./test.sh chaos --only stateful``: random operations and faults on a PostgreSQL stack with scheduled backups."""

import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from unittest.mock import patch

from integration.chaos import stateful_losses as losses
from integration.chaos import stateful_operations as ops
from integration.support.host import Host
from integration.support.one_writer import one_writer
from integration.support.stateful import Deployment, deployment

OPERATIONS_PER_ROUND = 20
Operation = Callable[[Deployment], None]


def run_stateful(seed: int, rounds: int) -> None:
    """Runs ``OPERATIONS_PER_ROUND`` random operations per round; stops at the first violation."""
    count = rounds * OPERATIONS_PER_ROUND
    print(f"==> PostgreSQL: {count} operations", flush=True)
    weights = [weight for weight, _ in OPERATIONS.values()]
    titles = random.Random(seed).choices(list(OPERATIONS), weights, k=count)
    operations = [
        ("first migration", ops.migrate),
        ("schedule backups", losses.schedule_backups),
        *((title, OPERATIONS[title][1]) for title in titles),
        ("read the kept backups", lambda swarm: swarm.histories.read_backups()),
    ]
    with patch.object(Host, "is_forked", new=True):
        run_operations(seed, operations, losses.SNAPSHOT_OPTIONS)


def run_operations(
    seed: int, operations: Iterable[tuple[str, Operation]], options: Sequence[str] = ()
) -> None:
    """Deploys the stack on a new swarm and runs the operations while the client writes."""
    with deployment("p", ops.WORKERS, options=options) as swarm, swarm.client.writing():
        swarm.note(f"seed {seed}")
        with swarm.step("deploy"):
            swarm.deploy("--detach")
        for number, (title, operation) in enumerate(operations, 1):
            # Polling draws a varying number of values, which must not affect the next operation.
            swarm.rng.seed(f"{seed}:{number}")
            with one_writer(swarm.cluster), swarm.step(f"{number}. {title}"):
                operation(swarm)


OPERATIONS: Mapping[str, tuple[int, Operation]] = {
    "update, stop-first": (2, ops.update_stop_first),
    "update, start-first": (2, ops.update_start_first),
    "container crash": (2, ops.crash_container),
    "scale to 0 and back": (2, ops.scale_to_zero),
    "prune at 0 replicas": (2, ops.prune_at_zero_replicas),
    "stack rm and deploy": (2, ops.remove_and_deploy),
    "add or remove the reader": (2, ops.toggle_reader),
    "change the constraint": (2, ops.change_constraint),
    "remove the constraint": (2, ops.remove_constraint),
    "daemon restart": (1, ops.restart_daemon),
    "daemon crash": (2, ops.kill_daemon),
    "leader crash": (2, ops.kill_leader),
    "reboot": (2, ops.reboot),
    "power cut of all hosts": (1, ops.cut_all_power),
    "update while the node is down": (2, ops.update_while_down),
    "move": (2, ops.move),
    "drain": (2, ops.drain),
    "drain --volumes wait and reboot": (2, ops.drain_and_reboot),
    "source crash during a move": (2, lambda swarm: ops.interrupt_move(swarm, "source")),
    "target crash during a move": (2, lambda swarm: ops.interrupt_move(swarm, "target")),
    "leader crash during a move": (2, lambda swarm: ops.interrupt_move(swarm, "leader")),
    "Ctrl-C during a move": (2, lambda swarm: ops.interrupt_move(swarm, "command")),
    "prune everything": (4, ops.prune_everything),
    "migration": (3, ops.migrate),
    "rename the service": (3, ops.rename_service),
    "stack rollback": (2, ops.roll_back_stack),
    "rename the volume, prune and roll back": (2, ops.rename_volume_and_roll_back),
    "backup": (2, losses.back_up),
    "host lost for good": (2, partial(losses.lose_host, returns=False)),
    "host returns after a recovery": (2, partial(losses.lose_host, returns=True)),
    "recovery after node rm": (2, losses.remove_node_and_recover),
    "snapshot rollback": (3, losses.roll_back_snapshot),
    "give up a history": (1, losses.give_up_a_history),
}
"""The relative frequency and the function of each operation."""
