"""swarmctl service run, and the command line that it shares with compose run."""

import shlex
from collections.abc import Mapping, Sequence
from typing import Any, Final

from cli.swarmctl.client import current_client
from cli.swarmctl.errors import CommandError, usage_errors
from cli.swarmctl.flags import arguments
from cli.swarmctl.flags.declaration import argument, command, integer, option, switch
from cli.swarmctl.flags.shared_flags import PROCESS
from common.system.stopwatch import Stopwatch

ENTRYPOINT: Final = option("--entrypoint COMMAND", "Override the entrypoint of the service")


def command_words(words: Sequence[str]) -> tuple[str, ...]:
    """The command that follows the name of the service, without the optional ``--`` before it."""
    return tuple(words[1:] if words and words[0] == "--" else words)


def request_body(words: Sequence[str], given: Mapping[str, Any]) -> dict[str, Any]:
    """The body of the request that creates a one-off command.

    Raises:
        UsageError: a value is invalid.
    """
    entrypoint = given["entrypoint"]
    with usage_errors():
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


@command(
    argument("service"),
    argument("words", "[--] [COMMAND] [ARG...]"),
    switch("-i --interactive", "Attach STDIN"),
    switch("-t --tty", "Allocate a pseudo-TTY"),
    option("--slot N", "Use the volumes of this replica (default: the first)", read=integer()),
    ENTRYPOINT,
    *PROCESS,
    stops_at_argument=True,
    usage_exit_code=125,
)
def run(service: str, words: tuple[str, ...], **given: Any) -> None:  # noqa: ANN401 - the options above
    """Run a one-off command with the configuration of a service.

    The command gets the service's image, environment, secrets, networks and volumes.

    The exit code is that of the command; 125 if it did not run or its result is unknown, 126 if it cannot be
    executed, 127 if it is not found.
    """
    from cli.swarmctl.containers import one_off  # noqa: PLC0415 - keeps `service` fast to load

    with one_off.exit_codes_of_run():
        body = request_body(words, given)
        code = one_off.run_one_off(current_client(), service, body, Stopwatch())
    raise CommandError(exit_code=code)
