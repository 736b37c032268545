"""The global flags, and the client that they select."""

import os

from cli.swarmctl.client import Client, chosen_host, use_client
from cli.swarmctl.errors import CommandError
from cli.swarmctl.flags.declaration import command, option, switch
from cli.swarmctl.output.display import echo


def _print_version(is_on: object) -> None:
    from common.version import VERSION  # noqa: PLC0415 - only for this flag

    if is_on:
        echo(f"swarmctl version {VERSION}")
        raise CommandError(exit_code=0)


@command(
    option(
        "-H --host ADDRESS",
        "Daemon to connect to: unix:///path, tcp://address:port or ssh://user@host",
    ),
    switch("--stale", "Read the manager's local state, which may be stale; works without a leader"),
    switch("-v --version", "Print version information and quit", action=_print_version),
)
def setup(host: str | None, *, stale: bool) -> None:
    """Run containers on a cluster.

    As in Docker, these commands also work at the top level: commit, create, diff, export, history, import, kill,
    load, pause, port, rename, rmi, save, tag, unpause, update, wait.

    Without -H, the address is taken from SWARM_HOST, then DOCKER_HOST. The default is
    unix:///run/swarmd/swarmd.sock.
    """
    use_client(Client(chosen_host(host, os.environ), stale=stale))
