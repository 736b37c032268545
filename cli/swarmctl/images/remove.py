"""swarmctl image tag, rm and prune."""

import click

from cli.swarmctl.client import current_client
from cli.swarmctl.flags.command_line import NodeCommand
from cli.swarmctl.output.table import each, exit_on_failure
from cli.swarmctl.prune import force_option, prune_filter_option, prune_one
from common.images.reference import parse_reference

_UNUSED = "all images without at least one container associated to them"


@click.command(cls=NodeCommand)
@click.argument("source", metavar="SOURCE[:TAG]")
@click.argument("target", metavar="TARGET[:TAG]")
def tag(source: str, target: str) -> None:
    """Create a tag TARGET_IMAGE that refers to SOURCE_IMAGE."""
    name = parse_reference(target)
    if name.digest:
        raise click.ClickException("refusing to create a tag with a digest reference")
    name = name.tagged()
    answer = current_client().post(f"/images/{source}/tag", None, repo=name.name, tag=name.tag)
    for warning in (answer or {}).get("SwarmdWarnings") or ():
        click.echo(f"WARNING: {warning}", err=True)


@click.command("rm", cls=NodeCommand)
@click.argument("names", nargs=-1, required=True, metavar="IMAGE...")
@click.option("-f", "--force", is_flag=True, help="force removal of the image")
@click.option("--no-prune", is_flag=True, help="do not delete untagged parents")
def remove(names: tuple[str, ...], *, force: bool, no_prune: bool) -> None:
    """Remove one or more images."""
    more = {key: "1" for key, given in (("force", force), ("noprune", no_prune)) if given}

    def one(name: str) -> None:
        for item in current_client().delete(f"/images/{name}", **more) or []:
            for what, which in item.items():
                click.echo(f"{what}: {which}")

    exit_on_failure(each(names, one)[1])


@click.command(cls=NodeCommand)
@click.option(
    "-a", "--all", "all_", is_flag=True, help="remove all unused images, not just dangling ones"
)
@force_option
@prune_filter_option
def prune(filters: tuple[str, ...], *, all_: bool, force: bool) -> None:
    """Remove unused images."""
    prune_one(
        "images",
        filters,
        force=force,
        warning=_UNUSED if all_ else None,
        dangling=["false" if all_ else "true"],
    )
