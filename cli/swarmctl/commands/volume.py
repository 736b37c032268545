"""swarmctl volume: volumes of this node or another."""

import click

from cli.swarmctl.client import current_client
from cli.swarmctl.commands import volume_archives, volume_lists, volume_moves
from cli.swarmctl.flags import arguments
from cli.swarmctl.flags.command_line import NodeGroup, as_click, not_yet
from cli.swarmctl.output.table import each, exit_on_failure, inspect_each
from cli.swarmctl.prune import force_option, prune_filter_option, prune_one

_CLUSTER = (
    "availability", "group", "limit-bytes", "required-bytes", "scope", "secret", "sharing", "topology-preferred",
    "topology-required", "type",
)  # fmt: skip


@click.group(cls=NodeGroup)
def command() -> None:
    """Manage volumes of this node, or with --node of another."""


@command.command()
@click.argument("name", required=False, default="", metavar="[VOLUME]")
@click.option("-d", "--driver", default="local", help="its driver (local)")
@click.option("--label", "labels", multiple=True, help="a label, key=value")
@click.option("-o", "--opt", "options", multiple=True, help="of the driver: type=…, o=…, device=…")
def create(name: str, driver: str, labels: tuple[str, ...], options: tuple[str, ...]) -> None:
    """Create a volume."""
    try:
        body = {
            "Name": name,
            "Driver": driver,
            "Labels": dict(map(arguments.label, labels)),
            "DriverOpts": dict(map(arguments.key_value, options)),
        }
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    click.echo(current_client().post("/volumes/create", body)["Name"])


create.params += [not_yet(f"--{flag}", "volumes of the cluster") for flag in _CLUSTER]


command.add_command(volume_archives.export)
command.add_command(volume_archives.import_)
command.add_command(as_click(volume_lists.ls))
command.add_command(volume_moves.move)
command.add_command(volume_moves.use)


@command.command()
@click.argument("names", nargs=-1, required=True, metavar="VOLUME...")
@click.option("-f", "--format", "format_", metavar="FORMAT", help="json or a Go template")
def inspect(names: tuple[str, ...], format_: str | None) -> None:
    """Display detailed information on one or more volumes."""
    inspect_each(names, lambda name: current_client().get(f"/volumes/{name}"), format_=format_)


@command.command("rm")
@click.argument("names", nargs=-1, required=True, metavar="VOLUME...")
@click.option("-f", "--force", is_flag=True, help="force the removal of one or more volumes")
def remove(names: tuple[str, ...], *, force: bool) -> None:
    """Remove one or more volumes."""

    def one(name: str) -> None:
        current_client().delete(f"/volumes/{name}", **({"force": "1"} if force else {}))
        click.echo(name)

    exit_on_failure(each(names, one)[1])


@command.command()
@click.option(
    "-a", "--all", "all_", is_flag=True, help="remove all unused volumes, not just anonymous ones"
)
@force_option
@prune_filter_option
def prune(filters: tuple[str, ...], *, all_: bool, force: bool) -> None:
    """Remove one or more volumes."""
    prune_one(
        "volumes",
        filters,
        force=force,
        warning="all local volumes not used by at least one container" if all_ else None,
        **({"all": ["1"]} if all_ else {}),
    )
