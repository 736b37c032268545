"""Join tokens and the unlock key: ``swarm unlock``, ``swarm unlock-key`` and the instructions that docker prints."""

import sys
from typing import Any

from cli.swarmctl.client import Client, current_client
from cli.swarmctl.errors import failure
from cli.swarmctl.flags.declaration import command, switch
from cli.swarmctl.output.display import echo

ROLES = {"worker": "Worker", "manager": "Manager"}
KEY_CHARACTERS_MAX = 1024
"""Characters read from stdin; a key has 52."""
_HOW = (
    "To unlock a swarm manager after it restarts, run the `swarmctl swarm unlock`\n"
    "command and provide the following key:\n\n"
    "    {}\n\n"
    "Remember to store this key in a password manager, since without it you\n"
    "will not be able to restart the manager."
)


def join_token(client: Client, role: str) -> str:
    """The join token of a role."""
    token: str = client.get("/swarm")["JoinTokens"][ROLES[role]]
    return token


def join_command(client: Client, role: str) -> str:
    """The instructions to add a node, as docker prints them."""
    return (
        f"To add a {role} to this swarm, run the following command:\n\n"
        f"    swarmctl swarm join --token {join_token(client, role)} {_own_address(client)}\n"
    )


def _own_address(client: Client) -> str:
    swarm: dict[str, Any] = client.get("/info").get("Swarm") or {}
    node = client.get(f"/nodes/{swarm.get('NodeID', '')}")
    address: str = (node.get("ManagerStatus") or {}).get("Addr", "")
    return address


def print_new_swarm(client: Client, how: str, node_id: str) -> None:
    """Prints that a swarm was created, and how to add nodes."""
    echo(f"Swarm {how}: current node ({node_id}) is now a manager.\n")
    echo(join_command(client, "worker"))
    echo(
        "To add a manager to this swarm, run 'swarmctl swarm join-token manager' and follow the instructions.\n"
    )


def print_unlock_key(client: Client) -> None:
    """Prints the unlock key with docker's instructions."""
    echo(_HOW.format(_unlock_key(client)))


def _unlock_key(client: Client) -> str:
    key: str = client.get("/swarm/unlockkey")["UnlockKey"]
    if not key:
        raise failure("no unlock key is set")
    return key


@command()
def unlock() -> None:
    """Unlock swarm.

    Prompts for the key, or reads it from STDIN if that is not a terminal.
    """
    client = current_client()
    state = (client.get("/info").get("Swarm") or {}).get("LocalNodeState")
    if state == "inactive":
        raise failure("this node is not part of a swarm")
    if state != "locked":
        raise failure("swarm is not locked")
    client.post("/swarm/unlock", {"UnlockKey": read_key()})


def read_key() -> str:
    """Prompts for the unlock key, or reads it from STDIN if that is not a terminal."""
    if sys.stdin.isatty():
        import click  # noqa: PLC0415 - slow to load

        key: str = click.prompt("Enter unlock key", hide_input=True, err=True)
        return key.strip()
    return sys.stdin.readline(KEY_CHARACTERS_MAX).strip()


@command(
    switch("-q --quiet", "Only display token"),
    switch(
        "--rotate", "Rotate unlock key; a manager that is down needs the old key for its next start"
    ),
)
def unlock_key(*, quiet: bool, rotate: bool) -> None:
    """Manage the unlock key."""
    client = current_client()
    if rotate:
        _rotate(client)
        if not quiet:
            echo("Successfully rotated manager unlock key.\n")
    if quiet:
        echo(_unlock_key(client))
    else:
        print_unlock_key(client)


def _rotate(client: Client) -> None:
    swarm = client.get("/swarm")
    if not is_locking(swarm):
        raise failure("cannot rotate because autolock is not turned on")
    version = str(swarm["Version"]["Index"])
    client.post("/swarm/update", swarm["Spec"], version=version, rotateManagerUnlockKey="true")


def is_locking(swarm: dict[str, Any]) -> bool:
    """Whether autolock is enabled."""
    return bool((swarm["Spec"].get("EncryptionConfig") or {}).get("AutoLockManagers"))
