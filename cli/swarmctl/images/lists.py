"""swarmctl image ls, history, inspect and search."""

from collections.abc import Iterator, Mapping, Sequence
from time import gmtime, strftime
from typing import Any, Final

from cli.swarmctl.all_nodes import NODE_COLUMN, ask_nodes
from cli.swarmctl.client import current_client
from cli.swarmctl.errors import wrong_usage
from cli.swarmctl.flags.declaration import (
    NODE,
    argument,
    command,
    integer,
    option,
    switch,
    unsupported,
)
from cli.swarmctl.flags.list_flags import (
    ALL_NODES,
    FILTER,
    FORMAT,
    INSPECT_FORMAT,
    NO_TRUNC,
    QUIET,
    query,
)
from cli.swarmctl.output import formatting
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import exit_on_failure, inspect_each, show_list
from common.system.stopwatch import now
from common.text.plain_text import plain
from common.text.wording import abridged

_COLUMNS: Final = {
    "Repository": "REPOSITORY",
    "Tag": "TAG",
    "Digest": "DIGEST",
    "ID": "IMAGE ID",
    "CreatedSince": "CREATED",
    "Size": "SIZE",
}
_NONE: Final = "<none>"


@command(
    argument("reference", "[REPOSITORY[:TAG]]", completes="image"),
    switch(
        "-a --all",
        "Show all images (default hides intermediate images)",
        to="all_",
        overridden_by="swarm",
    ),
    switch("--digests", "Show digests"),
    switch("--swarm", "List each image in the swarm once, with the nodes that have it"),
    unsupported("--tree", "trees of multi-platform images"),
    NO_TRUNC,
    ALL_NODES,
    FILTER,
    FORMAT,
    QUIET,
    NODE,
)
def ls(reference: str | None, filters: tuple[str, ...], format_: str | None, **more: bool) -> None:
    """List images."""
    wanted = query(filters, reference=[reference] if reference else [])
    if more["swarm"]:
        _show_swarm(wanted, format_, **more)
        return
    asked = wanted | ({"all": "1"} if more["all_"] else {})
    answers, failed = ask_nodes(
        lambda client: client.get("/images/json", **asked), all_nodes=more["all_nodes"]
    )
    rows = [
        {"Node": node, **row}
        for node, images in answers
        for image in images
        for row in _rows(image, format_, **more)
    ]
    columns = {**(NODE_COLUMN if more["all_nodes"] else {}), **_columns(**more)}
    show_list(rows, columns, format_=format_, quiet=more["quiet"], whole=more["no_trunc"])
    exit_on_failure(failed, named=True)


def _show_swarm(wanted: Mapping[str, str], format_: str | None, **more: bool) -> None:
    client = current_client()
    if client.is_on_node or more["all_nodes"]:
        raise wrong_usage(
            "conflicting options: --swarm cannot be combined with --node or --all-nodes"
        )
    is_whole = more["no_trunc"] or format_ not in (None, "", "table")
    found = client.get("/swarmd/images", **wanted, **({"verbose": "1"} if is_whole else {}))
    rows = [
        {
            **row,
            "Nodes": _names_and_more(image["Nodes"], image["NodeCount"]),
            "NodeCount": str(image["NodeCount"]),
        }
        for image in found["Images"]
        for row in _rows(image, format_, **more)
    ]
    columns = {**_columns(**more), "Nodes": "NODES"}
    show_list(rows, columns, format_=format_, quiet=more["quiet"], whole=more["no_trunc"])
    if found["UnheardCount"]:
        names = _names_and_more(found["Unheard"], found["UnheardCount"])
        echo(f"The images of these nodes have not been reported yet: {names}", err=True)


def _names_and_more(names: Sequence[str], count: int) -> str:
    """Some names and how many more there are: "m1, w2 and 7 more"."""
    return abridged([*map(plain, sorted(names, key=formatting.natural))], count)


def _columns(**more: bool) -> Mapping[str, str]:
    return {key: head for key, head in _COLUMNS.items() if key != "Digest" or more["digests"]}


def _rows(image: Mapping[str, Any], format_: str | None, **more: bool) -> Iterator[dict[str, str]]:
    """A row for each name of an image."""
    common = _row(image, now(), whole=more["no_trunc"])
    with_digests = more["digests"] or ".Digest" in (format_ or "")
    for repository, tag, digest in _names(image, with_digests=with_digests):
        yield {"Repository": repository, "Tag": tag, "Digest": digest, **common}


def _row(image: Mapping[str, Any], at: float, *, whole: bool) -> dict[str, str]:
    containers = image.get("Containers", -1)
    return {
        "ID": formatting.short(image["Id"], whole=whole),
        "CreatedSince": formatting.ago(image["Created"], at),
        "CreatedAt": formatting.moment(image["Created"]),
        "Size": formatting.size(image["Size"], digits=3),
        "VirtualSize": formatting.size(image["Size"]),
        "Containers": "N/A" if containers < 0 else str(containers),
    }


def _names(image: Mapping[str, Any], *, with_digests: bool) -> Iterator[tuple[str, str, str]]:
    """Repository, tag and digest of each row of an image."""
    digests: dict[str, list[str]] = {}
    for name in image.get("RepoDigests") or []:
        repository, _, digest = name.partition("@")
        digests.setdefault(repository, []).append(digest)
    tagged = [name.rpartition(":") for name in image.get("RepoTags") or []]
    for repository, _, tag in tagged:
        known = digests.get(repository, [_NONE])
        for digest in known if with_digests else known[:1]:
            yield repository, tag, digest
    untagged = [name for name in digests if name not in {name for name, _, _ in tagged}]
    for repository in untagged:
        for digest in digests[repository] if with_digests else digests[repository][:1]:
            yield repository, _NONE, digest
    if not tagged and not untagged:
        yield _NONE, _NONE, _NONE


@command(argument("names", "IMAGE..."), INSPECT_FORMAT, NODE)
def inspect(names: tuple[str, ...], format_: str | None) -> None:
    """Display detailed information on one or more images."""
    inspect_each(names, lambda name: current_client().get(f"/images/{name}/json"), format_=format_)


# ---------------------------------------------------------------------------------------- history

_STEPS: Final = {
    "ID": "IMAGE",
    "CreatedSince": "CREATED",
    "CreatedBy": "CREATED BY",
    "Size": "SIZE",
    "Comment": "COMMENT",
}
_STEP_WIDTH: Final = 45


@command(
    argument("image"),
    switch("-H --human", "Print sizes and dates in human readable format", default=True),
    NO_TRUNC,
    FORMAT,
    QUIET,
    NODE,
)
def history(image: str, *, format_: str | None, human: bool, no_trunc: bool, quiet: bool) -> None:
    """Show the history of an image."""
    steps = current_client().get(f"/images/{image}/history")
    rows = [_step(step, now(), human=human, whole=no_trunc) for step in steps]
    columns = _STEPS if human else _STEPS | {"CreatedSince": "CREATED AT"}
    show_list(rows, columns, format_=format_, quiet=quiet, whole=no_trunc)


def _step(step: Mapping[str, Any], at: float, *, human: bool, whole: bool) -> dict[str, str]:
    instruction = " ".join(plain(step.get("CreatedBy") or "").split())
    created = strftime("%Y-%m-%dT%H:%M:%SZ", gmtime(max(0, step["Created"])))
    since = formatting.ago(step["Created"], at) if step["Created"] > 0 else "N/A"
    return {
        "ID": formatting.short(step["Id"], whole=whole),
        "CreatedAt": created,
        "CreatedSince": since if human else created,
        "CreatedBy": formatting.cut(instruction, _STEP_WIDTH, whole=whole),
        "Size": formatting.size(step["Size"], digits=3) if human else str(step["Size"]),
        "Comment": plain(step.get("Comment") or ""),
    }


# ----------------------------------------------------------------------------------------- search

_FOUND: Final = {
    "Name": "NAME",
    "Description": "DESCRIPTION",
    "StarCount": "STARS",
    "_official": "OFFICIAL",
}
_DESCRIPTION_WIDTH: Final = 45


@command(
    argument("term"),
    option("--limit N", "Max number of search results", read=integer(0), default=0),
    NO_TRUNC,
    FILTER,
    FORMAT,
    NODE,
)
def search(
    term: str, filters: tuple[str, ...], format_: str | None, *, limit: int, no_trunc: bool
) -> None:
    """Search Docker Hub for images."""
    from cli.swarmctl.credentials.store import authorized_if_possible  # noqa: PLC0415 - slow to load

    asked = {"term": term, **({"limit": str(limit)} if limit else {}), **query(filters)}
    client = authorized_if_possible(current_client(), _registry_of(term))
    found = client.get("/images/search", **asked)
    rows = [_match(item, whole=no_trunc) for item in found or []]
    show_list(rows, _FOUND, format_=format_, whole=no_trunc)


def _registry_of(term: str) -> str:
    """The registry that a search term starts with, or else Docker Hub."""
    from common.images.reference import DEFAULT_DOMAIN, parse_reference  # noqa: PLC0415 - slow to load

    return parse_reference(term).domain if "/" in term else DEFAULT_DOMAIN


def _match(item: Mapping[str, Any], *, whole: bool) -> dict[str, str]:
    description = " ".join(plain(item.get("description") or "").split())
    official = bool(item.get("is_official"))
    return {
        "Name": plain(item["name"]),
        "Description": formatting.cut(description, _DESCRIPTION_WIDTH, whole=whole),
        "StarCount": str(item.get("star_count") or 0),
        "IsOfficial": "true" if official else "false",
        "_official": "[OK]" if official else "",
    }
