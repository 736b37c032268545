"""Inspects all hosts of a command in parallel, and finds their swarm. Changes nothing."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from cli.swarmctl.cluster.checks import Problem, install_problems, state_problem
from cli.swarmctl.cluster.facts import Swarm, Target
from cli.swarmctl.cluster.fleet import Fleet
from cli.swarmctl.cluster.host_steps import fetch_swarm, inspect_host, self_test
from cli.swarmctl.cluster.inventory import Inventory
from cli.swarmctl.cluster.release import Release
from cli.swarmctl.cluster.selection import (
    current_hosts,
    manager_hosts,
    no_manager_problem,
    trusted_managers,
    unconfirmed_managers,
)
from cli.swarmctl.cluster.ssh import HostError

LEADER_SECONDS_MAX: Final = 30.0
_MOVED: Final = "If its address has changed, name the new one with --member."


@dataclass(frozen=True, kw_only=True)
class Survey:
    """The hosts and their swarm at the start of a command."""

    targets: Sequence[Target]
    swarm: Swarm | None
    managers: Sequence[str]
    """The hosts that are managers of that swarm."""
    hosts: Mapping[str, str]
    """Node IDs by ssh destination, also of saved hosts that could not be inspected."""
    problems: Sequence[Problem]
    """Of the swarm, and of hosts on the command line that could not be inspected."""
    unreached: Sequence[Problem]
    """Of saved hosts that could not be inspected, or whose swarmd is stopped or locked."""


def survey(
    fleet: Fleet,
    release: Release,
    inventory: Inventory,
    roles: Mapping[str, str],
    *,
    may_create: bool = False,
) -> Survey:
    """``roles`` has the hosts on the command line; the fleet's other hosts come from the inventory."""
    targets, failed = _inspect(fleet, release, roles)
    trusted = trusted_managers(targets, inventory.cluster_id, inventory.managers, roles)
    managers = [target.name for target in trusted]
    problems = [problem for problem in failed if problem.host in roles]
    swarm, hosts = None, dict(inventory.hosts)
    if managers:
        try:
            swarm = fleet.retry(lambda: ask_managers(fleet, managers), LEADER_SECONDS_MAX)
        except HostError as error:
            problems.append(Problem("swarm", str(error)))
            targets = [
                target for target in targets if target.is_new
            ]  # the others' swarm is unknown
    elif not may_create or any(one.node_id == hosts.get(one.name) != "" for one in targets):
        problems.append(no_manager_problem(targets, inventory.cluster_id, inventory.managers))
        targets = [target for target in targets if not target.node_id]  # their swarm is unknown
    if swarm:
        unconfirmed = unconfirmed_managers(inventory.hosts, targets, swarm, roles)
        problems += unconfirmed
        hosts = current_hosts(inventory.hosts, targets, swarm)
        responding = {target.name for target in targets} - dict(unconfirmed).keys()
        managers = [name for name in manager_hosts(hosts, swarm) if name in responding] or managers
        for name in [name for name in fleet.sessions if name not in roles and name not in hosts]:
            fleet.show(name, "skipped: no longer a node, or listed under another name")
        targets = [target for target in targets if target.name in roles or target.name in hosts]
    unreached = [
        problem for problem in failed if problem.host in hosts and problem.host not in roles
    ]
    return Survey(
        targets=targets,
        swarm=swarm,
        managers=managers,
        hosts=hosts,
        problems=problems,
        unreached=unreached,
    )


def _inspect(
    fleet: Fleet, release: Release, roles: Mapping[str, str]
) -> tuple[list[Target], list[Problem]]:
    """The hosts that were inspected, and a problem for each other one.

    A saved host whose swarmd is stopped or locked reports no node ID. It counts as down, so that it stays saved.
    """
    failed = [
        Problem(name, text if name in roles else f"{text}\n{_MOVED}")
        for name, text in fleet.connect()
    ]

    def inspect(name: str) -> Target:
        fleet.show(name, "checking")
        session = fleet.sessions[name]
        show_wait = partial(fleet.show, name, "waiting for a running installer")
        facts = inspect_host(session, release, show_wait)
        if name not in roles and not facts.membership.node_id and (text := state_problem(facts)):
            raise HostError(text)
        target = Target(host=session.host, facts=facts, role=roles.get(name, ""))
        if target.is_new and not any(install_problems(facts, release.version)):
            return replace(target, facts=replace(facts, kernel_problem=self_test(session, release)))
        return target

    reached = [name for name in fleet.sessions if name not in dict(failed)]
    inspected, more = fleet.attempt(reached, inspect)
    return list(inspected.values()), failed + more


def ask_managers(fleet: Fleet, managers: Collection[str]) -> Swarm:
    """The swarm, from the first of these managers that responds.

    Raises:
        HostError: none does.
    """
    reason = "there is no manager"
    for name in managers:
        try:
            return fetch_swarm(fleet.sessions[name])
        except HostError as error:
            reason = f"{name}: {error}"
    raise HostError(f"cannot read the state of the swarm: {reason}")
