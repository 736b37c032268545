"""swarmctl volume export and import: the content of a volume as a tar archive."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

from cli.swarmctl.client import Client, LostConnectionError, current_client
from cli.swarmctl.errors import failure
from cli.swarmctl.flags.declaration import NODE, argument, command
from cli.swarmctl.images.archives import OUTPUT, check_output, open_archive, write_archive
from cli.swarmctl.output.display import echo
from cli.swarmctl.volume_copies import volume_copies
from common.text.plain_text import plain

_WARNINGS_HEADER = "X-Swarmd-Warnings"


@command(argument("name", "VOLUME", completes="swarm-volume"), OUTPUT, NODE)
def export(name: str, output: Path | None) -> None:
    """Export the contents of a volume as a tar archive."""
    check_output(output)
    with _client_for(name).download(f"/volumes/{quote(name, safe='')}/export") as (headers, chunks):
        for warning in json.loads(headers.get(_WARNINGS_HEADER, "[]")):
            echo(f"WARNING: {plain(warning)}", err=True)
        write_archive(_complete(chunks), output)


@command(
    argument("name", "VOLUME", completes="swarm-volume"),
    argument("source", "[FILE|-]", default="-"),
    NODE,
)
def import_(name: str, source: str) -> None:
    """Create a volume, or fill an empty one, from a tar archive."""
    with open_archive(None if source == "-" else Path(source)) as file:
        b"".join(_client_for(name).upload(f"/volumes/{quote(name, safe='')}/import", file))
    echo(name)


def _complete(chunks: Iterator[bytes]) -> Iterator[bytes]:
    try:
        yield from chunks
    except LostConnectionError:
        raise failure(
            "the export is incomplete: the connection was lost, or a file could not be read"
            " (see the log of the volume's node)"
        ) from None


def _client_for(name: str) -> Client:
    """A client for the node that ``--node`` names, else for the node that has the volume."""
    client = current_client()
    node = "" if client.is_on_node else choose_node(name, _copies(client, name))
    return client.on_node(node) if node else client


def _copies(client: Client, name: str) -> list[dict[str, Any]]:
    """The copies in the swarm; none if this node is not a manager, or is of an older release."""
    if not client.get("/info")["Swarm"].get("ControlAvailable"):
        return []
    return volume_copies(client, name=name)


def choose_node(name: str, copies: list[dict[str, Any]]) -> str:
    """The id of the node with the current copy, else with the only one that is not stale; "" without copies."""
    if not copies:
        return ""
    usable = [copy for copy in copies if copy["State"] not in ("stale", "outdated")]
    chosen = [
        copy for copy in usable if copy["State"] in ("current", "moving", "missing")
    ] or usable
    if len(chosen) == 1:
        return str(chosen[0]["NodeID"])
    nodes = ", ".join(sorted(plain(copy["Node"]) for copy in chosen or copies))
    problem = "is on several nodes" if chosen else "has only stale copies"
    raise failure(f"volume {name} {problem} ({nodes}): choose one with --node")
