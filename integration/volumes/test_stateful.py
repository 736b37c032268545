"""The short form of ``./test.sh chaos --only stateful``: PostgreSQL keeps every acknowledged row."""

from integration.chaos import stateful_operations as chaos
from integration.chaos.stateful import run_operations

OPERATIONS = {
    "update, stop-first": chaos.update_stop_first,
    "update, start-first": chaos.update_start_first,
    "prune at 0 replicas": chaos.prune_at_zero_replicas,
    "add the reader": chaos.toggle_reader,
    "stack rm and deploy": chaos.remove_and_deploy,
    "update while the node is down": chaos.update_while_down,
    "move": chaos.move,
    "drain": chaos.drain,
    "source crash": lambda swarm: chaos.interrupt_move(swarm, "source", "stopping", "power cut"),
    "leader crash": lambda swarm: chaos.interrupt_move(swarm, "leader", "syncing", "kill"),
    "change the constraint": chaos.change_constraint,
    "power cut of all hosts": chaos.cut_all_power,
}


def test_no_acknowledged_row_is_lost() -> None:
    run_operations(seed=1, operations=OPERATIONS.items())
