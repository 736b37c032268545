"""Errors that end a command, for modules that are loaded without click, which takes long."""

from collections.abc import Iterator
from contextlib import contextmanager


class CommandError(Exception):
    """Ends the command with this exit code, after the message, if there is one."""

    def __init__(self, message: str = "", exit_code: int = 1) -> None:
        super().__init__(message)
        self.message, self.exit_code = message, exit_code


def failure(message: str) -> Exception:
    """Exit code 1 with this message."""
    import click  # noqa: PLC0415 - only when something is wrong

    return click.ClickException(message)


def wrong_usage(message: str, flag: str | None = None, *, exit_code: int = 2) -> Exception:
    """Wrong usage with this message, after the usage of the command."""
    import click  # noqa: PLC0415 - only when something is wrong

    error = click.BadParameter(message, param_hint=flag) if flag else click.UsageError(message)
    error.exit_code = exit_code  # type: ignore[misc]  # of this error only
    return error


@contextmanager
def usage_errors() -> Iterator[None]:
    """Turns a ``ValueError`` into wrong usage with its message."""
    try:
        yield
    except ValueError as error:
        raise wrong_usage(str(error)) from None


def exit_with(code: int) -> Exception:
    """This exit code, without a message."""
    import click  # noqa: PLC0415 - only when something is wrong

    return click.exceptions.Exit(code)
