"""swarmctl stack: applications of several services, as compose files describe them."""

from typing import Any

import click

from cli.swarmctl.client import current_client
from cli.swarmctl.commands import stack_lists
from cli.swarmctl.compose.cluster import in_stack
from cli.swarmctl.compose.files import (
    load_project,
    project_options,
    request_of,
    show_warnings,
)
from cli.swarmctl.compose.load import merged
from cli.swarmctl.compose.logs import Asked, show_logs
from cli.swarmctl.compose.remove import remove_stack
from cli.swarmctl.compose.run import Options, Planner, Waiting, roll_back
from cli.swarmctl.compose.run import deploy as deploy_plan
from cli.swarmctl.compose.screen import Screen
from cli.swarmctl.compose.text import model_text, plan_json, plan_text, project_text
from cli.swarmctl.flags.command_line import Group, as_click
from cli.swarmctl.flags.flag_options import choice, wait_timeout
from cli.swarmctl.flags.moments import moment
from cli.swarmctl.output import formatting

CHANGES = 2
"""Exit code of ``stack plan --exit-code`` where something would change."""


@click.group(cls=Group)
def command() -> None:
    """Handle stacks: applications of several services, described by compose files."""


_files = click.option(
    "-c",
    "--compose-file",
    "files",
    multiple=True,
    metavar="FILE",
    help="a compose file, or - (compose.yaml here)",
)
_prune = click.option("--prune", is_flag=True, help="remove what the files have no more")
_resolve = click.option(
    "--resolve-image",
    type=choice("always", "changed", "never"),
    default="always",
    help="when to ask registries for the images' digests (always)",
)


@command.command()
@click.argument("stack")
@_files
@project_options
@_prune
@_resolve
@click.option(
    "--with-registry-auth", is_flag=True, help="send your credentials for registries to the nodes"
)
@click.option("-d", "--detach", is_flag=True, help="do not wait until all services have converged")
@click.option("-q", "--quiet", is_flag=True, help="wait without showing progress")
@wait_timeout
@click.option(
    "--build", is_flag=True, help="build the images of all services that have a build section"
)
@click.option(
    "--atomic", is_flag=True, help="if one service fails, return all to the previous release"
)
@click.option("-m", "--message", default="", help="describe the release in the stack's history")
def deploy(  # noqa: PLR0913 - docker's flags
    stack: str,
    files: tuple[str, ...],
    *,
    prune: bool,
    resolve_image: str,
    with_registry_auth: bool,
    detach: bool,
    quiet: bool,
    wait_seconds: float,
    build: bool,
    atomic: bool,
    message: str,
    **options: Any,  # noqa: ANN401 - how files are read
) -> None:
    """Deploy a stack, or update it."""
    client, project = current_client(), load_project(files, stack, **options)
    wanted = Options(
        prunes=prune,
        resolve=resolve_image,
        sends_credentials=with_registry_auth,
        builds="always" if build else "missing",
        is_atomic=atomic,
        message=message,
    )
    waiting = Waiting(waits=not detach, is_quiet=quiet, seconds=wait_seconds)
    deploy_plan(client, Planner(client, project, wanted), waiting)


@command.command()
@click.argument("stack")
@click.option(
    "--to", type=click.IntRange(min=1), metavar="N", help="the release (the previous good one)"
)
@click.option("-d", "--detach", is_flag=True, help="do not wait until all services have converged")
@click.option("-q", "--quiet", is_flag=True, help="wait without showing progress")
@wait_timeout
def rollback(stack: str, *, to: int | None, detach: bool, quiet: bool, wait_seconds: float) -> None:
    """Return all services of a stack to an earlier release."""
    waiting = Waiting(waits=not detach, is_quiet=quiet, seconds=wait_seconds)
    roll_back(current_client(), stack, to or 0, waiting)


@command.command()
@click.argument("stack")
@_files
@project_options
@_prune
@_resolve
@click.option("--exit-code", is_flag=True, help="exit with 2 if something would change")
@click.option(
    "--format", "format_", type=choice("text", "json"), default="text", help="text or json"
)
def plan(
    stack: str,
    files: tuple[str, ...],
    *,
    prune: bool,
    resolve_image: str,
    exit_code: bool,
    format_: str,
    **options: Any,  # noqa: ANN401 - how files are read
) -> None:
    """Show what deploying a stack would change; change nothing."""
    project = load_project(files, stack, **options)
    wanted = Options(prunes=prune, resolve=resolve_image, builds="never")
    planner = Planner(current_client(), project, wanted)
    _stack, found = planner.checked_plan()
    if not planner.is_validated:
        show_warnings(
            ["this manager is too old to validate a plan, so a deploy may still be refused"]
        )
    click.echo(plan_json(found) if format_ == "json" else plan_text(found))
    if exit_code and found.steps:
        raise click.exceptions.Exit(CHANGES)


@command.command()
@_files
@project_options
@click.option("--skip-interpolation", is_flag=True, help="leave variables as they are")
@click.option(
    "--format", "format_", type=choice("yaml", "json"), default="yaml", help="yaml or json"
)
def config(
    files: tuple[str, ...],
    *,
    skip_interpolation: bool,
    format_: str,
    **options: Any,  # noqa: ANN401 - how files are read
) -> None:
    """Show what compose files mean, merged and with their variables filled in."""
    if skip_interpolation:
        click.echo(model_text(merged(request_of(files, **options)), as_json=format_ == "json"))
        return
    project = load_project(files, **options)
    show_warnings(project.warnings)
    click.echo(project_text(project, as_json=format_ == "json"))


@command.command("rm")
@click.argument("stacks", nargs=-1, required=True, metavar="STACK...")
@click.option("-d", "--detach", is_flag=True, help="do not wait until its containers are gone")
def remove(stacks: tuple[str, ...], *, detach: bool) -> None:
    """Remove stacks."""
    failed = []
    for name in stacks:
        try:
            if not remove_stack(current_client(), name, Screen(), waits=not detach):
                click.echo(f"Nothing found in stack: {name}", err=True)
        except click.ClickException as error:
            failed.append(error.message)
    if failed:
        raise click.ClickException("\n".join(failed))


# ------------------------------------------------------------------------------------------- look


for shown in (stack_lists.ls, stack_lists.services, stack_lists.ps, stack_lists.history):
    command.add_command(as_click(shown))


@command.command()
@click.argument("stack")
@click.argument("names", nargs=-1, metavar="[SERVICE...]")
@click.option("-f", "--follow", is_flag=True, help="go on with new lines")
@click.option("-n", "--tail", default="all", metavar="N", help="only the last lines (all)")
@click.option("--since", help="from then on: a time, or a duration back, as 10m")
@click.option("-t", "--timestamps", is_flag=True, help="with the time of each line")
@click.option("--no-log-prefix", is_flag=True, help="the lines alone")
def logs(  # noqa: PLR0913 - docker's flags
    stack: str,
    names: tuple[str, ...],
    *,
    follow: bool,
    tail: str,
    since: str | None,
    timestamps: bool,
    no_log_prefix: bool,
) -> None:
    """Show what the services of a stack wrote."""
    asked = Asked(
        follow=follow,
        ends_at_exit=False,
        tail=tail,
        since=moment(since) if since else "",
        timestamps=timestamps,
        prefix=not no_log_prefix,
    )
    show_logs(current_client(), services_of(stack, names), asked)


def services_of(stack: str, names: tuple[str, ...]) -> dict[str, str]:
    """The ids of a stack's services, by the names that its files give them.

    Raises:
        click.ClickException: there is no such stack, or no such service in it.
    """
    found = {
        service["Spec"]["Name"].removeprefix(f"{stack}_"): str(service["ID"])
        for service in current_client().get("/services", **in_stack(stack))
    }
    if not found:
        raise click.ClickException(f"nothing found in stack: {stack}")
    if unknown := [name for name in names if name not in found]:
        raise click.ClickException(f"no such service: {unknown[0]}")
    return {name: found[name] for name in names or sorted(found, key=formatting.natural)}
