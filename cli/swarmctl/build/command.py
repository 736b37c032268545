"""swarmctl build."""

import json
import os
import sys
from collections import deque
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple, TextIO

from cli.swarmctl.build.build import Build, build_image
from cli.swarmctl.build.display import Display, PlainLines, Quiet, Screen
from cli.swarmctl.build.outputs import STDOUT, parse_output
from cli.swarmctl.build.secrets import build_secrets
from cli.swarmctl.client import current_client
from cli.swarmctl.credentials.store import authorized_if_possible
from cli.swarmctl.errors import usage_errors, wrong_usage
from cli.swarmctl.flags import arguments
from cli.swarmctl.flags.container_arguments import extra_host
from cli.swarmctl.flags.declaration import (
    NODE,
    always_on,
    argument,
    command,
    option,
    repeatable,
    switch,
    unsupported,
)
from cli.swarmctl.flags.shared_flags import CONTENT_TRUST
from cli.swarmctl.images.progress import checked, show_progress
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.live import can_redraw
from common.images.reference import parse_reference


def _decimal(text: str) -> int:
    """Unlike other numbers, these are decimal even with a leading 0, as in release 0.1.0."""
    try:
        return int(text)
    except ValueError:
        raise ValueError(f"invalid number {text!r}") from None


_QUERY_FLAGS: Final = {
    "cgroupparent": option("--cgroup-parent CGROUP", "Set the parent cgroup for RUN instructions"),
    "cpuperiod": option(
        "--cpu-period N", "Limit the CPU CFS period, in microseconds", read=arguments.count
    ),
    "cpuquota": option("--cpu-quota N", "Limit the CPU CFS quota, in microseconds", read=_decimal),
    "cpusetcpus": option("--cpuset-cpus LIST", "CPUs in which to allow execution (0-3, 0,1)"),
    "cpusetmems": option("--cpuset-mems LIST", "MEMs in which to allow execution (0-3, 0,1)"),
    "isolation": option("--isolation default", "Container isolation technology"),
    "memory": option("-m --memory BYTES", "Memory limit for RUN instructions", read=arguments.size),
    "memswap": option(
        "--memory-swap BYTES",
        "Limit of memory plus swap; -1 for unlimited swap",
        read=arguments.swap,
    ),
    "networkmode": option(
        "--network NETWORK", "Network for RUN instructions: default, none, host or a name"
    ),
    "platform": option("--platform PLATFORM", "Platform of the image, such as linux/arm64"),
    "shmsize": option("--shm-size BYTES", "Size of /dev/shm", read=arguments.size),
}
"""Flags whose value is a query parameter of ``POST /build``, by that parameter."""
_UNSUPPORTED: Final = {
    "--annotation": "annotations",
    "--attest": "attestations",
    "--cache-to": "cache exports",
    "--metadata-file": "metadata files (use --iidfile for the image ID)",
    "--provenance": "attestations",
    "--sbom": "attestations",
    "--squash": "squashed images",
}


class _Named(NamedTuple):
    name: str
    image: str
    directory: Path | None


def _named_context(text: str) -> _Named:
    name, _, value = text.partition("=")
    image = value.removeprefix("docker-image://")
    if not name or not image or ("/" in name and image == value):
        raise ValueError(f"{text!r}: use NAME=DIRECTORY or NAME=docker-image://IMAGE")
    if image != value:
        return _Named(name, image, None)
    if not Path(value).is_dir():
        raise ValueError(f"{text!r}: no such directory: {value}")
    return _Named(name, "", Path(value))


def _warn_about_compress(is_on: object) -> None:
    if is_on:
        echo("WARNING: --compress has no effect", err=True)


@command(
    argument("context", "PATH|URL|-"),
    option(
        "-f --file PATH",
        "Name of the Dockerfile (default PATH/Dockerfile)",
        to="dockerfile",
        default="",
    ),
    repeatable("-t --tag NAME[:TAG]", "Name and optionally a tag of the image"),
    option("--target STAGE", "Set the target build stage to build", default=""),
    repeatable("--build-arg NAME=VALUE", "Set build-time variables"),
    repeatable(
        "--build-context NAME=SOURCE",
        "Additional context for FROM and COPY --from: a directory, or docker-image://IMAGE",
        read=_named_context,
    ),
    repeatable("--label KEY=VALUE", "Set metadata for an image", read=arguments.label),
    repeatable(
        "-o --output OUTPUT",
        "Output destination: type=local|tar,dest=PATH or type=registry",
        read=parse_output,
    ),
    option("--iidfile FILE", "Write the image ID to the file", read=Path),
    switch("--push", "Push the image under each of its names"),
    switch("--pull", "Always attempt to pull a newer version of the image"),
    switch("--no-cache", "Do not use cache when building the image"),
    repeatable("--no-cache-filter STAGE", "Do not use cache for this stage"),
    repeatable("--cache-from IMAGE", "Images to consider as cache sources"),
    option(
        "--progress",
        "Type of progress output",
        choices=("auto", "plain", "tty", "quiet"),
        default="auto",
    ),
    switch("-q --quiet", "Suppress the build output and print image ID on success"),
    repeatable(
        "--secret SECRET",
        "Secret for RUN --mount=type=secret: id=NAME[,src=PATH|,env=VARIABLE]",
        completes="",
    ),
    repeatable("--ssh default|NAME=SOCKET", "SSH agent for RUN --mount=type=ssh"),
    repeatable("--add-host HOST:IP", "Add a custom host-to-IP mapping", read=extra_host),
    repeatable("--security-opt OPTION", "Security options for RUN instructions"),
    repeatable(
        "--ulimit NAME=SOFT[:HARD]", "Ulimit options for RUN instructions", read=arguments.ulimit
    ),
    option("-c --cpu-shares N", "CPU shares (relative weight)", read=_decimal, default=0),
    *_QUERY_FLAGS.values(),
    switch("--compress", "Accepted for compatibility; has no effect", action=_warn_about_compress),
    always_on("--force-rm", "Remove intermediate containers (always done)"),
    always_on("--rm", "Remove intermediate containers (always done)"),
    always_on("--load", "Store the image on the node (always done)"),
    *(unsupported(name, what) for name, what in _UNSUPPORTED.items()),
    CONTENT_TRUST,
    NODE,
)
def build(
    context: str,
    dockerfile: str,
    iidfile: Path | None,
    progress: str,
    **given: Any,  # noqa: ANN401
) -> None:
    """Build an image from a Dockerfile.

    The files in PATH are sent to the daemon, except those that .dockerignore excludes. URL is a Git repository
    (#ref:directory), an archive or a Dockerfile. "-" reads an archive or a Dockerfile from STDIN.
    """
    outputs = given["output"]
    tags = list(dict.fromkeys([*given["tag"], *(name for one in outputs for name in one.names)]))
    pushes = given["push"] or any(one.pushes for one in outputs)
    if pushes and not tags:
        raise wrong_usage("--push: the image has no name; set one with --tag")
    if iidfile and not tags and outputs and all(one.destination for one in outputs):
        raise wrong_usage("--iidfile: the local and tar outputs do not create an image")
    contexts = given["build_context"]
    wanted = Build(
        context=context,
        dockerfile=dockerfile,
        tags=tags,
        outputs=outputs,
        args=_args(given["build_arg"], os.environ),
        labels=dict(given["label"]),
        target=given["target"],
        more=_parameters(given, contexts),
        directories={one.name: one.directory for one in contexts if one.directory},
        secrets=_secrets(given["secret"], given["ssh"]),
    )
    is_quiet = given["quiet"] or progress == "quiet"
    image_id = build_image(current_client(), wanted, _display("quiet" if is_quiet else progress))
    if pushes:
        _push(tags, out=None if is_quiet else sys.stderr)
    if iidfile is not None:
        iidfile.write_text(image_id)
    if not image_id or any(one.destination == STDOUT for one in outputs):
        return
    if given["quiet"]:
        echo(image_id)
        return
    echo(f"Built {image_id}")
    for tag in tags:
        echo(f"Tagged {tag}")


def _push(tags: Sequence[str], *, out: TextIO | None) -> None:
    """Pushes the image from the node that has built it."""
    for tag in tags:
        name = parse_reference(tag).tagged()
        sending = authorized_if_possible(current_client(), name.domain)
        messages = sending.progress(f"/images/{name.familiar_name}/push", tag=name.tag)
        if out is not None:
            show_progress(messages, out)
        else:
            deque(checked(messages), maxlen=0)


def _parameters(
    given: Mapping[str, Any], contexts: Sequence[_Named]
) -> dict[str, str | Sequence[str]]:
    """The parameters of ``POST /build`` that have a flag each."""
    found: dict[str, str | Sequence[str]] = {}
    for name, flag in _QUERY_FLAGS.items():
        if given[flag.name] is not None:
            found[name] = str(given[flag.name])
    if given["cpu_shares"]:
        found["cpushares"] = str(given["cpu_shares"])
    for name, is_set in {"nocache": given["no_cache"], "pull": given["pull"]}.items():
        if is_set:
            found[name] = "1"
    lists = {
        "cachefrom": list(given["cache_from"]),
        "securityopt": list(given["security_opt"]),
        "ulimits": list(given["ulimit"]),
        "contexts": {name: image for name, image, _ in contexts if image},
    }
    found |= {name: json.dumps(values) for name, values in lists.items() if values}
    if given["add_host"]:
        found["extrahosts"] = list(given["add_host"])
    if given["no_cache_filter"]:
        found["nocachefilter"] = list(given["no_cache_filter"])
    return found


def _args(given: Sequence[str], environment: Mapping[str, str]) -> dict[str, str | None]:
    """Build arguments; one without a value takes that of this process."""
    pairs = (text.partition("=") for text in given)
    return {name: value if sign else environment.get(name) for name, sign, value in pairs}


def _secrets(secrets: Sequence[str], agents: Sequence[str]) -> Any:  # noqa: ANN401
    with usage_errors():
        return build_secrets(secrets, agents, os.environ)


def _display(progress: str) -> Display:
    if progress == "quiet":
        return Quiet()
    if progress == "plain" or (progress == "auto" and not can_redraw(sys.stderr)):
        return PlainLines(sys.stderr)
    return Screen(sys.stderr)
