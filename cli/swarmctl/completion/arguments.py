"""What the arguments of each command name. Pure.

The kinds stand in the order of the arguments; with a ``*`` the last one is that of all further arguments. A
``swarm-image`` or ``swarm-volume`` may be on any node. A test holds the tables against the commands themselves,
which take too long to load for the tab key.
"""

from collections.abc import Mapping, Sequence
from typing import Final

_NAMING: Final[Mapping[str, Mapping[str, str]]] = {
    "container": {
        "container": "attach diff exec export logs port rename top",
        "container*": "inspect kill pause restart rm start stats stop unpause update wait",
        "container image": "commit",
        "container:*": "cp",
        "image": "create run",
        "": "ls prune",
    },
    "image": {
        "image": "history ls pull push",
        "image*": "inspect rm save",
        "image image": "tag",
        "": "build import load prune",
    },
    "builder": {"": "build prune"},
    "volume": {
        "volume*": "inspect rm",
        "swarm-volume node": "move use",
        "swarm-volume": "export import",
        "": "create ls prune",
    },
    "network": {
        "network container": "connect disconnect",
        "network*": "inspect rm",
        "": "create ls prune verify",
    },
    "service": {
        "service": "diff history logs pause promote restart resume rollback run runs trigger update",
        "service*": "inspect ps rebalance rm",
        "service=*": "scale",
        "swarm-image": "create",
        "": "ls",
    },
    "stack": {
        "stack": "deploy history logs plan ps rollback services",
        "stack*": "rm",
        "": "config ls",
    },
    "compose": {"": "build config down exec logs ps pull run up"},
    "node": {"node": "update", "node*": "demote drain inspect promote ps rm", "": "ls"},
    "secret": {"secret*": "inspect rm", "": "create ls"},
    "config": {"config*": "inspect rm", "": "create ls"},
    "swarm": {"": "ca init inspect join join-token leave snapshot unlock unlock-key update"},
    "swarm snapshot": {"": "inspect restore save"},
    "system": {"": "df dial-stdio events info prune"},
    "lab": {"": "cut down exec heal kill load logs ls pause restart resume start stop up"},
}
SUBCOMMANDS: Final[Mapping[str, Mapping[str, str]]] = {
    noun: {name: kinds for kinds, names in naming.items() for name in names.split()}
    for noun, naming in _NAMING.items()
}
"""The kinds of the arguments of each subcommand of each noun."""
_ANYWHERE: Final = {
    "inspect": "container service image network volume node secret config",
    "status": "service",
}
"""Of commands that belong to no noun."""
_FLAGS: Final = {
    "--config": "config",
    "--image": "swarm-image",
    "--network": "network",
    "--node": "node",
    "--secret": "secret",
    "--volume": "volume",
    "--volumes-from": "container",
    "volume --from": "node",
}
"""What the values of flags name."""
_FILE_FLAGS: Final = (
    "--cidfile", "--compose-file", "--env-file", "--input", "--label-file", "--output",
)  # fmt: skip
"""Flags whose values are files, which the shell completes; of ``stack`` also ``-c``."""


def kinds(command: Sequence[str], before: Sequence[str]) -> Sequence[str]:
    """What the next word may name.

    Args:
        command: The words of the command: ``("service", "ps")`` or ``("ps",)``.
        before: Its flags and arguments before the next word.
    """
    if before:
        flag = before[-1].removesuffix("-add").removesuffix("-rm")
        if named := _FLAGS.get(flag) or _FLAGS.get(f"{command[0]} {flag}"):
            return (named,)
        if flag in _FILE_FLAGS or (flag == "-c" and command[0] == "stack"):
            return ()
    if command[0] in _ANYWHERE:
        return _ANYWHERE[command[0]].split()
    noun, name = command if len(command) > 1 else ("", command[0])
    found = SUBCOMMANDS.get(noun, {}).get(name) if noun else _top_level(name)
    if not found:
        return ()
    *first, last = found.split()
    place = _arguments(before)
    if place < len(first):
        return (first[place],)
    return (last,) if place == len(first) or last.endswith("*") else ()


def _top_level(name: str) -> str:
    """As of ``container`` and ``image``, whose subcommands most of them are."""
    if name in ("rmi", "images"):
        return "image*"
    return SUBCOMMANDS["container"].get(name) or SUBCOMMANDS["image"].get(name, "")


def _arguments(words: Sequence[str]) -> int:
    """How many of the words are arguments: a word after a flag may be its value, and is not counted."""
    pairs = zip(("", *words), words, strict=False)
    return sum(word[:1] != "-" and (flag[:1] != "-" or "=" in flag) for flag, word in pairs)
