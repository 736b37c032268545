"""What an upgrade and a reboot share: the checks before a node restarts, and those of its return."""

from collections.abc import Collection
from typing import Final

from cli.swarmctl.cluster.checks import Problem
from cli.swarmctl.cluster.facts import Node, Swarm
from cli.swarmctl.cluster.fleet import Fleet, ProblemsError
from cli.swarmctl.cluster.host_steps import check_quorum, fetch_membership, fetch_swarm
from cli.swarmctl.cluster.rollout import node_problem, restart_problems
from cli.swarmctl.cluster.ssh import HostError
from cli.swarmctl.cluster.survey import Survey, ask_managers

HEALTHY_SECONDS_MAX: Final = 30.0
"""For the swarm to be healthy before a restart."""


def swarm_problems(
    found: Survey, of_hosts: Collection[Problem], outdated: Collection[str]
) -> list[Problem]:
    """All reasons not to begin. The quorum must survive the restart of each ``outdated`` node."""
    problems = [*found.problems, *found.unreached, *of_hosts]
    if swarm := found.swarm:
        problems += restart_problems(swarm, outdated)
        problems += [
            Problem(
                node.hostname,
                f"its ssh destination is unknown: add --member USER@{node.address or 'HOST'}",
            )
            for node in swarm.nodes.values()
            if node.is_ready and node.id not in found.hosts.values()
        ]
    return problems


class Restarts:
    """The steps around the restart of one node."""

    def __init__(self, fleet: Fleet, found: Survey) -> None:
        self._fleet, self._managers = fleet, found.managers
        self.names = {node_id: name for name, node_id in found.hosts.items()}
        """The ssh destinations by node ID."""

    def healthy_swarm(self, outdated: Collection[str]) -> Swarm:
        """Waits until every node is in service; raises ``ProblemsError`` otherwise."""
        problems: list[Problem] = []

        def look() -> Swarm:
            problems.clear()
            swarm = ask_managers(self._fleet, self._managers)
            problems.extend(restart_problems(swarm, outdated))
            if problems:
                raise HostError
            # The list of nodes notices a lost one only after its heartbeats have timed out.
            managers = [
                self.names[node.id]
                for node in swarm.nodes.values()
                if node.manager_address and node.id in self.names
            ]
            for name in managers:
                try:
                    check_quorum(self._fleet.sessions[name])
                except HostError as error:
                    problems.append(Problem(name, f"the manager does not respond: {error}"))
                    raise
            return swarm

        try:
            return self._fleet.retry(look, HEALTHY_SECONDS_MAX)
        except HostError as error:
            raise ProblemsError(problems or [Problem("swarm", str(error))]) from error

    def unlock_key(self, name: str, node: Node, swarm: Swarm) -> str:
        """Empty unless the node will be locked."""
        if not (swarm.is_autolocked and node.manager_address):
            return ""
        with self._fleet.sessions[name].api() as client:
            return str(client.get("/swarm/unlockkey")["UnlockKey"])

    def unlock(self, name: str, key: str) -> None:
        """Unlocks the manager, if it is locked."""
        session = self._fleet.sessions[name]
        if key and fetch_membership(session).state == "locked":
            with session.api() as client:
                client.post("/swarm/unlock", {"UnlockKey": key})

    def check_returned(self, name: str, node: Node, unlock_key: str) -> None:
        """A node stays Ready through a short restart, so a request must also pass through its new session."""
        self.unlock(name, unlock_key)
        session = self._fleet.sessions[name]
        witness = self._fleet.sessions[
            next((other for other in self._managers if other != name), name)
        ]
        listed = fetch_swarm(session if node.manager_address else witness).nodes.get(node.id)
        if problem := node_problem(listed) if listed else "the swarm no longer lists it":
            raise HostError(problem)
        with witness.api() as client:
            client.on_node(node.id).get("/version")
