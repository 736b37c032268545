"""What still runs while the swarm has no quorum, by the last stored state, and how to get one back. Pure."""

from collections.abc import Iterator, Mapping

from common.model.node import ManagerStatus, Reachability
from common.model.task import TaskState
from common.services.disconnect import enforced_lease, grantor_of
from common.text.wording import and_more, named
from manager.cluster.reasons import swarmctl
from manager.store.filtered import FilteredState
from manager.store.state import State
from manager.volumes.claims import name_of_node


def lost_quorum_reasons(state: State, managers: Mapping[str, ManagerStatus]) -> Iterator[str]:
    """No node reports to a manager without a leader, so these are rules, and not observations."""
    lost = {
        key for key, status in managers.items() if status.reachability is not Reachability.REACHABLE
    }
    if 2 * len(lost) > len(managers):
        yield "if the other managers are only cut off from this one, they have a quorum: run `swarmctl status` there"
    yield "without a quorum, tasks and routes keep running on the hosts that are up, but nothing restarts or fails over"
    yield from _exceptions(state, lost)
    if lost:
        yield f"start or reconnect {named('manager', sorted(name_of_node(state, key) for key in lost))}"
    if 2 * len(lost) >= len(managers) and not isinstance(state, FilteredState):
        command = swarmctl("swarm init --force-new-cluster")
        yield f"only if those hosts are off for good, run `{command}` on the most up-to-date manager that is left"


def _exceptions(state: State, lost: set[str]) -> Iterator[str]:
    fates: dict[str, set[str]] = {}
    for task in state.tasks.values():
        if task.status.state is not TaskState.RUNNING or not task.service_id:
            continue
        grantor = grantor_of(task)
        standby = state.standbys.get(grantor.standby_id) if grantor else None
        if task.node_id in lost:
            fate = "with tasks on an unreachable manager"
        elif not enforced_lease(task):
            continue
        elif grantor is None:
            fate = "stopped at the end of their lease"
        elif not (standby and standby.pair and standby.pair.status.is_linked):
            fate = "paused, since they have no direct link to their standby"
        elif standby.target_id in lost:
            fate = "probably paused, since their standby is on an unreachable manager"
        else:
            fate = "that run if they reach their standby, and are paused otherwise"
        fates.setdefault(fate, set()).add(task.service_name)
    for fate, names in sorted(fates.items()):
        yield f"services {fate}: {and_more(sorted(names))}"
