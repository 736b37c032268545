"""Errors that end a command."""

from collections.abc import Iterator
from contextlib import contextmanager

from common.text.plain_text import plain


class CommandError(Exception):
    """Ends the command with this exit code, after the message, if there is one."""

    def __init__(self, message: str = "", exit_code: int = 1) -> None:
        super().__init__(message)
        self.message, self.exit_code = message, exit_code


class FailureError(Exception):
    """The command, or its work on one object, has failed. A command with several objects may continue."""

    exit_code = 1

    def __init__(self, message: str) -> None:
        super().__init__(message)
        self.message = message

    def report(self) -> str:
        """The text to print. It may quote a container's log, whose colours would clutter the log of a CI job."""
        return f"Error: {plain(self.message)}"


class UsageError(FailureError):
    """The command line is invalid; the usage of the command is printed first."""


def failure(message: str) -> FailureError:
    """Exit code 1 with this message."""
    return FailureError(message)


def wrong_usage(message: str, flag: str | None = None, *, exit_code: int = 2) -> UsageError:
    """Wrong usage with this message, after the usage of the command."""
    error = UsageError(f"Invalid value for {flag}: {message}" if flag else message)
    error.exit_code = exit_code
    return error


@contextmanager
def usage_errors() -> Iterator[None]:
    """Turns a ``ValueError`` into wrong usage with its message."""
    try:
        yield
    except ValueError as error:
        raise wrong_usage(str(error)) from None


def exit_with(code: int) -> CommandError:
    """This exit code, without a message."""
    return CommandError(exit_code=code)
