"""The global flags, and the client that they select."""

import os
from functools import cache

from cli.swarmctl.client import Client, chosen_host, use_client
from cli.swarmctl.errors import CommandError, wrong_usage
from cli.swarmctl.flags.declaration import command, option, switch
from cli.swarmctl.output.display import echo

META_BYTES_MAX = 64 * 1024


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
    option("--access FILE", "Connect with this credential file"),
    option("-c --context NAME", "Connect to the endpoint of this Docker context"),
    switch("--stale", "Read the manager's local state, which may be stale; works without a leader"),
    switch("-v --version", "Print version information and quit", action=_print_version),
)
def setup(host: str | None, access: str | None, context: str | None, *, stale: bool) -> None:
    """Run containers on a cluster.

    As in Docker, these commands also work at the top level: commit, create, diff, export, history, import, kill,
    load, pause, port, rename, rmi, save, tag, unpause, update, wait.

    Without -H, --access or --context, the first of SWARM_ACCESS, SWARM_HOST, DOCKER_HOST and DOCKER_CONTEXT applies,
    then Docker's current context if it is a credential. The default is unix:///run/swarmd/swarmd.sock.
    """
    flags = {"--host": host, "--access": access is not None, "--context": context}
    first, second, *_ = [*(flag for flag, value in flags.items() if value), "", ""]
    if second:
        raise wrong_usage(f"conflicting options: cannot specify both {first} and {second}")
    # Commands that need no daemon work whatever the variables say.
    use_client(cache(lambda: _client(host, access, context, stale=stale)))


def _client(host: str | None, access: str | None, context: str | None, *, stale: bool) -> Client:
    environment, source = os.environ, "--access"
    if access is None and not (host or context):
        access, source = environment.get("SWARM_ACCESS"), "SWARM_ACCESS"
    if access is not None:
        from cli.swarmctl.access.connect import credential_client  # noqa: PLC0415 - slow to load

        return credential_client(access, source, stale=stale)
    if not (host or context or environment.get("SWARM_HOST") or environment.get("DOCKER_HOST")):
        context = environment.get("DOCKER_CONTEXT") or _current_context()
    if context and context != "default":
        from cli.swarmctl.access.contexts import context_client  # noqa: PLC0415 - slow to load

        return context_client(context, environment, stale=stale)
    return Client(chosen_host(host, environment), stale=stale)


def _current_context() -> str:
    """Docker's current context if it is a credential. Without any such context nothing more is loaded."""
    home = os.environ.get("DOCKER_CONFIG") or os.path.expanduser("~/.docker")  # noqa: PTH111 - pathlib is slow to load
    try:
        with os.scandir(f"{home}/contexts/meta") as entries:
            if not any(_is_credential(entry.path) for entry in entries):
                return ""
    except OSError:
        return ""  # there is no context store
    from cli.swarmctl.access.contexts import current_credential_context  # noqa: PLC0415 - slow to load

    return current_credential_context(os.environ)


def _is_credential(directory: str) -> bool:
    try:
        with open(f"{directory}/meta.json", "rb") as file:  # noqa: PTH123 - pathlib is slow to load
            return b'"CredentialID"' in file.read(META_BYTES_MAX)
    except OSError:
        return False
