"""Every command and group of swarmctl, without aliases."""

from collections.abc import Iterator

from cli.swarmctl.command_table import ALIASES, find
from cli.swarmctl.flags.declaration import Command


def _walk(path: list[str]) -> Iterator[tuple[str, Command]]:
    command = find(path)
    yield " ".join(path), command
    for name in command.subcommands:
        if " ".join([*path, name]) not in ALIASES:
            yield from _walk([*path, name])


COMMANDS = dict(_walk([]))
