"""The question before a change."""

import sys

from cli.swarmctl.errors import CommandError, failure


def confirm(refused: str, question: str = "Continue?") -> None:
    """Like ``ask``, for a command that must not continue unasked."""
    if not (sys.stdin and sys.stdin.isatty()):
        raise failure("cannot prompt for confirmation without a terminal: pass --yes to continue")
    ask(refused, question)


def ask(refused: str, question: str = "Continue?", *, err: bool = False) -> None:
    """Ends the command with the message ``refused``, unless the user agrees."""
    import click  # noqa: PLC0415 - slow to load

    if not click.confirm(question, default=False, prompt_suffix=" ", err=err):
        raise CommandError(refused)
