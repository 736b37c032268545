"""swarmctl service: create, update, scale and inspect services."""

import os
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import click

from cli.swarmctl.client import Client, current_client
from cli.swarmctl.commands import (
    service_jobs,
    service_lists,
    service_rebalance,
    service_rollouts,
    service_run,
)
from cli.swarmctl.flags import service_flags
from cli.swarmctl.flags.command_line import Group, as_click, not_yet
from cli.swarmctl.flags.flag_options import (
    Number,
    choice,
    collected,
    flag,
    given_flags,
    wait_options,
)
from cli.swarmctl.flags.flag_tables import Spec
from cli.swarmctl.flags.key_value_files import read_env_files
from cli.swarmctl.flags.list_flags import query
from cli.swarmctl.flags.service_files import with_ids
from cli.swarmctl.flags.service_flags import with_network_ids
from cli.swarmctl.output.service_text import pretty_service
from cli.swarmctl.output.table import each, exit_on_failure, inspect_each
from cli.swarmctl.service_images import RegistryError, pin, warn_if_unpinned, with_tag
from cli.swarmctl.service_writes import Waiting, Written, create_service, update_service
from common.images.reference import parse_reference
from common.labels.table import CANARY, UPDATE_ACTION
from common.system.stopwatch import now
from common.text.numbers import digits


@click.group(cls=Group)
def command() -> None:
    """Manage Swarm services."""


# ------------------------------------------------------------------------------ create and update


_NOT_YET = {
    "credential-spec": "credential specs",
}


def _with_flags(*, creating: bool) -> Callable[[Any], Any]:
    """Adds the flags of ``service_flags`` to a command."""

    def add(made: click.Command) -> click.Command:
        made.params += [flag(setting) for setting in service_flags.SETTINGS]
        for item in service_flags.COLLECTIONS:
            if creating:
                made.params.append(collected(item.flag, item.short, item.help))
            else:
                made.params.append(
                    collected(f"{item.flag}-add", "", f"add or replace: {item.help}")
                )
                made.params.append(collected(f"{item.flag}-rm", "", f"remove: {item.help}"))
        made.params += [
            collected(item.flag, item.short, item.help) for item in service_flags.APPENDED
        ]
        made.params += [
            click.Option(
                ["--with-registry-auth"],
                is_flag=True,
                help="send your credentials for the image's registry to the nodes that run it",
            ),
            click.Option(
                ["--no-resolve-image"],
                is_flag=True,
                help="do not ask the registry for the image's digest and platforms",
            ),
            *(not_yet(f"--{flag}{end}", what) for flag, what in _NOT_YET.items() for end in ("",)),
        ]
        made.params.sort(
            key=lambda param: param.opts[-1] if isinstance(param, click.Option) else ""
        )
        return made

    return add


def _spec(make: Callable[[], Spec]) -> Spec:
    try:
        return make()
    except ValueError as error:
        raise click.UsageError(str(error)) from None


def _with_ids(spec: Spec) -> Spec:
    def look_up(nouns: str, names: Sequence[str]) -> list[dict[str, Any]]:
        found: list[dict[str, Any]] = current_client().get(f"/{nouns}", **query((), names=names))
        return found

    try:
        return with_ids(spec, look_up)
    except ValueError as error:
        raise click.ClickException(str(error)) from None


def _with_network_ids(given: dict[str, Any]) -> dict[str, Any]:
    def id_of(name: str) -> str:
        return str(current_client().get(f"/networks/{name}", scope="swarm")["Id"])

    try:
        return with_network_ids(given, id_of)
    except ValueError as error:
        raise click.UsageError(str(error)) from None


class _RegistryFlags(NamedTuple):
    """The flags ``--with-registry-auth`` and ``--no-resolve-image``."""

    authorized: bool
    pinned: bool


def _registry_flags(options: dict[str, Any]) -> _RegistryFlags:
    """Removes them from the options: the others describe the spec."""
    return _RegistryFlags(options.pop("with_registry_auth"), not options.pop("no_resolve_image"))


def _with_registry(spec: Spec, asked: _RegistryFlags) -> tuple[Client, RegistryError | None]:
    """Pins the image of a spec; returns a client with the requested credentials, and the lookup's error."""
    client = current_client()
    if asked.authorized:
        from cli.swarmctl.credentials.store import authorized  # noqa: PLC0415 - rarely needed

        image = parse_reference(spec["TaskTemplate"]["ContainerSpec"]["Image"])
        client = authorized(client, image.domain)
    return client, pin(client, spec) if asked.pinned else None


@_with_flags(creating=True)
@command.command(context_settings={"allow_interspersed_args": False})
@click.argument("image")
@click.argument("args", nargs=-1, metavar="[COMMAND] [ARG...]", type=click.UNPROCESSED)
@click.option("--name", help="the service's name")
@click.option("--mode", type=choice("replicated", "global", "replicated-job", "global-job"))
@click.option(
    "--replicas", type=Number(0), help="number of tasks; of a job, how many must complete (1)"
)
@click.option(
    "--max-concurrent", type=Number(0), help="how many tasks of a job run at a time (--replicas)"
)
@click.option("--env-file", multiple=True, help="a file of NAME=value lines")
@wait_options
def create(
    image: str,
    args: tuple[str, ...],
    *,
    name: str | None,
    detach: bool,
    quiet: bool,
    wait_seconds: float,
    **options: Any,  # noqa: ANN401 - click passes the flags of the tables by name
) -> None:
    """Create a new service."""
    asked = _registry_flags(options)
    variables = read_env_files(options.pop("env_file"), os.environ)
    given = given_flags(options)
    given["env"] = (*variables, *given.get("env", ()))
    tagged = with_tag(image)
    spec = _with_ids(_spec(lambda: service_flags.created(name or "", tagged, args, given)))
    client, unpinned = _with_registry(spec, asked)
    written = create_service(client, spec)
    warn_if_unpinned(unpinned, spec, written.revision)
    click.echo(written.service_id)
    replicas = given.get("replicas") if "Replicated" in spec["Mode"] else None
    shown = name if name and written.run is not None else written.service_id
    Waiting(detach, quiet, wait_seconds).wait(written, shown, replicas=replicas)


@_with_flags(creating=False)
@command.command()
@click.argument("service")
@click.option("--image", help="the image of its tasks")
@click.option("--args", help="the arguments of its command")
@click.option(
    "--replicas", type=Number(0), help="number of tasks; of a job, how many must complete"
)
@click.option("--max-concurrent", type=Number(0), help="how many tasks of a job run at a time")
@click.option(
    "--force", is_flag=True, default=None, help="force update even if no changes require it"
)
@click.option("--rollback", is_flag=True, help="roll back to the last good revision")
@wait_options
def update(
    service: str,
    *,
    rollback: bool,
    detach: bool,
    quiet: bool,
    wait_seconds: float,
    **options: Any,  # noqa: ANN401 - click passes the flags of the tables by name
) -> None:
    """Update a service."""
    asked = _registry_flags(options)
    given = given_flags(options)
    waiting = Waiting(detach, quiet, wait_seconds)
    if rollback:
        if given:
            raise click.UsageError("other flags may not be combined with --rollback")
        service_rollouts.roll_back(service, waiting)
        return
    if "image" in given:
        given["image"] = with_tag(given["image"])
    given = _with_network_ids(given)
    action = _action_label(given)
    keeps_tasks = bool(given) and given.keys() <= service_flags.SERVICE_ONLY and not action
    written = _update(service, given, asked, skips_unchanged=keeps_tasks and not asked.authorized)
    click.echo(service)
    waiting.wait(
        written,
        service,
        replicas=given.get("replicas"),
        any_revision=(keeps_tasks and not written.starts_rollout) or action == "pause",
        ends_at_canaries=CANARY.flag in given,
    )


def _action_label(given: dict[str, Any]) -> str:
    """The action that ``--label-add swarmd.update.action=…`` requests."""
    labels = dict(text.partition("=")[::2] for text in given.get("label-add", ()))
    return str(labels.get(UPDATE_ACTION.name, ""))


def _update(
    service: str, given: dict[str, Any], asked: _RegistryFlags, *, skips_unchanged: bool
) -> Written:
    spec: Spec = {}
    unpinned: RegistryError | None = None

    def prepare(present: Spec) -> tuple[Client, Spec]:
        nonlocal spec, unpinned
        spec = _with_ids(_spec(lambda: service_flags.updated(present, given)))
        registry = asked if "image" in given else asked._replace(pinned=False)
        client, unpinned = _with_registry(spec, registry)
        return client, spec

    parameters = {} if asked.authorized else {"registryAuthFrom": "spec"}
    if "image" in given or not given:
        parameters["redeploy"] = "1"
    written = update_service(service, prepare, parameters, skips_unchanged=skips_unchanged)
    warn_if_unpinned(unpinned, spec, written.revision)
    return written


@command.command()
@click.argument("targets", nargs=-1, required=True, metavar="SERVICE=REPLICAS...")
@wait_options
def scale(targets: tuple[str, ...], *, detach: bool, quiet: bool, wait_seconds: float) -> None:
    """Scale one or multiple replicated services."""
    wanted = dict(map(_scaling, targets))
    scaled, failed = each(wanted, lambda name: (name, _scale(name, wanted[name])))
    failures = 0
    waiting = Waiting(detach, quiet, wait_seconds)
    for name, written in scaled:
        try:
            waiting.wait(written, name, replicas=wanted[name], any_revision=True)
        except click.ClickException as error:
            click.echo(f"{name}: {error.message}", err=True)
            failures += 1
    exit_on_failure(failed, named=True)
    if failures:
        raise click.exceptions.Exit(1)


def _scale(name: str, replicas: int) -> Written:
    def prepare(present: Spec) -> tuple[Client, Spec]:
        try:
            mode = service_flags.with_replicas(present, replicas)
        except ValueError:
            raise click.ClickException(
                f"{name}: scale can only be used with replicated or replicated-job mode"
            ) from None
        return current_client(), {**present, "Mode": mode}

    written = update_service(name, prepare, {}, skips_unchanged=True)
    click.echo(f"{name} scaled to {replicas}")
    return written


def _scaling(text: str) -> tuple[str, int]:
    name, _, number = text.rpartition("=")
    replicas = digits(number)
    if not name or replicas is None:
        raise click.UsageError(f"invalid scale specifier {text!r}: use service=replicas")
    return name, replicas


# ------------------------------------------------------------------------------------------- list


for found in (service_lists.ls, service_lists.ps, service_lists.logs):
    command.add_command(as_click(found))
for other in (*service_rollouts.COMMANDS, *service_jobs.COMMANDS, service_rebalance.rebalance):
    command.add_command(other)
command.add_command(service_run.run)


@command.command()
@click.argument("services", nargs=-1, required=True, metavar="SERVICE...")
@click.option("-f", "--format", "format_", metavar="FORMAT", help="json or a Go template")
@click.option("--pretty", is_flag=True, help="readable text")
def inspect(services: tuple[str, ...], format_: str | None, *, pretty: bool) -> None:
    """Display detailed information on one or more services."""
    inspect_each(
        services,
        lambda name: current_client().get(f"/services/{name}", insertDefaults="true"),
        format_=format_,
        pretty=_pretty if pretty else None,
    )


def _pretty(service: dict[str, Any]) -> str:
    is_joined = bool(service["Spec"]["TaskTemplate"].get("Networks"))
    networks = current_client().get("/networks") if is_joined else []
    return pretty_service(service, now(), {one["Id"]: one["Name"] for one in networks})


@command.command()
@click.argument("service")
def diff(service: str) -> None:
    """Show what the last change of a service's specification was, and when."""
    from cli.swarmctl.service_diff import diff_text  # noqa: PLC0415 - rarely needed

    found = current_client().get(f"/services/{service}")
    if not found.get("PreviousSpec"):
        raise click.ClickException(f"service {service} does not have a previous spec")
    networks = {one["Id"]: one["Name"] for one in current_client().get("/networks")}
    click.echo(diff_text(found, networks, now()))


@command.command("rm")
@click.argument("services", nargs=-1, required=True, metavar="SERVICE...")
def remove(services: tuple[str, ...]) -> None:
    """Remove one or more services."""
    exit_on_failure(each(services, _remove)[1])


def _remove(name: str) -> None:
    current_client().delete(f"/services/{name}")
    click.echo(name)
