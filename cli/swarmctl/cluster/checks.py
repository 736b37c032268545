"""The preflight checks: everything that is wrong with a set of hosts, before anything is changed. Pure."""

import ipaddress
import statistics
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from cli.swarmctl.cluster.facts import MANAGER, Facts, Swarm, Target, numbers

REBOOT_VERSION_MIN: Final = (0, 5)
KERNEL_MIN: Final = (5, 14)
"""Only for hosts without Python, where the installer's test of system calls cannot run yet."""
PYTHON_MIN: Final = (3, 11)
FREE_BYTES_MIN: Final = 1024**3
CLOCK_SKEW_SECONDS_MAX: Final = 10
_MIB: Final = 1024**2


class Problem(NamedTuple):
    """What is wrong with a host, and what to do about it."""

    host: str
    text: str


def join_problems(
    targets: Sequence[Target], swarm: Swarm | None, version: str, *, is_encrypted: bool = False
) -> list[Problem]:
    """Why these hosts cannot form the swarm, or join it."""
    found = [
        Problem(target.name, text)
        for target in targets
        for text in (
            *_membership_problems(target, swarm),
            *(install_problems(target.facts, version) if target.is_new else ()),
            *_address_problems(target, targets),
            *_duplicates(target, targets, swarm, is_encrypted=is_encrypted),
            *(_wireguard_problems(target.facts) if is_encrypted else ()),
        )
    ]
    found += _clock_problems(targets)
    if swarm and any(target.is_new for target in targets):
        found += _version_problems(swarm, version)
    return found


def upgrade_problems(
    targets: Sequence[Target], swarm: Swarm | None, version: str, digest: str
) -> list[Problem]:
    """Why these hosts cannot be upgraded; ``rollout`` checks the health of their swarm."""
    return [
        Problem(target.name, text)
        for target in targets
        for text in (
            *_membership_problems(target, swarm),
            *(() if target.facts.runs(digest) else install_problems(target.facts, version)),
            *_same_node(target, targets),
        )
    ]


def reboot_problems(targets: Sequence[Target], swarm: Swarm | None) -> list[Problem]:
    """Why these hosts cannot be rebooted in turn."""
    return [
        Problem(target.name, text)
        for target in targets
        for text in (*_membership_problems(target, swarm), *_same_node(target, targets))
    ] + [
        Problem(node.hostname, f"runs swarmd {node.version}: run swarmctl cluster upgrade first")
        for node in (swarm.nodes.values() if swarm else ())
        if node.role == MANAGER and node.version and numbers(node.version) < REBOOT_VERSION_MIN
    ]


def install_problems(facts: Facts, version: str) -> Iterator[str]:
    """Why the installer would fail on a host."""
    if facts.system != "Linux":
        yield f"runs {facts.system}: swarmd needs Linux"
        return
    if facts.kernel_problem:
        yield facts.kernel_problem
    elif not facts.python and numbers(facts.kernel) < KERNEL_MIN:
        yield f"its kernel ({facts.kernel}) is too old: use Linux 5.14 or newer"
    if not facts.has_systemd:
        yield "systemd is not running: install swarmd on this host with install.sh, and join it with swarm join"
    yield from _package_problems(facts)
    for directory, free in facts.free_bytes.items():
        if free < FREE_BYTES_MIN:
            yield f"only {free // _MIB} MiB are free for {directory}: at least {FREE_BYTES_MIN // _MIB} MiB are needed"
    if facts.daemon and not facts.release:
        yield "runs a swarmd that install.sh did not install: stop it first (./quickstart.sh down)"
    if numbers(facts.version) > numbers(version):
        yield f"has swarmd {facts.version}, which is newer than this swarmctl ({version}): use a newer swarmctl"


def _package_problems(facts: Facts) -> Iterator[str]:
    if facts.missing_tools:
        yield f"install these programs first: {facts.missing_tools.strip()}"
    if facts.package_manager == "apt-get":  # the installer adds the packages, but no other Python
        if facts.python and not facts.has_usable_python and facts.python_version < PYTHON_MIN:
            found = ".".join(map(str, facts.python_version))
            yield f"has Python {found}: install Python 3.11 or newer with venv (apt install python3.11-venv)"
    elif facts.missing_packages and facts.package_manager:
        yield f"packages are missing; as root, run: {facts.install_command} {facts.missing_packages}"
    elif facts.missing_packages:
        yield f"packages are missing: {facts.missing_packages}"


def _wireguard_problems(facts: Facts) -> Iterator[str]:
    if not (facts.wireguard or facts.package_manager == "apt-get"):
        yield "cannot encrypt its traffic: install the kernel module wireguard, or the program wireguard-go"


def state_problem(facts: Facts) -> str:
    """Why a host that is in a swarm does not take part in it; empty if it does, or is in none."""
    state = facts.membership.state
    if facts.has_swarm_data and not facts.daemon:
        return "is in a swarm, but swarmd is not running: start it (systemctl start swarmd)"
    if state == "locked":
        return "is a locked manager: run swarmctl swarm unlock there"
    if state not in {"active", "inactive"}:
        reason = f" ({facts.membership.error})" if facts.membership.error else ""
        return f"its swarm state is {state}{reason}: try again later, or run swarmctl swarm leave --force there"
    return ""


def _membership_problems(target: Target, swarm: Swarm | None) -> Iterator[str]:
    node = swarm.nodes.get(target.node_id) if swarm else None
    if problem := state_problem(target.facts):
        yield problem
    elif target.facts.membership.state == "inactive":
        if not target.role:
            yield "is not in a swarm"
    elif node is None:
        if swarm or target.role:
            yield (
                "is a member of another swarm: run swarmctl swarm leave there, "
                "or manage that swarm with --name and --member of cluster add"
            )
    elif target.role and node.role != target.role:
        change = "promote" if target.role == MANAGER else "demote"
        yield f"is already a {node.role}: to change that, run swarmctl node {change} {node.hostname}"


def _address_problems(target: Target, targets: Sequence[Target]) -> Iterator[str]:
    hint = f"set its address with {target.name},advertise-addr=IP"
    if not target.is_new:
        if target.host.advertise_addr not in ("", target.address):
            yield (
                f"has already joined with the address {target.address}: "
                f"to change it, run swarmctl swarm set-address --advertise-addr {target.host.advertise_addr} there"
            )
    elif not is_routable(target.address):
        yield f"other hosts cannot reach it at {target.address or 'an unknown address'}: {hint}"
    else:
        first = min(targets, key=lambda other: other.is_new)
        if is_routable(first.address) and (":" in first.address) != (":" in target.address):
            yield f"{target.address} and {first.address} of {first.name} are not of the same IP version: {hint}"


def is_routable(text: str) -> bool:
    """Whether it is an IP address at which one host can reach another."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return False
    is_local = address.is_loopback or address.is_link_local
    return not (is_local or address.is_unspecified or address.is_multicast or "%" in text)


def _duplicates(
    target: Target, targets: Sequence[Target], swarm: Swarm | None, *, is_encrypted: bool
) -> Iterator[str]:
    if not target.is_new:
        yield from _same_node(target, targets)
        return
    hostname = target.facts.hostname
    earlier = [other for other in _before(target, targets) if other.is_new]
    for other in earlier:
        if (other.facts.hostname, other.address) == (hostname, target.address):
            yield (
                f"has the same host name and address as {other.name} ({hostname}, {target.address}): name each host "
                "only once, or give this one its own host name and advertise-addr"
            )
            return
        if other.facts.hostname == hostname:
            yield f"has the same host name as {other.name}, {hostname}: change it with hostnamectl set-hostname"
    for node in swarm.nodes.values() if swarm else ():
        if node.hostname == hostname:
            yield (
                f"the swarm already has a node named {hostname}: change the host name, "
                f"or remove the old node with swarmctl node rm {node.id} "
                f"(if it was lost with volumes, run swarmctl node recover {node.id} first)"
            )
    for other in (*earlier, *(other for other in targets if not other.is_new)):
        # Two homes may use the same private address.
        may_share = is_encrypted and MANAGER not in (target.role, other.role)
        if other.address == target.address and is_routable(target.address) and not may_share:
            yield f"has the same address as {other.name}, {target.address}: use {target.name},advertise-addr=IP"


def _same_node(target: Target, targets: Sequence[Target]) -> Iterator[str]:
    for other in _before(target, targets):
        if target.node_id and other.node_id == target.node_id:
            yield f"is the same node as {other.name}"


def _before(target: Target, targets: Sequence[Target]) -> Sequence[Target]:
    return targets[: targets.index(target)]


def _clock_problems(targets: Sequence[Target]) -> Iterator[Problem]:
    """Compares the hosts with each other. swarmctl's own clock only decides which of two groups is wrong."""
    if not targets:
        return
    middles = [sum(target.facts.clock) / 2 for target in targets]
    middle = min(statistics.median_low(middles), statistics.median_high(middles), key=abs)
    reference = targets[middles.index(middle)]
    earliest, latest = reference.facts.clock
    for target in targets:
        ahead, behind = target.facts.clock[0] - latest, earliest - target.facts.clock[1]
        if max(ahead, behind) > CLOCK_SKEW_SECONDS_MAX:
            how = f"{ahead:.0f} s ahead of" if ahead > 0 else f"{behind:.0f} s behind"
            text = f"its clock is {how} that of {reference.name}: enable NTP (timedatectl set-ntp true)"
            yield Problem(target.name, text)


def _version_problems(swarm: Swarm, version: str) -> Iterator[Problem]:
    for node in swarm.nodes.values():
        if node.role == MANAGER and node.is_ready and node.version not in ("", version):
            is_older = numbers(node.version) < numbers(version)
            action = (
                "run swarmctl cluster upgrade first" if is_older else "use that release's swarmctl"
            )
            yield Problem(node.hostname, f"runs swarmd {node.version}, not {version}: {action}")
