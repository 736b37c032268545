"""What a rewind waits for while it locks its stack."""

from collections.abc import Iterator

from common.model.stack import Release, Rewind, RewindPhase
from common.text.wording import named
from manager.data.rewinds.transitions import running_tasks, step_error
from manager.store.state import State
from manager.volumes.claims import is_node_lost, name_of_node
from manager.volumes.standbys import current_copies


def awaited_step(state: State, release: Release, rewind: Rewind) -> str:
    """Completes "waiting for …"."""
    if rewind.phase is RewindPhase.STOPPING:
        is_running = running_tasks(state, release.stack)
        return "the services to stop" if is_running else "the present to become a restore point"
    volumes = named("volume", [name for group in rewind.groups for name in group.volumes])
    return f"the earlier data of {volumes} to be {'written' if rewind.is_committed else 'prepared'}"


def delays(state: State, stack: str) -> Iterator[str]:
    """Yields why volumes still wait for a committed rewind, which may outlast its release."""
    for standby in state.standbys_by_stack.of(stack):
        order, host = standby.rewind, name_of_node(state, standby.source_id)
        is_waiting = current_copies(state, standby) and not standby.is_done(standby.source)
        if not (order and order.is_committed and is_waiting):
            continue
        if is_node_lost(state, standby.source_id):
            yield (
                f"node {host} is down: the rewind continues when it returns, after a failover, "
                f"or after `swarmctl node recover {host}`"
            )
        elif standby.source.ended_id == order.step_id:
            yield f"{step_error(state, standby)}; it keeps trying"
            yield "if that cannot be repaired, " + (
                f"shut down node {host} and run `swarmctl node recover {host}`"
                if standby.is_complete and not standby.is_local
                else "remove the stack and its volumes once the release has failed, and restore a backup"
            )
