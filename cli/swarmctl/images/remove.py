"""swarmctl image tag, rm and prune."""

from cli.swarmctl.client import current_client
from cli.swarmctl.errors import failure
from cli.swarmctl.flags.declaration import NODE, argument, command, switch
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import each, exit_on_failure
from cli.swarmctl.prune import PRUNE_FLAGS, prune_one
from common.images.reference import parse_reference

_UNUSED = "all images without at least one container associated to them"


@command(
    argument("source", "SOURCE_IMAGE[:TAG]", completes="image"),
    argument("target", "TARGET_IMAGE[:TAG]", completes="image"),
    NODE,
)
def tag(source: str, target: str) -> None:
    """Create a tag TARGET_IMAGE that refers to SOURCE_IMAGE."""
    name = parse_reference(target)
    if name.digest:
        raise failure("refusing to create a tag with a digest reference")
    name = name.tagged()
    answer = current_client().post(f"/images/{source}/tag", None, repo=name.name, tag=name.tag)
    for warning in (answer or {}).get("SwarmdWarnings") or ():
        echo(f"WARNING: {warning}", err=True)


@command(
    argument("names", "IMAGE..."),
    switch("-f --force", "Force removal of the image"),
    switch("--no-prune", "Do not delete untagged parents"),
    NODE,
)
def rm(names: tuple[str, ...], *, force: bool, no_prune: bool) -> None:
    """Remove one or more images."""
    more = {key: "1" for key, given in (("force", force), ("noprune", no_prune)) if given}

    def one(name: str) -> None:
        for item in current_client().delete(f"/images/{name}", **more) or []:
            for what, which in item.items():
                echo(f"{what}: {which}")

    exit_on_failure(each(names, one)[1])


@command(
    switch("-a --all", "Remove all unused images, not just dangling ones", to="all_"),
    *PRUNE_FLAGS,
    NODE,
)
def prune(filters: tuple[str, ...], *, all_: bool, force: bool) -> None:
    """Remove unused images."""
    prune_one(
        "images",
        filters,
        force=force,
        warning=_UNUSED if all_ else None,
        dangling=["false" if all_ else "true"],
    )
