"""``cluster upgrade``: builds the release on all hosts, saves a snapshot, and restarts one node at a time."""

import time
from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from cli.swarmctl import snapshot_file
from cli.swarmctl.cluster import inventory as inventories
from cli.swarmctl.cluster.checks import Problem, upgrade_problems
from cli.swarmctl.cluster.facts import Node, Swarm
from cli.swarmctl.cluster.fleet import Fleet, ProblemsError
from cli.swarmctl.cluster.host_steps import (
    activate,
    inspect_host,
    prepare,
)
from cli.swarmctl.cluster.inventory import Inventory
from cli.swarmctl.cluster.overlay_test import check_overlay
from cli.swarmctl.cluster.release import Release
from cli.swarmctl.cluster.restarts import HEALTHY_SECONDS_MAX, Restarts, swarm_problems
from cli.swarmctl.cluster.restic import warn_of_missing_restic
from cli.swarmctl.cluster.rollout import upgrade_order
from cli.swarmctl.cluster.routes import warn_of_missing_haproxy
from cli.swarmctl.cluster.ssh import HostError
from cli.swarmctl.cluster.survey import Survey, survey
from common.system.stopwatch import now

RETURN_SECONDS_MAX: Final = 180.0
"""For a node to be back in service after the installer has restarted it."""


def upgrade_hosts(
    fleet: Fleet, release: Release, inventory: Inventory, members: Collection[str], *, dry_run: bool
) -> list[str]:
    """Returns the lines to print at the end.

    Raises:
        ProblemsError: a check failed, or a node did not come back.
    """
    found = survey(fleet, release, inventory, dict.fromkeys(members, ""))
    outdated = {
        target.node_id: target.name
        for target in found.targets
        if not target.facts.runs(release.digest)
    }
    swarm = _checked(fleet, release, found, outdated)
    if dry_run:
        return list(_plan(swarm, outdated, release))

    hosts, managers = dict(found.hosts), tuple(found.managers)
    inventories.save(replace(inventory, cluster_id=swarm.id, hosts=hosts, managers=managers))
    fleet.has_changed, count = True, len(outdated)
    if outdated:
        upgrade = _Upgrade(fleet, release, found)
        fleet.each(outdated.values(), upgrade.build)
        warn_of_missing_restic(fleet, found.targets)
        warn_of_missing_haproxy(fleet, found.targets)
        fleet.say(f"Saved a snapshot in {upgrade.save_snapshot(inventory.name, outdated)}")
        while outdated:
            swarm = upgrade.restart_next(outdated)
        if joined := [node for node in swarm.nodes.values() if node.id not in found.hosts.values()]:
            raise ProblemsError(
                Problem(node.hostname, "it joined during the upgrade: add it with --member")
                for node in joined
            )
        fleet.say(f"Every node runs {release}")
    active = {node.id for node in swarm.nodes.values() if node.is_active}
    tested = [name for name, node_id in found.hosts.items() if node_id in active]
    summary = check_overlay(fleet, release, tested, found.managers[0], swarm)
    for name in found.hosts:
        fleet.show(name, "ready" if name in tested else "ready; overlay not tested: not active")
    return [
        summary,
        f"Cluster {inventory.name} runs {release} (upgraded nodes: {count} of {len(swarm.nodes)}).",
    ]


def _checked(fleet: Fleet, release: Release, found: Survey, outdated: Collection[str]) -> Swarm:
    swarm = found.swarm
    of_hosts = upgrade_problems(found.targets, swarm, release.version, release.digest)
    problems = swarm_problems(found, of_hosts, outdated)
    for target in found.targets:
        state = (
            f"checked: runs {target.facts.version}" if target.node_id in outdated else "up to date"
        )
        fleet.show(target.name, "has problems" if target.name in dict(problems) else state)
    if problems or swarm is None:
        raise ProblemsError(problems)
    if len(found.managers) == 1 and found.hosts[found.managers[0]] in outdated:
        fleet.say(
            "WARNING: the API is unavailable while the only manager restarts; containers keep running"
        )
    return swarm


def _plan(swarm: Swarm, outdated: Mapping[str, str], release: Release) -> Iterator[str]:
    if not outdated:
        yield f"All checks passed. Every node already runs {release}."
        return
    yield f"All checks passed. Without --dry-run: build {release}, save a snapshot, and restart swarmd in this order:"
    for node in upgrade_order(swarm, outdated):
        yield f"  {outdated[node.id]}: {'leader' if node.is_leader else node.role} {node.hostname}, now {node.version}"


class _Upgrade:
    """The steps that change hosts."""

    def __init__(self, fleet: Fleet, release: Release, found: Survey) -> None:
        self._fleet, self._release = fleet, release
        self._managers = found.managers
        self._restarts = Restarts(fleet, found)

    def build(self, name: str) -> None:
        """Builds the release on a host; nothing is restarted."""
        self._fleet.show(name, f"building {self._release}")
        if warning := prepare(self._fleet.sessions[name], self._release):
            self._fleet.say(f"WARNING: {name}: {warning}")
        self._fleet.show(name, "built, waiting")

    def save_snapshot(self, cluster: str, outdated: Collection[str]) -> Path:
        """Writes a new file: a resumed upgrade must not replace the snapshot from before the first restart."""
        self._restarts.healthy_swarm(outdated)
        path = (
            inventories.directory()
            / f"{cluster}-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime(now()))}.snapshot"
        )

        def save(name: str) -> None:
            with self._fleet.sessions[name].api() as client:
                snapshot_file.save(path, client.stream("/swarm/snapshot"))

        self._fleet.one(
            self._managers[0],
            lambda name: self._fleet.retry(lambda: save(name), HEALTHY_SECONDS_MAX),
        )
        return path

    def restart_next(self, outdated: dict[str, str]) -> Swarm:
        """Upgrades one node and removes it from ``outdated``. The leader may change, so the order is not fixed."""
        swarm = self._restarts.healthy_swarm(outdated)
        if removed := [name for node_id, name in outdated.items() if node_id not in swarm.nodes]:
            raise ProblemsError(
                Problem(name, "it was removed from the swarm during the upgrade")
                for name in removed
            )
        node = upgrade_order(swarm, outdated)[0]
        self._fleet.one(outdated.pop(node.id), lambda name: self._restart(name, node, swarm))
        return swarm

    def _restart(self, name: str, node: Node, swarm: Swarm) -> None:
        fleet, session = self._fleet, self._fleet.sessions[name]
        unlock_key = self._restarts.unlock_key(name, node, swarm)
        fleet.show(name, "restarting swarmd")
        try:
            activate(session, self._release)
        except HostError as error:
            try:
                # The installer has restored the previous release.
                self._restarts.unlock(name, unlock_key)
            except HostError as locked:
                raise HostError(f"{error}\nIt may also be locked: {locked}") from error
            raise
        fleet.show(name, "waiting for the node")
        try:
            fleet.retry(lambda: self._check_returned(name, node, unlock_key), RETURN_SECONDS_MAX)
        except HostError as error:
            raise HostError(
                f"did not come back within {RETURN_SECONDS_MAX:.0f} s: {error}\nSee journalctl -u swarmd there. "
                "To go back, run /opt/swarmd/current/share/swarmd/install.sh rollback"
            ) from error
        fleet.show(name, "upgraded")

    def _check_returned(self, name: str, node: Node, unlock_key: str) -> None:
        self._restarts.check_returned(name, node, unlock_key)
        session = self._fleet.sessions[name]
        if not inspect_host(session, self._release).runs(self._release.digest):
            raise HostError("the running swarmd is not the new release")
