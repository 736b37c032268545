"""swarmctl attach and start: the streams of a container's main process."""

from collections.abc import Mapping
from typing import Any

from cli.swarmctl.client import Client, current_client
from cli.swarmctl.container_lookup import on_container
from cli.swarmctl.containers.foreground import (
    DetachedError,
    attach_and_wait,
    attach_options,
    attach_query,
    console_size,
)
from cli.swarmctl.errors import CommandError, failure
from cli.swarmctl.flags.declaration import NODE, argument, command, switch, unsupported
from cli.swarmctl.flags.shared_flags import DETACH_KEYS, SIG_PROXY
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import each
from cli.swarmctl.terminal.attach_loop import RemoteProcess


@command(
    argument("name", "CONTAINER|TASK"),
    switch("--no-stdin", "Do not attach STDIN"),
    DETACH_KEYS,
    SIG_PROXY,
    NODE,
)
def attach(name: str, *, detach_keys: str | None, no_stdin: bool, sig_proxy: bool) -> None:
    """Attach local standard input, output, and error streams to a running container."""
    client, found = on_container(name, _looked_up)
    _must_run(found["State"])
    config = found["Config"]
    stdin = bool(config.get("OpenStdin")) and not no_stdin
    how = attach_options(
        tty=bool(config.get("Tty")), stdin=stdin, detach_keys=detach_keys, sig_proxy=sig_proxy
    )
    size = console_size() if how.tty else None

    def redraw() -> None:
        if size:  # programs redraw their screen when its size changes
            RemoteProcess(client, f"/containers/{found['Id']}").resize(size[0] + 1, size[1] + 1)

    query = attach_query(stdin=stdin, stdout=True, stderr=True, keys=detach_keys)
    raise CommandError(exit_code=attach_and_wait(client, found["Id"], how, query, begin=redraw))


def _looked_up(client: Client, name: str) -> tuple[Client, dict[str, Any]]:
    return client, client.get(f"/containers/{name}/json")


def _must_run(state: Mapping[str, Any]) -> None:
    if not state.get("Running"):
        raise failure("You cannot attach to a stopped container, start it first")
    if state.get("Paused"):
        raise failure("You cannot attach to a paused container, unpause it first")
    if state.get("Restarting"):
        raise failure("You cannot attach to a restarting container, wait until it is running")


@command(
    argument("names", "CONTAINER..."),
    switch("-a --attach", "Attach STDOUT/STDERR and forward signals", to="attached"),
    switch("-i --interactive", "Attach container's STDIN"),
    unsupported("--checkpoint", "checkpoints"),
    unsupported("--checkpoint-dir", "checkpoints"),
    DETACH_KEYS,
    NODE,
)
def start(
    names: tuple[str, ...], *, attached: bool, interactive: bool, detach_keys: str | None
) -> None:
    """Start one or more stopped containers."""
    if not attached and not interactive:
        failed = each(names, _start)[1]
        for _, error in failed:
            echo(f"Error response from daemon: {error}", err=True)
        if failed:
            missed = ", ".join(name for name, _ in failed)
            raise failure(f"failed to start containers: {missed}")
        return
    if len(names) > 1:
        raise failure("you cannot start and attach multiple containers at once")
    client = current_client()
    found = client.get(f"/containers/{names[0]}/json")
    config, path = found["Config"], f"/containers/{found['Id']}/start"
    stdin = interactive and bool(config.get("OpenStdin"))
    how = attach_options(
        tty=bool(config.get("Tty")), stdin=stdin, detach_keys=detach_keys, sig_proxy=True
    )
    removed = bool((found.get("HostConfig") or {}).get("AutoRemove"))
    query = attach_query(stdin=stdin, stdout=True, stderr=True, keys=detach_keys)
    condition = "removed" if removed else "next-exit"
    try:
        code = attach_and_wait(
            client, found["Id"], how, query, condition=condition, begin=lambda: client.post(path)
        )
    except DetachedError:
        return
    raise CommandError(exit_code=code)


def _start(name: str) -> None:
    current_client().post(f"/containers/{name}/start")
    echo(name)
