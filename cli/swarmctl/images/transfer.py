"""swarmctl pull and push: images from registries, and to them."""

import json
import sys
from collections.abc import Iterable, Mapping
from typing import Any, Final, TextIO

from cli.swarmctl.client import Client, current_client
from cli.swarmctl.credentials.store import authorized_if_possible
from cli.swarmctl.errors import failure, wrong_usage
from cli.swarmctl.flags.declaration import NODE, argument, command, option, switch
from cli.swarmctl.flags.shared_flags import CONTENT_TRUST, PLATFORM
from cli.swarmctl.images.progress import checked, show_progress
from cli.swarmctl.output.display import echo
from common.images.reference import DEFAULT_TAG, Reference, parse_reference

_ONE_PLATFORM: Final = (
    "Using --platform pushes only the manifest of that platform. The other manifests in the image's index, "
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


@command(
    argument("name", "NAME[:TAG|@DIGEST]", completes="image"),
    switch("-a --all-tags", "Download all tagged images in the repository"),
    switch("-q --quiet", "Suppress verbose output"),
    PLATFORM,
    CONTENT_TRUST,
    NODE,
)
def pull(name: str, *, all_tags: bool, platform: str | None, quiet: bool) -> None:
    """Download an image from a registry."""
    image = _named(name, all_tags=all_tags, quiet=quiet)
    out = None if quiet else sys.stdout
    pull_image(current_client(), image, platform=platform, all_tags=all_tags, out=out)
    echo(str(image))


@command(
    argument("name", "NAME[:TAG]", completes="image"),
    switch("-a --all-tags", "Push all tags of an image to the repository"),
    option("--platform PLATFORM", "Push a platform-specific manifest as a single-platform image"),
    switch("-q --quiet", "Suppress verbose output"),
    CONTENT_TRUST,
    NODE,
)
def push(name: str, *, all_tags: bool, platform: str | None, quiet: bool) -> None:
    """Upload an image to a registry."""
    image = _named(name, all_tags=all_tags, quiet=quiet)
    if image.digest:
        raise failure("cannot push a digest reference")
    asked = {} if all_tags else {"tag": image.tag}
    if platform:
        asked["platform"] = platform_json(platform)
        echo(_ONE_PLATFORM, err=True)
    sending = authorized_if_possible(current_client(), image.domain)
    path = f"/images/{image.familiar_name}/push"
    _follow(sending.progress(path, **asked), None if quiet else sys.stdout)
    if quiet:
        echo(str(image))


def _named(name: str, *, all_tags: bool, quiet: bool) -> Reference:
    image = parse_reference(name)
    if all_tags:
        if image.tag or image.digest:
            raise failure("tag can't be used with --all-tags/-a")
        return image
    if not (image.tag or image.digest or quiet):
        echo(f"Using default tag: {DEFAULT_TAG}")
    return image.tagged()


def platform_json(text: str) -> str:
    """A platform as JSON, as some API parameters expect it.

    Raises:
        UsageError: it is invalid.
    """
    parts = text.lower().split("/")
    if not 1 < len(parts) <= len(_PARTS) or not all(parts):
        raise wrong_usage(
            f"invalid platform {text!r}: use os/architecture, such as linux/arm64",
            "--platform",
        )
    return json.dumps(dict(zip(_PARTS, parts, strict=False)), separators=(",", ":"))
