"""swarmctl container commit, diff and export."""

import sys
from pathlib import Path

from cli.swarmctl.client import Client, current_client
from cli.swarmctl.container_lookup import on_container
from cli.swarmctl.errors import failure
from cli.swarmctl.flags.declaration import NODE, argument, command, option, switch
from cli.swarmctl.flags.shared_flags import CHANGE
from cli.swarmctl.images.archives import OUTPUT
from cli.swarmctl.output.display import echo

_KINDS = {0: "C", 1: "A", 2: "D"}


@command(argument("name", "CONTAINER|TASK"), NODE)
def diff(name: str) -> None:
    """Inspect changes to files or directories on a container's filesystem.

    Each path is marked as added (A), changed (C) or deleted (D).
    """
    found = on_container(name, lambda client, at: client.get(f"/containers/{at}/changes"))
    for change in found or []:
        echo(f"{_KINDS.get(change['Kind'], '?')} {change['Path']}")


@command(argument("name", "CONTAINER|TASK"), OUTPUT, NODE)
def export(name: str, output: Path | None) -> None:
    """Export a container's filesystem as a tar archive."""
    if output is None and sys.stdout.isatty():
        raise failure("cowardly refusing to save to a terminal. Use the -o flag or redirect")

    def write(client: Client, at: str) -> None:
        with client.download(f"/containers/{at}/export") as (_, chunks):
            if output is None:
                sys.stdout.buffer.writelines(chunks)
                sys.stdout.flush()
                return
            with output.open("wb") as file:
                file.writelines(chunks)

    on_container(name, write)


@command(
    argument("name", "CONTAINER"),
    argument("reference", "[REPOSITORY[:TAG]]", default="", completes="image"),
    option("-a --author NAME", "Author of the image", default=""),
    option("-m --message TEXT", "Commit message", default=""),
    switch("-p --pause", "Pause container during commit", default=True),
    CHANGE,
    NODE,
)
def commit(
    name: str, reference: str, *, author: str, changes: tuple[str, ...], message: str, pause: bool
) -> None:
    """Create a new image from a container's changes."""
    repository, colon, tag = reference.rpartition(":")
    if not colon or "/" in tag:
        repository, tag = reference, ""
    query = {
        "container": name,
        "repo": repository,
        "tag": tag,
        "author": author,
        "comment": message,
        "changes": "\n".join(changes),
        "pause": "" if pause else "0",
    }
    asked = {key: value for key, value in query.items() if value}
    echo(current_client().post("/commit", {}, **asked)["Id"])
