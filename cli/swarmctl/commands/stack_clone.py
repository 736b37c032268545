"""swarmctl stack clone."""

from functools import partial
from typing import Any

from cli.swarmctl.client import current_client, on_unknown_endpoint
from cli.swarmctl.commands.stack_deploy import (
    ALLOW_OUTBOUND,
    PROJECT_FLAGS,
    REGISTRY_AUTH,
    load_for_deploy,
)
from cli.swarmctl.compose.clone import OUTBOUND_HINT, Clone, how_to_reach, source_record
from cli.swarmctl.compose.run import Options, Planner, Waiting, deploy
from cli.swarmctl.compose.screen import Screen
from cli.swarmctl.errors import FailureError, failure, wrong_usage
from cli.swarmctl.failover import Failover
from cli.swarmctl.flags.declaration import argument, command, option, repeatable, switch
from cli.swarmctl.flags.moments import time_or_duration
from cli.swarmctl.flags.shared_flags import WAITING
from cli.swarmctl.output.display import echo
from common.system.stopwatch import Stopwatch

_BACKGROUND = "The clone continues in the background: see `swarmctl stack ps {}`."


@command(
    argument("source", completes="stack"),
    argument("name"),
    option(
        "--from BACKUP", "Take the data and the release from this backup", to="backup", default=""
    ),
    option(
        "--at TIME",
        'Take both from the last restore point before this time, or this long ago (e.g. "10m")',
    ),
    switch("--replace", "Replace an earlier clone with this name, and delete its data"),
    ALLOW_OUTBOUND,
    repeatable(
        "-c --compose-file FILE", 'Deploy this Compose file on the copy; "-" for STDIN', to="files"
    ),
    switch("--build", "Build the images of all services that have a build section"),
    *PROJECT_FLAGS,
    REGISTRY_AUTH,
    *WAITING,
)
def clone(  # noqa: PLR0913 - the flags
    source: str,
    name: str,
    files: tuple[str, ...],
    *,
    backup: str,
    at: str | None,
    replace: bool,
    allow_outbound: bool,
    build: bool,
    with_registry_auth: bool,
    detach: bool,
    quiet: bool,
    wait_seconds: float,
    **options: Any,  # noqa: ANN401 - how files are read
) -> None:
    """Copy a stack with its data.

    The copy has the volumes of SOURCE from one instant, and the release of that time. It has no published ports or
    routes, and reaches neither SOURCE nor the outside world.
    """
    if source == name:
        raise wrong_usage("the copy needs another name than its source")
    if not files and (build or with_registry_auth or any(options.values())):
        raise wrong_usage(
            "--build, --env-file, --profile, --project-directory and --with-registry-auth need --compose-file"
        )
    if backup and at is not None:
        raise wrong_usage("use either --from or --at")
    moment = "" if at is None else time_or_duration(at)
    project = load_for_deploy(files, name, **options) if files else None
    client, screen = current_client(), Screen(is_quiet=quiet)
    source_record(client, source, "stack clone")
    body = {"Name": name, "Backup": backup, "Replace": replace, "AllowOutbound": allow_outbound}
    deploy_files = None
    if project:
        wanted = Options(
            sends_credentials=with_registry_auth,
            builds="always" if build else "missing",
            protects=True,
            wait_seconds=None if detach else wait_seconds,
        )
        planner = Planner(client, project, wanted, {**body, "Source": source})
        waiting = Waiting(waits=not detach, is_quiet=quiet, seconds=wait_seconds)
        deploy_files = partial(deploy, client, planner, waiting, planner.checked_plan())
    if moment:  # an older manager would ignore the field, and copy the present
        with on_unknown_endpoint("this manager does not support --at: upgrade swarmd"):
            Failover(Stopwatch()).call(
                partial(client.get, f"/swarmd/stacks/{source}/restore-points")
            )
        body["At"] = moment
    copy = Clone(client, source)
    copy.start(body, screen)
    if detach and not project:
        return
    reason = _wait(copy, screen, wait_seconds, has_files=bool(project))
    if deploy_files:
        screen.warn([f"the copied release does not run on the copy: {reason}"] if reason else ())
        deploy_files()
    elif reason:
        lines = [f"stack {name} has the data, but does not run: {reason}"]
        raise failure("\n".join(lines + [OUTBOUND_HINT] * (not allow_outbound)))
    screen.say(f"Stack {name} is a copy of stack {source}. {how_to_reach(name)}")


def _wait(copy: Clone, screen: Screen, seconds: float, *, has_files: bool) -> str:
    """Returns why the source's release does not run on the copy, or ""."""
    try:
        copy.wait_for_data(screen, seconds)
        return copy.wait_for_services(screen, seconds)
    except (KeyboardInterrupt, FailureError):
        if copy.state["Phase"] in ("copying", "ready"):
            echo(
                _BACKGROUND.format(copy.name) + " The files are not deployed." * has_files, err=True
            )
        raise
