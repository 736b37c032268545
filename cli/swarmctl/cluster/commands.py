"""swarmctl cluster: create, add, upgrade and reboot."""

import sys
import textwrap
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final
from urllib.parse import urlsplit

from cli.swarmctl.client import current_client
from cli.swarmctl.cluster import inventory as inventories
from cli.swarmctl.cluster.checks import Problem
from cli.swarmctl.cluster.facts import MANAGER, WORKER
from cli.swarmctl.cluster.fleet import Fleet, ProblemsError, open_fleet
from cli.swarmctl.cluster.hosts import Host, parse_host
from cli.swarmctl.cluster.inventory import DEFAULT_NAME, Inventory, cluster_name
from cli.swarmctl.cluster.join import JoinRequest, join_hosts
from cli.swarmctl.cluster.reboot import reboot_hosts
from cli.swarmctl.cluster.release import Release, own_release
from cli.swarmctl.cluster.upgrade import upgrade_hosts
from cli.swarmctl.errors import CommandError, failure, wrong_usage
from cli.swarmctl.flags.declaration import command, integer, option, repeatable, switch
from cli.swarmctl.flags.swarm_flags import ENCRYPT_HELP
from cli.swarmctl.output.display import echo
from common.labels.values import duration_between

HOSTS_MAX: Final = 100
STEP_SECONDS: Final = 900.0
_RESUME: Final = "Run the same command again to resume."
_NEW_HOSTS: Final = (
    repeatable("--manager HOST", "Host that becomes a manager", to="managers", read=parse_host),
    repeatable("--worker HOST", "Host that becomes a worker", to="workers", read=parse_host),
    switch(
        "--open-firewall",
        "Open the ports between nodes in ufw or firewalld, to the other nodes only",
    ),
)
_EXISTING: Final = (
    repeatable(
        "--member HOST", "Host that is already a node; needed once for a swarm that was set up elsewhere",
        to="members", read=parse_host,
    ),
    option("--name NAME", "Name of the cluster; needed if several are saved", read=cluster_name),
)  # fmt: skip
_DRY_RUN: Final = switch(
    "--dry-run", "Check the hosts and print the plan, without changing anything"
)


@command()
def setup() -> None:
    """Install, join, upgrade and reboot hosts over ssh.

    A HOST is [USER@]HOST[:PORT][,advertise-addr=IP]. The user must be root, or have sudo without a password.
    The hosts get the release of this swarmctl.
    """


@command(
    *_NEW_HOSTS,
    option(
        "--name NAME",
        "Name under which the hosts are saved",
        read=cluster_name,
        default=DEFAULT_NAME,
    ),
    option(
        "--data-path-port PORT",
        "UDP port of overlay networks (default 4789)",
        read=integer(1024, 49151),
    ),
    switch("--encrypt-traffic", ENCRYPT_HELP),
    _DRY_RUN,
)
def create(managers: tuple[Host, ...], workers: tuple[Host, ...], name: str, **flags: Any) -> None:  # noqa: ANN401
    """Install swarmd on hosts and form a swarm of them.

    All hosts are checked before anything is changed. After a failure, run the command again to resume.
    """
    if not managers:
        raise wrong_usage("at least one --manager is required")
    inventory = inventories.load(name)
    request = JoinRequest(roles=_roles(managers, workers, ()), may_create=True, **flags)
    _run(
        [*managers, *workers], lambda fleet, release: join_hosts(fleet, release, inventory, request)
    )


@command(*_NEW_HOSTS, *_EXISTING, _DRY_RUN)
def add(
    managers: tuple[Host, ...], workers: tuple[Host, ...], members: tuple[Host, ...], name: str | None, **flags: Any,  # noqa: ANN401
) -> None:  # fmt: skip
    """Install swarmd on hosts and join them to a cluster.

    All hosts are checked before anything is changed. After a failure, run the command again to resume.
    """
    if not managers and not workers:
        raise wrong_usage("at least one --manager or --worker is required")
    inventory = _existing(name, members)
    request = JoinRequest(roles=_roles(managers, workers, members), may_create=False, **flags)
    hosts = _with_saved([*members, *managers, *workers], inventory)
    _run(hosts, lambda fleet, release: join_hosts(fleet, release, inventory, request))


@command(*_EXISTING, _DRY_RUN)
def upgrade(members: tuple[Host, ...], name: str | None, *, dry_run: bool) -> None:
    """Upgrade all nodes to the release of this swarmctl.

    Saves a snapshot, then restarts swarmd on one host at a time, the leader last. Containers keep running.
    Stops at the first node that does not come back.
    """
    inventory, named = _existing(name, members), _roles((), (), members)
    _run(
        _with_saved(members, inventory),
        lambda fleet, release: upgrade_hosts(fleet, release, inventory, named, dry_run=dry_run),
    )


@command(
    *_EXISTING,
    switch("--if-required", "Skip hosts whose package manager does not ask for a reboot"),
    option(
        "--timeout DURATION", "Longest wait for each step, such as the return of a host (default 15m)",
        read=duration_between(min_seconds=1, max_hours=24).parse,
    ),
    _DRY_RUN,
)  # fmt: skip
def reboot(
    members: tuple[Host, ...],
    name: str | None,
    timeout: float | None,
    *,
    if_required: bool,
    dry_run: bool,
) -> None:
    """Reboot all hosts, one at a time, the leader last.

    Hands protected stacks over to their standbys, and moves tasks without volumes. Other volumes stay, and their
    services wait. The next host follows once all services are up and all standbys are current.
    Stops at the first failure; run the command again to resume.
    """
    inventory, named = _existing(name, members), _roles((), (), members)
    work = partial(
        reboot_hosts, inventory=inventory, members=named,
        if_required=if_required, timeout=timeout or STEP_SECONDS, dry_run=dry_run,
    )  # fmt: skip
    _run(_with_saved(members, inventory), work, started="A move or a reboot")


def _roles(
    managers: Sequence[Host], workers: Sequence[Host], members: Sequence[Host]
) -> dict[str, str]:
    roles: dict[str, str] = {}
    for role, hosts in ((MANAGER, managers), (WORKER, workers), ("", members)):
        for host in hosts:
            if host.destination in roles:
                raise wrong_usage(f"{host.destination} is given twice")
            if host.advertise_addr and not role:
                raise wrong_usage(
                    f"--member {host.destination}: a node already has its advertise address"
                )
            roles[host.destination] = role
    return roles


def _existing(name: str | None, members: Sequence[Host]) -> Inventory:
    inventory = inventories.load(name or inventories.only_name())
    if not inventory.hosts and not members:
        raise failure(
            f"no cluster named {inventory.name} is saved in {inventories.directory()}: "
            "run swarmctl cluster create, or name the hosts of an existing swarm with --member"
        )
    if not name and not members:
        selected = current_client().host
        saved = {Host(destination).ssh_arguments[-1] for destination in inventory.hosts}
        if not selected.startswith("unix://") and urlsplit(selected).hostname not in {
            host.lower() for host in saved
        }:
            raise failure(
                f"swarmctl is set to use {selected}, which is not a saved host of the cluster {inventory.name}: "
                f"confirm with --name {inventory.name}, or name the hosts with --member"
            )
    return inventory


def _with_saved(given: Sequence[Host], inventory: Inventory) -> list[Host]:
    named = {host.destination for host in given}
    return [*given, *(Host(name) for name in inventory.hosts if name not in named)]


def _run(
    hosts: Sequence[Host],
    work: Callable[[Fleet, Release], Sequence[str]],
    started: str = "An installer",
) -> None:
    if sys.platform == "win32":
        raise failure("swarmctl cluster is not supported on Windows: run it in WSL")
    if len(hosts) > HOSTS_MAX:
        raise wrong_usage(f"too many hosts ({len(hosts)}): the maximum is {HOSTS_MAX}")
    release = own_release()
    with open_fleet(hosts) as fleet:
        try:
            lines = work(fleet, release)
        except ProblemsError as error:
            raise CommandError(_report(error.problems, has_changed=fleet.has_changed)) from None
        except KeyboardInterrupt:
            after = f"{started} that has started finishes by itself. {_RESUME}"
            raise CommandError(
                f"\nInterrupted. {after if fleet.has_changed else 'Nothing was changed.'}", 130
            ) from None
        finally:
            if fleet.left_behind:
                fleet.say(fleet.left_behind)
    echo("\n".join(["", *lines]))


def _report(problems: Sequence[Problem], *, has_changed: bool) -> str:
    lines = ["", f"Error: {len(problems)} {'problem' if len(problems) == 1 else 'problems'}:"]
    for host in dict.fromkeys(problem.host for problem in problems):
        lines.append(f"  {host}")
        texts = (problem.text for problem in problems if problem.host == host)
        lines += [f"    - {textwrap.indent(text, ' ' * 6).lstrip()}" for text in texts]
    return "\n".join([*lines, _RESUME if has_changed else "Nothing was changed."])
