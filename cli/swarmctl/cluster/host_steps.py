"""What the commands do on a single host: inspect it, run the installer, and read its swarm."""

import shlex
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from cli.swarmctl.cluster.facts import (
    Facts,
    Membership,
    Swarm,
    read_facts,
    read_membership,
    read_swarm,
)
from cli.swarmctl.cluster.release import REMOTE, Release
from cli.swarmctl.cluster.ssh import HostError, Session
from common.system.stopwatch import now

INSTALL_SECONDS_MAX: Final = 3600.0
_FACTS: Final = (
    "scripts/requirements.sh",
    "scripts/leftovers.sh",
    "scripts/firewalls.sh",
    f"{REMOTE}/facts.sh",
)


def inspect_host(
    session: Session, release: Release, on_wait: Callable[[], None] = lambda: None
) -> Facts:
    """Reads the facts of a host, and changes nothing. Calls ``on_wait`` if it has to wait for an installer."""
    script = "\n".join(map(release.text, _FACTS))
    output = session.run_script(script, seconds=INSTALL_SECONDS_MAX)
    if output.endswith("installing=yes"):
        on_wait()
        output = session.run_script(f"may_wait=yes\n{script}", seconds=INSTALL_SECONDS_MAX)
    try:
        facts = read_facts(output)
        before, seconds = now(), int(session.run("date +%s").rpartition("\n")[2])
    except ValueError as error:
        raise HostError(f"cannot inspect the host: {error}") from None
    facts = replace(facts, clock=(seconds - now(), seconds + 1 - before))
    if facts.release and facts.daemon:
        return replace(facts, membership=fetch_membership(session))
    return facts


def self_test(session: Session, release: Release) -> str:
    """Why a host cannot serve swarm networks. Empty too if the test needs packages: the installer then runs it."""
    line = _with_source(
        '. "$source/scripts/requirements.sh" && '
        '{ lacks=$(self_test "$source"); [ $? -ne 3 ] || printf "lacks=%s" "$lacks"; }'
    )
    return session.run(line, release.archive, seconds=INSTALL_SECONDS_MAX).partition("lacks=")[2]


def fetch_membership(session: Session) -> Membership:
    """Asks the host's swarmd which swarm it is in."""
    with session.api() as client:
        return read_membership(client.get("/info"))


def fetch_swarm(session: Session) -> Swarm:
    """Asks a manager for the current state of its swarm."""
    with session.api() as client:
        return read_swarm(client.get("/swarm"), client.get("/nodes"))


def check_quorum(session: Session) -> None:
    """Fails unless this manager has caught up with a leader that has a quorum."""
    with session.api() as client:
        client.get("/swarm")


def prepare(session: Session, release: Release) -> str:
    """Builds the release beside the one that is running. Returns a warning if the lock files do not cover the host."""
    return _run_installer(session, release, "prepare")


def activate(session: Session, release: Release) -> str:
    """Starts the release, after building it if necessary. Returns the same warning as ``prepare``."""
    return _run_installer(session, release, "activate")


def _run_installer(session: Session, release: Release, goal: str) -> str:
    arguments = shlex.join([release.digest, goal])
    line = _with_source(f'sh "$source/{REMOTE}/run_installer.sh" "$source" {arguments}')
    try:
        output = session.run(line, release.archive, seconds=INSTALL_SECONDS_MAX)
    except HostError as error:
        raise HostError(f"the installer failed:\n{error}") from error
    return output.partition("warning=")[2]  # a login script may print something before it


def _with_source(command: str) -> str:
    """A line of shell code that unpacks its input into the temporary directory ``$source`` for a command."""
    return (
        f'source=$(mktemp -d) || exit; tar -xzmf - -C "$source" && {command}; '
        'code=$?; rm -rf "$source"; exit $code'
    )
