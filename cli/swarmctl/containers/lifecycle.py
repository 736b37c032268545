"""swarmctl container kill, pause, rename, restart, rm, stop, unpause and wait."""

from typing import Any

from cli.swarmctl.client import ApiError, current_client
from cli.swarmctl.container_lookup import on_container
from cli.swarmctl.errors import failure
from cli.swarmctl.flags.declaration import NODE, argument, command, integer, option, switch
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import each, exit_on_failure

_NAMES = argument("names", "CONTAINER|TASK...")
_SIGNAL = option("-s --signal SIGNAL", "Signal to send to the container")
_TIMEOUT = option(
    "-t --timeout --time SECONDS",
    "Seconds to wait before killing the container; -1 waits indefinitely",
    read=integer(),
)


def _act(names: tuple[str, ...], what: str, **query: str) -> None:
    """POSTs an action for each container, and prints the names for which it succeeded."""

    def one(name: str) -> None:
        on_container(name, lambda client, at: client.post(f"/containers/{at}/{what}", **query))
        echo(name)

    exit_on_failure(each(names, one)[1])


def _stopping(signal: str | None, timeout: int | None) -> dict[str, str]:
    given = {"signal": signal or "", "t": "" if timeout is None else str(timeout)}
    return {key: value for key, value in given.items() if value}


@command(_NAMES, _SIGNAL, _TIMEOUT, NODE)
def stop(names: tuple[str, ...], signal: str | None, timeout: int | None) -> None:
    """Stop one or more running containers."""
    _act(names, "stop", **_stopping(signal, timeout))


@command(_NAMES, _SIGNAL, _TIMEOUT, NODE)
def restart(names: tuple[str, ...], signal: str | None, timeout: int | None) -> None:
    """Restart one or more containers."""
    _act(names, "restart", **_stopping(signal, timeout))


@command(_NAMES, _SIGNAL._replace(default="KILL"), NODE)
def kill(names: tuple[str, ...], signal: str) -> None:
    """Kill one or more running containers."""
    _act(names, "kill", signal=signal)


@command(_NAMES, NODE)
def pause(names: tuple[str, ...]) -> None:
    """Pause all processes within one or more containers."""
    _act(names, "pause")


@command(_NAMES, NODE)
def unpause(names: tuple[str, ...]) -> None:
    """Unpause all processes within one or more containers."""
    _act(names, "unpause")


@command(argument("name", "CONTAINER"), argument("new_name"), NODE)
def rename(name: str, new_name: str) -> None:
    """Rename a container."""
    try:
        current_client().post(f"/containers/{name}/rename", name=new_name)
    except ApiError as error:
        echo(f"Error response from daemon: {error}", err=True)
        raise failure(f"failed to rename container named {name}") from None


@command(
    argument("names", "CONTAINER..."),
    switch("-f --force", "Force the removal of a running container (uses SIGKILL)"),
    switch("-l --link", "Remove the specified link"),
    switch("-v --volumes", "Remove anonymous volumes associated with the container"),
    NODE,
)
def rm(names: tuple[str, ...], *, force: bool, link: bool, volumes: bool) -> None:
    """Remove one or more containers."""
    asked = {
        key: "1" for key, wanted in (("force", force), ("link", link), ("v", volumes)) if wanted
    }

    def one(name: str) -> None:
        current_client().delete(f"/containers/{name}", **asked)
        echo(name)

    exit_on_failure(each(names, one)[1])


@command(_NAMES, NODE)
def wait(names: tuple[str, ...]) -> None:
    """Block until one or more containers stop, then print their exit codes."""

    def one(name: str) -> None:
        echo(str(on_container(name, _ended)))

    exit_on_failure(each(names, one)[1])


def _ended(client: Any, name: str) -> int:  # noqa: ANN401 - a Client
    from cli.swarmctl.containers.foreground import exit_code  # noqa: PLC0415 - slow to load

    with client.post_deferred(f"/containers/{name}/wait") as ended:
        return exit_code(ended)
