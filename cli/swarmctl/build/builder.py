"""swarmctl builder: the build cache of a node."""

from cli.swarmctl.client import current_client
from cli.swarmctl.flags.arguments import size
from cli.swarmctl.flags.declaration import NODE, command, option, switch
from cli.swarmctl.flags.list_flags import query
from cli.swarmctl.output import formatting
from cli.swarmctl.output.display import echo
from cli.swarmctl.prune import PRUNE_FLAGS, ask


@command(
    switch("-a --all", "Remove all unused build cache, not just dangling ones", to="all_"),
    option("--keep-storage BYTES", "Amount of disk space to keep for cache", read=size),
    option(
        "--reserved-space BYTES", "Amount of disk space always allowed to keep for cache", read=size
    ),
    option(
        "--max-used-space BYTES",
        "Maximum amount of disk space allowed to keep for cache",
        read=size,
    ),
    option("--min-free-space BYTES", "Target amount of free disk space after pruning", read=size),
    *PRUNE_FLAGS,
    NODE,
)
def prune(filters: tuple[str, ...], *, all_: bool, force: bool, **spaces: int | None) -> None:
    """Remove build cache."""
    what = "all build cache" if all_ else "all dangling build cache"
    if not (force or ask([what])):
        return
    asked = {"all": "1"} if all_ else {}
    asked |= {
        name.replace("_", "-"): str(count) for name, count in spaces.items() if count is not None
    }
    answer = current_client().post("/build/prune", **asked, **query(filters)) or {}
    if deleted := answer.get("CachesDeleted"):
        echo("Deleted build cache objects:")
        for item in deleted:
            echo(item)
        echo()
    echo(f"Total reclaimed space: {formatting.size(int(answer.get('SpaceReclaimed') or 0))}")
