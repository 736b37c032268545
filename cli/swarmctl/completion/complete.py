"""Answers the shell's question what a word may be. Silent when swarmd does not answer."""

import os
from collections.abc import Iterable, Sequence
from typing import Any, Final

from cli.swarmctl.client import ApiError, CannotConnectError, Client, chosen_host
from cli.swarmctl.command_table import COMMANDS
from cli.swarmctl.completion.arguments import SUBCOMMANDS, kinds

ANSWER_SECONDS: Final = 1.0
"""How long swarmd may take: the shell waits meanwhile."""
_PATHS: Final = {
    "container": "/containers/json",
    "image": "/images/json",
    "stack": "/services",
    "swarm-image": "/swarmd/images",
    "swarm-volume": "/swarmd/volumes",
    "volume": "/volumes",
}
"""Where the names of a kind are, if not at its plural."""
_INSIDE: Final = {"swarm-image": "Images", "swarm-volume": "Volumes", "volume": "Volumes"}
"""Where the list is a field of the answer."""
_STACK: Final = "com.docker.stack.namespace"
_GLOBAL_FLAGS: Final = ("-H", "--host", "--stale", "-h", "--help")


def candidates(words: Sequence[str]) -> list[str]:
    """What the last of these words, which follow ``swarmctl``, may be completed to."""
    *typed, current = words or [""]
    host, rest = _host(typed)
    command, before = _command(rest)
    is_group = not command or " ".join(command) in SUBCOMMANDS
    if current[:1] == "-":
        found: Iterable[str] = _flags(command) if command else _GLOBAL_FLAGS
    elif not command:
        found = [name for name, lazy in COMMANDS.items() if lazy.section]
    elif is_group:
        found = SUBCOMMANDS[" ".join(command)]
    else:
        client = Client(host, timeout_seconds=ANSWER_SECONDS)
        if "--node" in before[:-1]:
            client = client.on_node(before[before.index("--node") + 1])
        found = [name for kind in kinds(command, before) for name in _names(client, kind)]
    return sorted({name for name in found if name.startswith(current)})


def _host(words: Sequence[str]) -> tuple[str, Sequence[str]]:
    """The address that the global flags name, and the words after them."""
    rest, flag = list(words), None
    while rest and rest[0][:1] == "-":
        word = rest.pop(0)
        if word in ("-H", "--host") and rest:
            flag = rest.pop(0)
        elif word.startswith("--host="):
            flag = word.partition("=")[2]
    return chosen_host(flag, os.environ), rest


def _command(words: Sequence[str]) -> tuple[Sequence[str], Sequence[str]]:
    """The words of the command, and those after it."""
    count = 1
    while " ".join(words[:count]) in SUBCOMMANDS and len(words) > count:
        count += 1
    return words[:count], words[count:]


def _names(client: Client, kind: str) -> list[str]:
    noun = kind.rstrip(":=*")
    here = _names(client, "image") if noun == "swarm-image" else []
    try:
        found = client.get(
            _PATHS.get(noun, f"/{noun}s"), **({"all": "1"} if noun == "container" else {})
        )
    except (ApiError, CannotConnectError):
        return here
    items = (found.get(_INSIDE[noun]) or []) if noun in _INSIDE else found
    names = [name for item in items for name in _names_of(noun, item)]
    mark = kind.rstrip("*").removeprefix(noun)
    return [*here, *(f"{name}{mark}" for name in names)]


def _names_of(noun: str, item: dict[str, Any]) -> Iterable[str]:
    match noun:
        case "container":
            return [name.lstrip("/") for name in item["Names"]]
        case "image" | "swarm-image":
            return item.get("RepoTags") or []
        case "node":
            return [item["Description"].get("Hostname") or item["ID"]]
        case "stack":
            label = (item["Spec"].get("Labels") or {}).get(_STACK)
            return [label] if label else []
        case "network" | "volume" | "swarm-volume":
            return [item["Name"]]
        case _:
            return [item["Spec"]["Name"]]


def _flags(command: Sequence[str]) -> Iterable[str]:
    """The flags of a command; click knows them."""
    import click  # noqa: PLC0415 - slow to load

    from cli.swarmctl.root import root  # noqa: PLC0415 - slow to load

    found: click.Command | None = root
    for name in command:
        if not isinstance(found, click.Group):
            return []
        found = found.get_command(click.Context(found), name)
    options = [item for item in (found.params if found else ()) if isinstance(item, click.Option)]
    return ["--help", *(name for item in options if not item.hidden for name in item.opts)]
