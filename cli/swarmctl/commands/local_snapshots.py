"""swarmctl swarm snapshot: list, export and roll back to the snapshots that a manager takes by itself."""

from pathlib import Path
from urllib.parse import quote

from cli.swarmctl.client import current_client
from cli.swarmctl.commands.swarm_keys import read_key
from cli.swarmctl.errors import failure
from cli.swarmctl.flags.arguments import file_path
from cli.swarmctl.flags.declaration import NODE, argument, command, switch
from cli.swarmctl.flags.list_flags import FORMAT, QUIET
from cli.swarmctl.output import formatting
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import show_list, show_warnings
from common.errors import SwarmdError
from common.system.stopwatch import now

_COLUMNS = {"ID": "ID", "CreatedSince": "CREATED", "Size": "SIZE", "Locked": "LOCKED"}
_REVERTED = (
    "join tokens, credentials and nodes are as in the snapshot, including any that were rotated, revoked or "
    "removed since. Other managers must leave and rejoin"
)


@command(FORMAT, QUIET, NODE)
def ls(format_: str | None, *, quiet: bool) -> None:
    """List a manager's local snapshots."""
    rows = [
        {
            "ID": one["ID"],
            "CreatedAt": one["CreatedAt"],
            "CreatedSince": formatting.ago(one["CreatedAt"], now()),
            "Size": formatting.size(one["Size"]),
            "Locked": "yes" if one["Locked"] else "no",
        }
        for one in current_client().get("/swarmd/snapshots")
    ]
    show_list(rows, _COLUMNS, format_=format_, quiet=quiet)


@command(
    argument("snapshot"),
    switch("-f --force", "Replace the Raft log, discarding all changes since the snapshot"),
)
def rollback(snapshot: str, *, force: bool) -> None:
    """Return the swarm to a local snapshot, with this node as its only manager.

    If the unlock key is needed, prompts for it, or reads it from STDIN if that is not a terminal.
    """
    client = current_client()
    listed = client.get("/swarmd/snapshots")
    needs_key = any(one["ID"] == snapshot and one["NeedsKey"] for one in listed)
    node_id = client.post(
        f"/swarmd/snapshots/{quote(snapshot, safe='')}/rollback",
        {"UnlockKey": read_key() if needs_key else ""},
        force=str(force).lower(),
    )
    echo(f"Swarm rolled back to {snapshot}: current node ({node_id}) is now the only manager.")
    show_warnings({"Warnings": [_REVERTED]})


@command(argument("directory", read=Path), argument("file", read=file_path))
def export(directory: Path, file: Path) -> None:
    """Convert a local snapshot into a file for `swarm snapshot restore`; works without swarmd.

    DIRECTORY is in swarm/snapshots of a manager's data root, or a copy. The file is not encrypted.
    """
    from cli.swarmctl import snapshot_file  # noqa: PLC0415 - slow to load
    from common.pki import local_snapshot  # noqa: PLC0415
    from common.pki.lock import Lock  # noqa: PLC0415

    try:
        lock = Lock.parse(read_key()) if local_snapshot.is_locked(directory) else None
        pieces = local_snapshot.read_state(directory, local_snapshot.read_key(directory, lock))
        head, size = snapshot_file.save(file, pieces)
    except SwarmdError as error:
        raise failure(str(error)) from None
    except OSError as error:
        raise failure(f"cannot export {directory}: {error.strerror}: {error.filename}") from None
    echo(f"Saved the cluster up to index {head.index}: {formatting.size(size)} in {file}")
