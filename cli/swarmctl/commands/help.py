"""swarmctl help: the help of a command."""

from cli.swarmctl.flags.declaration import argument, command
from cli.swarmctl.help_text import help_text
from cli.swarmctl.output.display import echo
from cli.swarmctl.parser import bind, split


@command(argument("words", "[COMMAND...]"))
def help_(words: tuple[str, ...]) -> None:
    """Show the help of a command."""
    last = split(words)[-1]
    if last.command.subcommands:
        bind(last)  # refuses an unknown subcommand
    echo(help_text(last.path, last.command))
