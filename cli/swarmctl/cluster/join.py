"""``cluster create`` and ``cluster add``: checks the hosts, installs swarmd, joins them, and tests the overlay.

Each step is derived from what the hosts report, so running a command again resumes it.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from cli.swarmctl.cluster import inventory as inventories
from cli.swarmctl.cluster.checks import Problem, is_routable, join_problems
from cli.swarmctl.cluster.facts import DATA_PATH_PORT, MANAGER, WORKER, Swarm, Target
from cli.swarmctl.cluster.fleet import Fleet, ProblemsError
from cli.swarmctl.cluster.host_steps import activate, fetch_membership, fetch_swarm
from cli.swarmctl.cluster.inventory import Inventory
from cli.swarmctl.cluster.overlay_test import check_overlay
from cli.swarmctl.cluster.ports import Ports, can_probe
from cli.swarmctl.cluster.release import Release
from cli.swarmctl.cluster.restic import warn_of_missing_restic
from cli.swarmctl.cluster.rollout import node_problem
from cli.swarmctl.cluster.routes import note_route_ports, warn_of_missing_haproxy
from cli.swarmctl.cluster.selection import manager_hosts
from cli.swarmctl.cluster.ssh import HostError
from cli.swarmctl.cluster.survey import Survey, survey
from cli.swarmctl.errors import CommandError
from cli.swarmctl.first_probes import probe_warnings
from cli.swarmctl.traffic import update_traffic

READY_SECONDS_MAX: Final = 180.0


@dataclass(frozen=True, kw_only=True)
class JoinRequest:
    """The command line of ``create`` or ``add``."""

    roles: Mapping[str, str]
    """By ssh destination, managers first; empty for ``--member``."""
    may_create: bool
    open_firewall: bool
    dry_run: bool
    data_path_port: int | None = None
    encrypt_traffic: bool = False


def join_hosts(
    fleet: Fleet, release: Release, inventory: Inventory, request: JoinRequest
) -> list[str]:
    """Returns the lines to print at the end.

    Raises:
        ProblemsError: a check or a step failed.
    """
    found = survey(fleet, release, inventory, request.roles, may_create=request.may_create)
    swarm, targets = found.swarm, found.targets
    is_encrypted = request.encrypt_traffic or bool(swarm and swarm.is_encrypted)
    ports = Ports(
        fleet,
        release,
        swarm,
        swarm.data_path_port if swarm else request.data_path_port or DATA_PATH_PORT,
        is_encrypted,
    )
    problems = [
        *found.problems,
        *_swarm_problems(found, inventory, request),
        *join_problems(targets, swarm, release.version, is_encrypted=is_encrypted),
    ]
    probed = [target for target in targets if _can_test_ports(target, targets, swarm)]
    problems += ports.problems(probed, will_open=request.open_firewall)
    for target in targets:
        fleet.show(target.name, "has problems" if target.name in dict(problems) else "checked")
    if problems:
        raise ProblemsError(problems)
    for warning in (
        *_warnings(found, release),
        *(_slow_encryption(targets) if is_encrypted else ()),
    ):
        fleet.say(f"WARNING: {warning}")
    if request.dry_run:
        return list(_plan(found, release, request))

    fleet.has_changed = True
    opens = request.open_firewall and any(target.facts.firewall for target in targets)
    if opens:
        ports.open(targets)
        _must_pass(ports.problems(probed))
    new = {target.name: target for target in targets if target.is_new}
    fleet.each(new, lambda name: _install(fleet, release, new[name]))
    warn_of_missing_restic(fleet, [target for target in targets if target.role])
    warn_of_missing_haproxy(fleet, new.values())
    note_route_ports(fleet, new.values())
    if len(probed) < len(targets):
        _must_pass(
            ports.problems(
                [target for target in targets if _is_ready(target, swarm) or target.is_new]
            )
        )
    swarm, manager, hosts = _form_swarm(fleet, found, inventory, ports)

    nodes = {target.name: swarm.nodes[hosts[target.name]] for target in targets}
    tested = [name for name, node in nodes.items() if node.is_ready and node.is_active]
    summary = check_overlay(fleet, release, tested, manager, swarm)
    for name, node in nodes.items():
        fleet.show(
            name,
            f"ready: {node.role} {node.hostname}" if name in tested else "not tested: not active",
        )
    return [summary, *_how_to_connect(inventory.name, swarm, manager)]


def _must_pass(problems: Sequence[Problem]) -> None:
    if problems:
        raise ProblemsError(problems)


def _is_ready(target: Target, swarm: Swarm | None) -> bool:
    node = swarm.nodes.get(target.node_id) if swarm else None
    return node is not None and node.is_ready


def _can_test_ports(target: Target, targets: Sequence[Target], swarm: Swarm | None) -> bool:
    """False for a host whose other problems would also show up as closed ports."""
    is_unique = [other.address for other in targets].count(target.address) == 1
    is_idle = target.is_new and not target.facts.has_swarm_data
    return (
        (is_idle or _is_ready(target, swarm))
        and is_unique
        and is_routable(target.address)
        and can_probe(target)
    )


def _swarm_problems(found: Survey, inventory: Inventory, request: JoinRequest) -> Iterator[Problem]:
    if found.swarm and request.data_path_port not in (None, found.swarm.data_path_port):
        yield Problem(
            "swarm", f"it already exists, with the data path port {found.swarm.data_path_port}"
        )
    if found.swarm is None:
        yield from found.unreached
    creates = request.may_create and not found.managers
    if creates and inventory.cluster_id and not inventory.hosts.keys() <= request.roles.keys():
        yield Problem(
            "swarm",
            f"the cluster {inventory.name} already exists ({', '.join(inventory.hosts)}): use cluster add, "
            f"choose another --name, or remove {inventories.path_of(inventory.name)}",
        )


def _warnings(found: Survey, release: Release) -> Iterator[str]:
    nodes = found.swarm.nodes if found.swarm else {}
    inspected = {target.node_id for target in found.targets}
    if unknown := sorted(node.hostname for node in nodes.values() if node.id not in inspected):
        yield f"these nodes are not checked, and their firewalls are not changed: {', '.join(unknown)}"
    for problem in found.unreached:
        yield f"{problem.host}: {problem.text}"
    members = [target for target in found.targets if not target.is_new]
    if outdated := [target.name for target in members if not target.facts.runs(release.digest)]:
        yield f"{', '.join(outdated)} may run another build than {release}: swarmctl cluster upgrade installs it"
    joining = sum(target.is_new and target.role == MANAGER for target in found.targets)
    count = joining + sum(node.role == MANAGER for node in nodes.values())
    if joining and count % 2 == 0:
        yield f"{count} managers tolerate no more failures than {count - 1}: use an odd number"
    if late := [target.name for target in found.targets if not can_probe(target)]:
        yield f"{', '.join(late)}: without Python, ports can be tested only after the installation"


def _slow_encryption(targets: Sequence[Target]) -> Iterator[str]:
    if names := [target.name for target in targets if target.facts.wireguard != "kernel"]:
        yield (
            f"{', '.join(names)}: the kernel has no WireGuard. wireguard-go encrypts instead, "
            "which is several times slower and takes 60 to 120 MB of memory"
        )


def _plan(found: Survey, release: Release, request: JoinRequest) -> Iterator[str]:
    yield "All checks passed. Without --dry-run:"
    has_swarm = found.swarm is not None
    if request.encrypt_traffic:
        yield "  swarm: encrypt all overlay traffic"
    for target in found.targets:
        steps = []
        if request.open_firewall and target.facts.firewall:
            steps.append(f"open the ports in {target.facts.firewall} to the other nodes")
        if target.is_new and not target.facts.runs(release.digest):
            packages = target.facts.missing_packages
            steps += [f"install the packages {packages}"] if packages else []
            if not target.facts.has_restic and target.facts.package_manager == "apt-get":
                steps.append("install restic")
            if not target.facts.has_haproxy and target.facts.package_manager == "apt-get":
                steps.append("install haproxy")
            steps.append(f"install {release}")
        if target.is_new:
            steps.append(
                f"{f'join as a {target.role}' if has_swarm else 'create the swarm'} at {target.address}"
            )
            has_swarm = True
        yield f"  {target.name}: {', '.join([*steps, 'test the overlay network'])}"


def _install(fleet: Fleet, release: Release, target: Target) -> None:
    if not target.facts.runs(release.digest):
        fleet.show(target.name, f"installing {release}")
        if warning := activate(fleet.sessions[target.name], release):
            fleet.say(f"WARNING: {target.name}: {warning}")
    fleet.show(target.name, "installed")


def _form_swarm(
    fleet: Fleet, found: Survey, inventory: Inventory, ports: Ports
) -> tuple[Swarm, str, dict[str, str]]:
    """Returns the swarm, one of its managers, and the node IDs by ssh destination."""
    new = {target.name: target for target in found.targets if target.is_new}
    hosts = dict(found.hosts) if found.swarm else {}
    if found.swarm:
        manager = min(found.managers, key=lambda name: not _is_leader(found, name))
        if ports.is_encrypted and not found.swarm.is_encrypted:
            fleet.one(manager, lambda name: _encrypt(fleet, name))
    else:
        first = new.pop(manager := next(iter(new)))
        # Marks the new swarm as ours.
        inventories.save(Inventory(inventory.name, "", {manager: ""}, (manager,)))
        hosts[manager] = fleet.one(manager, lambda _: _init(fleet, first, ports))

    def current(name: str) -> Swarm:
        return fleet.retry(lambda: fetch_swarm(fleet.sessions[name]), READY_SECONDS_MAX)

    swarm = fleet.one(manager, current)
    joining = [name for name, target in new.items() if target.role == MANAGER]
    managers = (*manager_hosts(hosts, swarm), *joining)
    inventory = replace(inventory, cluster_id=swarm.id, hosts=hosts, managers=managers)
    hosts |= dict.fromkeys(new, "")
    inventories.save(inventory)
    address = swarm.nodes[hosts[manager]].manager_address

    def join(name: str) -> None:
        if name in new:
            hosts[name] = _join(fleet, new[name], manager, address)
        _wait_until_ready(fleet, name, hosts[name], manager)
        if name in new:
            with fleet.sessions[name].api() as client:
                for warning in probe_warnings(client):
                    fleet.say(f"WARNING: {name}: {warning}")

    try:
        for target in found.targets:
            if target.role == MANAGER:  # one at a time: each one changes the quorum
                fleet.one(target.name, join)
        fleet.each([target.name for target in found.targets if target.role == WORKER], join)
    finally:
        inventories.save(inventory)
    return fleet.one(manager, current), manager, hosts


def _is_leader(found: Survey, name: str) -> bool:
    node = found.swarm.nodes.get(found.hosts.get(name, "")) if found.swarm else None
    return node is not None and node.is_leader


def _init(fleet: Fleet, target: Target, ports: Ports) -> str:
    fleet.show(target.name, "creating the swarm")
    with fleet.sessions[target.name].api() as client:
        body = {"AdvertiseAddr": target.address, "DataPathPort": ports.data_path_port}
        body |= {"SwarmdEncryptTraffic": True} if ports.is_encrypted else {}
        return str(client.post("/swarm/init", body))


def _encrypt(fleet: Fleet, manager: str) -> None:
    fleet.show(manager, "encrypting all traffic")
    try:
        with fleet.sessions[manager].api() as client:
            update_traffic(client, encrypt=True, quiet=True)
    except CommandError as error:
        raise HostError(str(error)) from error


def _join(fleet: Fleet, target: Target, manager: str, manager_address: str) -> str:
    """Returns the node ID. The token is only ever in the bodies of API requests."""
    fleet.show(target.name, f"joining as a {target.role}")
    session = fleet.sessions[target.name]

    def fetch_token() -> str:
        with fleet.sessions[manager].api() as client:
            return str(client.get("/swarm")["JoinTokens"][target.role.capitalize()])

    def node_id() -> str:
        membership = fetch_membership(session)
        if membership.state != "active":
            raise HostError(
                f"cannot join: its swarm state is {membership.state} {membership.error}".strip()
            )
        return membership.node_id

    body = {
        "AdvertiseAddr": target.address,
        "RemoteAddrs": [manager_address],
        "JoinToken": fleet.retry(fetch_token, READY_SECONDS_MAX),
    }
    try:
        with session.api() as client:
            for warning in (client.post("/swarm/join", body) or {}).get("Warnings", ()):
                fleet.say(f"WARNING: {target.name}: {warning}")
    except HostError as error:
        if fetch_membership(session).state == "inactive":  # a slow join continues in the background
            raise HostError(f"cannot join: {error}") from error
    return fleet.retry(node_id, READY_SECONDS_MAX)


def _wait_until_ready(fleet: Fleet, name: str, node_id: str, manager: str) -> None:
    def look() -> None:
        node = fetch_swarm(fleet.sessions[manager]).nodes.get(node_id)
        if problem := node_problem(node) if node else "the swarm does not list it":
            raise HostError(f"it has joined, but {problem}: see journalctl -u swarmd there")

    fleet.retry(look, READY_SECONDS_MAX)
    fleet.show(name, "joined")


def _how_to_connect(name: str, swarm: Swarm, manager: str) -> Iterator[str]:
    managers = sum(node.role == MANAGER for node in swarm.nodes.values())
    yield f"Cluster {name} is ready (managers: {managers}, workers: {len(swarm.nodes) - managers}). To connect:"
    yield f"\n    export DOCKER_HOST=ssh://{manager}\n    swarmctl node ls\n"
    if not manager.startswith("root@"):
        yield (
            "A user other than root must be in the group docker on that host (usermod -aG docker USER), "
            f"and use ssh://{manager}/var/run/docker.sock."
        )
