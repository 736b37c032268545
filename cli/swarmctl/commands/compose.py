"""swarmctl compose: the application of this folder, on this node."""

import os
import sys
from collections.abc import Callable, Collection
from typing import Any, TypeVar

import click

from cli.swarmctl.client import current_client
from cli.swarmctl.commands import service_run
from cli.swarmctl.commands.stack import services_of
from cli.swarmctl.commands.stack_lists import in_one_stack
from cli.swarmctl.compose.files import load_project, project_options, show_warnings
from cli.swarmctl.compose.logs import Asked, show_logs
from cli.swarmctl.compose.project import Project
from cli.swarmctl.compose.remove import remove_stack, stop_stack
from cli.swarmctl.compose.run import Options, Planner, Waiting, deploy
from cli.swarmctl.compose.screen import Screen
from cli.swarmctl.compose.support import build_warnings
from cli.swarmctl.compose.text import project_text
from cli.swarmctl.compose.volumes import nodes_of_stack, remove_volumes
from cli.swarmctl.errors import CommandError
from cli.swarmctl.flags.command_line import Group, without_effect
from cli.swarmctl.flags.filters import task_options
from cli.swarmctl.flags.flag_options import choice
from cli.swarmctl.flags.moments import moment
from cli.swarmctl.output.tasks import show_tasks
from common.images.reference import parse_reference
from common.system.stopwatch import Stopwatch

_Function = TypeVar("_Function", bound=Callable[..., Any])


@click.group(cls=Group)
@click.option(
    "-f",
    "--file",
    "files",
    multiple=True,
    metavar="FILE",
    help="a compose file, or - (compose.yaml here)",
)
@click.option("-p", "--project-name", default="", help="the project's name (the folder's)")
@project_options
@click.pass_context
def command(
    context: click.Context,
    /,
    files: tuple[str, ...],
    project_name: str,
    **options: Any,  # noqa: ANN401 - how files are read
) -> None:
    """Run the compose file of this folder, on this node."""

    def project(**overrides: Any) -> Project:  # noqa: ANN401 - like the options
        return load_project(files, project_name, **(options | overrides))

    context.meta[__name__] = project


def _project(**overrides: Any) -> Project:  # noqa: ANN401 - how files are read
    make: Callable[..., Project] = click.get_current_context().meta[__name__]
    return make(**overrides)


def _project_with(names: Collection[str]) -> Project:
    """The project; services that are named need no active profile."""
    project = _project()
    if not set(names) <= project.services.keys():
        project = _project(profiles=("*",))
    if unknown := [name for name in names if name not in project.services]:
        raise click.ClickException(f"no such service: {unknown[0]}")
    return project


@command.command()
@click.argument("names", nargs=-1, metavar="[SERVICE...]")
@click.option(
    "-d",
    "--detach",
    is_flag=True,
    help="return when all services run, instead of showing their logs",
)
@click.option("--build", is_flag=True, help="build images first")
@click.option("--no-deps", is_flag=True, help="do not start the services that they depend on")
@click.option("--remove-orphans", is_flag=True, help="remove what the files have no more")
@click.option("--no-log-prefix", is_flag=True, help="logs without the names of services")
@click.option("--quiet-pull", is_flag=True, hidden=True, help="taken as docker does")
def up(
    names: tuple[str, ...], *, detach: bool, build: bool, remove_orphans: bool, **flags: bool
) -> None:
    """Start or update all services, or these and their dependencies; Ctrl-C stops them."""
    client, project = current_client(), _project_with(names)
    options = Options(
        prunes=remove_orphans,
        resolve="never",
        all_here=True,
        builds="always" if build else "missing",
    )
    if names:
        from cli.swarmctl.compose import selection  # noqa: PLC0415 - slow to load

        planner = selection.planner_for(
            client, project, options, set(names), alone=flags["no_deps"]
        )
    else:
        planner = Planner(client, project, options)
    try:
        deploy(client, planner, Waiting())
        if not detach:
            muted = {name for name, one in project.services.items() if one.get("attach") is False}
            asked = Asked(follow=True, prefix=not flags["no_log_prefix"], muted=muted)
            show_logs(client, services_of(project.name, names), asked)
    except KeyboardInterrupt:
        if detach:
            raise
        click.echo("\nStopping; the data of its volumes stays.", err=True)
        stop_stack(client, project.name, Screen(), names)
        raise


@command.command()
@click.option(
    "-v",
    "--volumes",
    is_flag=True,
    help="remove its named and anonymous volumes from all nodes, too",
)
@click.option("--remove-orphans", is_flag=True, hidden=True, help="they are removed in any case")
def down(*, volumes: bool, remove_orphans: bool) -> None:
    """Stop all services and remove them, with their networks, secrets and configs."""
    del remove_orphans
    client, project = current_client(), _project()
    task_nodes = nodes_of_stack(client, project.name) if volumes else set()
    if not remove_stack(client, project.name, Screen(), waits=True):
        click.echo(f"Nothing found in project: {project.name}", err=True)
    if volumes:
        names = [one["name"] for one in project.volumes.values() if not one.get("external")]
        remove_volumes(client, project.name, names, task_nodes)


def _terminal_options(function: _Function) -> _Function:
    for option in (
        click.option("-t", "--tty", is_flag=True, default=None, hidden=True),
        click.option(
            "-T",
            "--no-tty",
            "--no-TTY",
            "no_tty",
            is_flag=True,
            help="allocate no pseudo-TTY; by default there is one if STDIN and STDOUT are terminals",
        ),
        click.option("-i", "--interactive", is_flag=True, default=True, help="attach STDIN (true)"),
    ):
        function = option(function)
    return function


def _with_tty(given: dict[str, Any]) -> dict[str, Any]:
    wanted = os.isatty(0) and os.isatty(1) if given["tty"] is None else given["tty"]
    return given | {"tty": wanted and not given["no_tty"]}


@command.command(cls=service_run.RunCommand, context_settings=service_run.STOPS_AT_ARGUMENT)
@click.argument("service")
@click.argument("words", nargs=-1, metavar="[COMMAND] [ARG...]")
@_terminal_options
@service_run.process_options
@service_run.entrypoint_option
@click.option("--build", is_flag=True, help="build the image first")
@click.option("--no-deps", is_flag=True, help="do not start the services that it depends on")
def run(service: str, words: tuple[str, ...], **given: Any) -> None:  # noqa: ANN401 - the options above
    """Run a one-off command with a service's settings in the file, and exit with its exit code."""
    from cli.swarmctl.compose.one_off import prepare_run  # noqa: PLC0415 - needed only here
    from cli.swarmctl.containers import one_off  # noqa: PLC0415 - needed only here

    with one_off.exit_codes_of_run():
        body = service_run.request_body(words, _with_tty(given))
        client, project = current_client(), _project_with((service,))
        body["Spec"] = prepare_run(
            client,
            project,
            service,
            starts_dependencies=not given["no_deps"],
            builds=given["build"],
        )
        code = one_off.run_one_off(client, f"{project.name}_{service}", body, Stopwatch())
    raise CommandError(exit_code=code)


run.params += [
    without_effect("--rm", "the container is always removed"),
    without_effect("--quiet-pull", "the progress of a pull is always brief"),
]


@command.command("exec", context_settings=service_run.STOPS_AT_ARGUMENT)
@click.argument("service")
@click.argument("words", nargs=-1, required=True, metavar="COMMAND [ARG...]")
@_terminal_options
@service_run.process_options
@click.option("-d", "--detach", is_flag=True, help="run the command in the background")
@click.option("--index", type=int, help="the slot of the replica (the first)")
@click.option("--privileged", is_flag=True, help="give extended privileges to the command")
def exec_(service: str, words: tuple[str, ...], index: int | None, **given: Any) -> None:  # noqa: ANN401
    """Execute a command in a running container of a service, on any node."""
    from cli.swarmctl.compose.one_off import running_task  # noqa: PLC0415 - needed only here
    from cli.swarmctl.containers.exec import execute  # noqa: PLC0415 - needed only here

    service_id = services_of(_project().name, (service,))[service]
    task_id = running_task(current_client(), service_id, service, index)
    options = _with_tty(given) | {"detach_keys": None, "env_file": ()}
    execute(task_id, service_run.command_words(words), options)


@command.command()
@task_options
def ps(filters: tuple[str, ...], format_: str | None, **more: Any) -> None:  # noqa: ANN401 - options of lists
    """List the tasks of the project."""
    show_tasks(in_one_stack(_project().name, filters), format_=format_, **more)


@command.command()
@click.argument("names", nargs=-1, metavar="[SERVICE...]")
@click.option("-f", "--follow", is_flag=True, help="go on with new lines")
@click.option("-n", "--tail", default="all", metavar="N", help="only the last lines (all)")
@click.option("--since", help="from then on: a time, or a duration back, as 10m")
@click.option("-t", "--timestamps", is_flag=True, help="with the time of each line")
@click.option("--no-log-prefix", is_flag=True, help="the lines alone")
def logs(names: tuple[str, ...], *, since: str | None, no_log_prefix: bool, **more: Any) -> None:  # noqa: ANN401
    """Show what the services wrote."""
    asked = Asked(since=moment(since) if since else "", prefix=not no_log_prefix, **more)
    show_logs(current_client(), services_of(_project().name, names), asked)


@command.command()
@click.argument("names", nargs=-1, metavar="[SERVICE...]")
@click.option(
    "--build-arg", "args", multiple=True, metavar="NAME=VALUE", help="set build-time variables"
)
@click.option("--no-cache", is_flag=True, help="do not use the cache when building the images")
@click.option(
    "--pull", is_flag=True, help="always attempt to pull newer versions of the base images"
)
@click.option("-q", "--quiet", is_flag=True, help="suppress the build output")
def build(names: tuple[str, ...], args: tuple[str, ...], **flags: bool) -> None:
    """Build the images of services, or of these."""
    from cli.swarmctl.compose import build as builds  # noqa: PLC0415 - slow to load

    project = _project()
    if unknown := set(names) - project.services.keys():
        raise click.UsageError(f"no such service: {min(unknown)}")
    pairs = (text.partition("=") for text in args)
    given = {name: value if sign else project.variables.get(name) for name, sign, value in pairs}
    options = builds.BuildOptions(args=given, **flags)
    wanted = [
        name for name in builds.built_here(project, named_too=True) if not names or name in names
    ]
    show_warnings([*project.warnings, *build_warnings(project, wanted)])
    builds.build_images(current_client(), project, wanted, builds.When.ALWAYS, options)
    for name in wanted:
        click.echo(f"Built {builds.image_of(project, name)}")


@command.command()
@click.option("-q", "--quiet", is_flag=True, help="show only the images' names")
def pull(*, quiet: bool) -> None:
    """Download the images of all services."""
    from cli.swarmctl.images.transfer import pull_image  # noqa: PLC0415 - needed only here

    services = _project().services.values()
    for image in sorted({service["image"] for service in services if "image" in service}):
        click.echo(image)
        reference = parse_reference(image).tagged()
        pull_image(current_client(), reference, out=None if quiet else sys.stdout)


@command.command()
@click.option(
    "--format", "format_", type=choice("yaml", "json"), default="yaml", help="yaml or json"
)
@click.option("--services", is_flag=True, help="only the names of services")
@click.option("--images", is_flag=True, help="only the names of images")
@click.option("-q", "--quiet", is_flag=True, help="only say what is wrong")
def config(*, format_: str, services: bool, images: bool, quiet: bool) -> None:
    """Show what the files mean, merged and with their variables filled in."""
    project = _project()
    show_warnings(project.warnings)
    if quiet:
        return
    if services or images:
        found = (
            project.services
            if services
            else {one.get("image") for one in project.services.values()}
        )
        click.echo("\n".join(sorted(filter(None, found))))
        return
    click.echo(project_text(project, as_json=format_ == "json"))
