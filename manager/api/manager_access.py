"""Access to this node's manager, with Docker's errors where there is none, and what follows from the quorum."""

from collections.abc import Mapping

from aiohttp import web

from common.engine_api.http import flag
from common.error_codes import ErrorCode
from common.errors import InvalidInputError, NotInSwarmError, UnavailableError
from common.model.node import ManagerStatus, Reachability
from common.system.clock import Clock
from manager.api.interfaces import LocalState, RunningManager, SwarmNode
from manager.cluster.clock.clocks import DerivedClock
from manager.raft.storage.key_file import LOCKED

STALE_PARAMETER = "stale"
STALE_HEADER = "X-Swarmd-Stale"
_NOT_A_MANAGER = "This node is not a swarm manager. "
_NO_MANAGER = {
    LocalState.INACTIVE: _NOT_A_MANAGER
    + 'Use "docker swarm init" or "docker swarm join" to connect this node to swarm and try again.',
    LocalState.PENDING: _NOT_A_MANAGER
    + "Manager is being prepared or has trouble connecting to the cluster.",
    LocalState.ACTIVE: _NOT_A_MANAGER
    + "Worker nodes can't be used to view or modify cluster state. "
    "Please run this command on a manager node or promote the current node to a manager.",
}


def manager_of(node: SwarmNode) -> RunningManager:
    """The manager of this node.

    Raises:
        NotInSwarmError: it has none.
    """
    manager = node.manager
    if manager is not None:
        return manager
    state = node.local_state()
    if state is LocalState.ERROR:
        raise NotInSwarmError(_NOT_A_MANAGER + node.local_error(), code=ErrorCode.NOT_A_MANAGER)
    if state is LocalState.LOCKED:
        raise NotInSwarmError(LOCKED)
    raise NotInSwarmError(_NO_MANAGER[state], code=ErrorCode.NOT_A_MANAGER)


def swarm_clock(node: SwarmNode, wall: Clock) -> Clock:
    """Swarm time while this node is a manager."""
    return DerivedClock(wall, lambda: node.manager.store.now() if node.manager else wall.now())


def takes_stale(request: web.Request) -> bool:
    """Whether the client accepts this manager's state as it is, without asking the leader."""
    if request.method not in ("GET", "HEAD"):
        return False
    if STALE_PARAMETER in request.query:
        return flag(request, STALE_PARAMETER)
    text = request.headers.get(STALE_HEADER, "false").lower()
    if text not in ("true", "false"):
        raise InvalidInputError(f"invalid value {text!r} for header {STALE_HEADER}")
    return text == "true"


def has_leader(managers: Mapping[str, ManagerStatus]) -> bool:
    """Whether there is a known leader."""
    return any(one.leader for one in managers.values())


def can_lose(managers: Mapping[str, ManagerStatus], node_id: str) -> bool:
    """Whether the swarm keeps its quorum without this manager."""
    rest = [one for other, one in managers.items() if other != node_id]
    reachable = sum(one.reachability is Reachability.REACHABLE for one in rest)
    return reachable >= len(rest) // 2 + 1


def swarm_exists() -> UnavailableError:
    """Docker's error when this node is in a swarm already."""
    return UnavailableError(
        'This node is already part of a swarm. Use "docker swarm leave" to leave this swarm '
        "and join another one."
    )
