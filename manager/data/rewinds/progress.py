"""What a rewind waits for while it locks its stack."""

from common.model.stack import Release, Rewind, RewindPhase
from common.text.wording import named
from manager.data.rewinds.transitions import running_tasks, step_error
from manager.store.state import State
from manager.volumes.claims import is_node_lost, name_of_node


def awaited_step(state: State, release: Release, rewind: Rewind) -> str:
    """Completes "waiting for …"."""
    if rewind.phase is RewindPhase.STOPPING:
        is_running = running_tasks(state, release.stack)
        return "the services to stop" if is_running else "the present to become a restore point"
    volumes = named("volume", [name for group in rewind.groups for name in group.volumes])
    return f"the earlier data of {volumes} to be {'written' if rewind.is_committed else 'prepared'}"


def delays(state: State, rewind: Rewind) -> tuple[str, ...]:
    """What delays a rewind that can no longer be given up."""
    found = []
    for group in rewind.groups if rewind.is_committed else ():
        standby = state.standbys.get(group.standby_id)
        if standby and standby.is_locked and is_node_lost(state, standby.source_id):
            host = name_of_node(state, standby.source_id)
            found.append(
                f"node {host} is down: the rewind continues when it returns, after a failover, "
                f"or after `swarmctl node recover {host}`"
            )
        elif standby and (error := step_error(state, standby)):
            found.append(f"{error}; it keeps trying")
    return tuple(found)
