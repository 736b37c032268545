"""swarmctl pull and push: images from registries, and to them."""

import json
import sys
from collections.abc import Iterable, Mapping
from typing import Any, Final, TextIO

import click

from cli.swarmctl.client import Client, current_client
from cli.swarmctl.credentials.store import authorized_if_possible
from cli.swarmctl.flags.command_line import NodeCommand, without_effect
from cli.swarmctl.images.progress import checked, show_progress
from common.images.reference import DEFAULT_TAG, Reference, parse_reference

_UNSIGNED: Final = "accepted for compatibility; signatures are never verified"
_ONE_PLATFORM: Final = (
    "Using --platform pushes only the manifest of that platform. Other manifests in the image index, "
    "including attestations, are not pushed."
)
_PARTS: Final = ("os", "architecture", "variant")


def pull_image(
    client: Client,
    image: Reference,
    *,
    platform: str | None = None,
    all_tags: bool = False,
    out: TextIO | None,
) -> None:
    """Pulls an image on a node with the user's registry credentials.

    Args:
        client: A client for the node.
        image: With a tag or a digest.
        platform: Such as "linux/arm64"; None is the node's.
        all_tags: Whether to pull all tags of the repository.
        out: Where to print the progress; None prints nothing.

    Raises:
        ApiError: swarmd or the registry returned an error.
        FailedError: the pull failed after it had started.
    """
    asked = {"fromImage": image.name}
    if not all_tags:
        asked["tag"] = image.digest or image.tag
    if platform:
        asked["platform"] = platform
    sending = authorized_if_possible(client, image.domain)
    _follow(sending.progress("/images/create", **asked), out)


def _follow(messages: Iterable[Mapping[str, Any]], out: TextIO | None) -> None:
    if out is not None:
        show_progress(messages, out)
        return
    for _ in checked(messages):
        pass


@click.command(cls=NodeCommand)
@click.argument("name", metavar="NAME[:TAG|@DIGEST]")
@click.option("-a", "--all-tags", is_flag=True, help="download all tagged images in the repository")
@click.option(
    "--platform",
    envvar="DOCKER_DEFAULT_PLATFORM",
    help="set platform if server is multi-platform capable",
)
@click.option("-q", "--quiet", is_flag=True, help="suppress verbose output")
def pull(name: str, *, all_tags: bool, platform: str | None, quiet: bool) -> None:
    """Download an image from a registry."""
    image = _named(name, all_tags=all_tags, quiet=quiet)
    out = None if quiet else sys.stdout
    pull_image(current_client(), image, platform=platform, all_tags=all_tags, out=out)
    click.echo(image)


@click.command(cls=NodeCommand)
@click.argument("name", metavar="NAME[:TAG]")
@click.option("-a", "--all-tags", is_flag=True, help="push all tags of an image to the repository")
@click.option("--platform", help="push a platform-specific manifest as a single-platform image")
@click.option("-q", "--quiet", is_flag=True, help="suppress verbose output")
def push(name: str, *, all_tags: bool, platform: str | None, quiet: bool) -> None:
    """Upload an image to a registry."""
    image = _named(name, all_tags=all_tags, quiet=quiet)
    if image.digest:
        raise click.ClickException("cannot push a digest reference")
    asked = {} if all_tags else {"tag": image.tag}
    if platform:
        asked["platform"] = platform_json(platform)
        click.echo(_ONE_PLATFORM, err=True)
    sending = authorized_if_possible(current_client(), image.domain)
    path = f"/images/{image.familiar_name}/push"
    _follow(sending.progress(path, **asked), None if quiet else sys.stdout)
    if quiet:
        click.echo(image)


for _command in (pull, push):
    _command.params.append(without_effect("--disable-content-trust", _UNSIGNED))


def _named(name: str, *, all_tags: bool, quiet: bool) -> Reference:
    image = parse_reference(name)
    if all_tags:
        if image.tag or image.digest:
            raise click.ClickException("tag can't be used with --all-tags/-a")
        return image
    if not (image.tag or image.digest or quiet):
        click.echo(f"Using default tag: {DEFAULT_TAG}")
    return image.tagged()


def platform_json(text: str) -> str:
    """A platform as JSON, as some API parameters expect it.

    Raises:
        click.BadParameter: it is invalid.
    """
    parts = text.lower().split("/")
    if not 1 < len(parts) <= len(_PARTS) or not all(parts):
        raise click.BadParameter(
            f"invalid platform {text!r}: use os/architecture, such as linux/arm64",
            param_hint="--platform",
        )
    return json.dumps(dict(zip(_PARTS, parts, strict=False)), separators=(",", ":"))
