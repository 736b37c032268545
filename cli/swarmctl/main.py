"""swarmctl: runs one command, and turns its errors into messages and exit codes."""

import sys
from collections.abc import Sequence
from contextlib import suppress
from contextvars import copy_context

from cli.swarmctl.client import ApiError, CannotConnectError, error_line
from cli.swarmctl.errors import CommandError, FailureError, UsageError
from cli.swarmctl.output.display import echo, protect_terminal
from cli.swarmctl.parser import HELP, Level, bind, split


def main(arguments: list[str] | None = None) -> None:
    """Runs one command; exits 1 if swarmd returns an error, 2 for wrong usage, 130 if interrupted."""
    protect_terminal()
    words = sys.argv[1:] if arguments is None else arguments
    try:
        code = copy_context().run(_run, words)  # context variables last for one command
        sys.stdout.flush()
        sys.exit(code)
    except ApiError as error:
        echo(error_line(error), err=True)
        sys.exit(1)
    except CommandError as error:
        if error.message:
            echo(error.message, err=True)
        sys.exit(error.exit_code)
    except CannotConnectError as error:
        echo(str(error), err=True)
        sys.exit(1)
    except KeyboardInterrupt:
        if sys.stderr.isatty():
            echo(err=True)  # ends the line with the terminal's "^C"
        sys.exit(130)
    except BrokenPipeError:
        _close_output()
        sys.exit(141)
    except OSError as error:  # a file that cannot be read or written
        reason = f"{error.filename}: {error.strerror}" if error.filename else error
        echo(f"Error: {reason}", err=True)
        sys.exit(1)
    except Exception as error:  # noqa: BLE001 - unexpected errors are raised again
        sys.exit(_exit_code(error, words))


def _close_output() -> None:
    """Otherwise Python flushes a broken pipe again when it exits, and changes the exit code to 120."""
    for stream in (sys.stdout, sys.stderr):
        with suppress(BrokenPipeError):
            stream.close()


def _run(words: Sequence[str]) -> int:
    levels = split(words)
    last = levels[-1]
    if last.has(HELP):
        echo(_help(last))
        return 0
    if last.path == () and last.arguments[:1] == ["__complete"]:
        from cli.swarmctl.completion.complete import candidates  # noqa: PLC0415 - only here

        sys.stdout.writelines(f"{name}\n" for name in candidates(last.arguments[1:]))
        return 0
    calls = [bind(level) for level in levels]
    if last.command.subcommands:
        calls[0]()  # --version needs no command
        echo(_help(last), err=True)
        return 2
    for call in calls:
        call()
    return 0


def _help(level: Level) -> str:
    from cli.swarmctl.help_text import help_text  # noqa: PLC0415 - only here

    return help_text(level.path, level.command)


def _exit_code(error: Exception, words: Sequence[str]) -> int:
    """Prints an expected error, and returns the exit code; raises any other error again."""
    if isinstance(error, UsageError):
        from cli.swarmctl.help_text import usage  # noqa: PLC0415 - only here

        last = split(words)[-1]
        name = " ".join(["swarmctl", *last.path])
        echo(f"{usage(last.path, last.command)}\nTry '{name} --help' for help.\n", err=True)
    if isinstance(error, FailureError):
        echo(error.report(), err=True)
        return error.exit_code
    from common.errors import SwarmdError  # noqa: PLC0415 - only here

    if isinstance(error, SwarmdError):  # an invalid file or argument, found before the request
        echo(f"Error: {error}", err=True)
        return 1
    import click  # noqa: PLC0415 - slow to load

    if isinstance(error, click.Abort):  # at a prompt
        return 130
    raise error


if __name__ == "__main__":
    main()
