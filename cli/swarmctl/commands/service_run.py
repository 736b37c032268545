"""swarmctl service run, and the command line that it shares with compose run."""

import shlex
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, TypeVar

import click

from cli.swarmctl.client import current_client
from cli.swarmctl.errors import CommandError
from cli.swarmctl.flags import arguments
from cli.swarmctl.flags.command_line import Command
from common.system.stopwatch import Stopwatch

STOPS_AT_ARGUMENT: Final = {"allow_interspersed_args": False}
_Function = TypeVar("_Function", bound=Callable[..., Any])


class RunCommand(Command):
    """Wrong usage exits with 125, as with ``docker run``."""

    usage_exit_code = 125


def process_options(function: _Function) -> _Function:
    """The flags that set the environment, the user and the working directory of a command."""
    for option in (
        click.option("-w", "--workdir", default="", help="working directory inside the container"),
        click.option("-u", "--user", default="", help="username or UID (<name|uid>[:<group|gid>])"),
        click.option("-e", "--env", multiple=True, help="set environment variables"),
    ):
        function = option(function)
    return function


entrypoint_option = click.option("--entrypoint", help="replace the service's entrypoint")


def command_words(words: Sequence[str]) -> tuple[str, ...]:
    """The command that follows the name of the service, without the optional ``--`` before it."""
    return tuple(words[1:] if words and words[0] == "--" else words)


def request_body(words: Sequence[str], given: Mapping[str, Any]) -> dict[str, Any]:
    """The body of the request that creates a one-off command.

    Raises:
        click.UsageError: a value is invalid.
    """
    entrypoint = given["entrypoint"]
    try:
        return {
            "Args": [arguments.sendable(word) for word in command_words(words)],
            "Entrypoint": None if entrypoint is None else shlex.split(entrypoint),
            "Env": [arguments.environment(item) for item in given["env"]],
            "User": given["user"],
            "Dir": given["workdir"],
            "Tty": given["tty"],
            "OpenStdin": given["interactive"],
            "Slot": given.get("slot"),
        }
    except ValueError as error:
        raise click.UsageError(str(error)) from None


@click.command(cls=RunCommand, context_settings=STOPS_AT_ARGUMENT)
@click.argument("service")
@click.argument("words", nargs=-1, metavar="[--] [COMMAND] [ARG...]")
@click.option("-i", "--interactive", is_flag=True, help="attach STDIN")
@click.option("-t", "--tty", is_flag=True, help="allocate a pseudo-TTY")
@process_options
@entrypoint_option
@click.option("--slot", type=int, help="use the volumes of this replica (the first)")
def run(service: str, words: tuple[str, ...], **given: Any) -> None:  # noqa: ANN401 - the options above
    """Run a one-off command with the image, environment, secrets, networks and volumes of a service.

    The exit code is that of the command; 125 if it did not run or its result is unknown, 126 if it cannot be
    executed, 127 if it is not found.
    """
    from cli.swarmctl.containers import one_off  # noqa: PLC0415 - keeps `service` fast to load

    with one_off.exit_codes_of_run():
        body = request_body(words, given)
        code = one_off.run_one_off(current_client(), service, body, Stopwatch())
    raise CommandError(exit_code=code)
