"""swarmctl build."""

import json
import os
import sys
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple, TextIO, TypeVar

import click

from cli.swarmctl.build.build import Build, build_image
from cli.swarmctl.build.display import Display, PlainLines, Quiet, Screen
from cli.swarmctl.build.outputs import STDOUT, parse_output
from cli.swarmctl.build.secrets import build_secrets
from cli.swarmctl.client import current_client
from cli.swarmctl.credentials.store import authorized_if_possible
from cli.swarmctl.flags import arguments
from cli.swarmctl.flags.command_line import NodeCommand, not_yet, without_effect
from cli.swarmctl.flags.container_arguments import extra_host
from cli.swarmctl.images.progress import checked, show_progress
from cli.swarmctl.output.live import can_redraw
from common.images.reference import parse_reference

T = TypeVar("T")

_TEXTS: Final[Mapping[str, tuple[str, str, Callable[[str], object]]]] = {
    "cgroup-parent": ("cgroupparent", "set the parent cgroup for the RUN instructions", str),
    "cpu-period": ("cpuperiod", "limit the CPU CFS period, in microseconds", arguments.count),
    "cpu-quota": ("cpuquota", "limit the CPU CFS quota, in microseconds", int),
    "cpuset-cpus": ("cpusetcpus", "CPUs in which to allow execution (0-3, 0,1)", str),
    "cpuset-mems": ("cpusetmems", "MEMs in which to allow execution (0-3, 0,1)", str),
    "isolation": ("isolation", "container isolation technology: only default", str),
    "memory-swap": ("memswap", "memory and swap together; -1 is unlimited swap", arguments.swap),
    "network": (
        "networkmode",
        "network of the RUN instructions: default, none, host or a name",
        str,
    ),
    "platform": ("platform", "platform of the image, as linux/arm64", str),
    "shm-size": ("shmsize", "size of /dev/shm", arguments.size),
}
"""Flags with one value: the parameter of ``POST /build``, the help, and how it is read."""
_WITHOUT_EFFECT: Final = {
    "--compress": "accepted for compatibility",
    "--disable-content-trust": "accepted for compatibility; signatures are never verified",
    "--force-rm": "accepted for compatibility; no containers are left",
    "--load": "accepted for compatibility; the image is on the node in any case",
    "--rm": "accepted for compatibility; no containers are left",
}
_NOT_YET: Final = {
    "--annotation": "annotations",
    "--attest": "attestations",
    "--cache-to": "external caches",
    "--metadata-file": "metadata files (use --iidfile for the image ID)",
    "--provenance": "attestations",
    "--sbom": "attestations",
    "--squash": "squashed images",
}


def _several(name: str, short: str, text: str, metavar: str) -> click.Option:
    words = [f"-{short}"] if short else []
    return click.Option([*words, f"--{name}"], multiple=True, help=text, metavar=metavar)


@click.command(cls=NodeCommand)
@click.argument("context", metavar="PATH|URL|-")
@click.option(
    "-f",
    "--file",
    "dockerfile",
    default="",
    metavar="PATH",
    help="name of the Dockerfile (PATH/Dockerfile)",
)
@click.option("-c", "--cpu-shares", type=int, default=0, help="CPU shares (relative weight)")
@click.option("-m", "--memory", help="memory limit of the RUN instructions")
@click.option("--iidfile", type=click.Path(path_type=Path), help="write the image ID to the file")
@click.option("--no-cache", is_flag=True, help="do not use the cache when building the image")
@click.option(
    "--progress",
    type=click.Choice(["auto", "plain", "tty", "quiet"]),
    default="auto",
    help="how the progress is shown",
)
@click.option("--pull", is_flag=True, help="always attempt to pull a newer version of the image")
@click.option("--push", is_flag=True, help="push the image under its names")
@click.option(
    "-q",
    "--quiet",
    is_flag=True,
    help="suppress the build output and print the image ID on success",
)
@click.option("--target", default="", help="set the target build stage to build")
def command(
    context: str,
    dockerfile: str,
    iidfile: Path | None,
    progress: str,
    **given: Any,  # noqa: ANN401
) -> None:
    """Build an image from a Dockerfile.

    The files of PATH are sent without what .dockerignore leaves out. URL is a git repository
    (#ref:directory), an archive or a Dockerfile; "-" reads an archive or a Dockerfile from STDIN.
    """
    outputs = _read("--output", parse_output, given["output"])
    tags = list(dict.fromkeys([*given["tag"], *(name for one in outputs for name in one.names)]))
    pushes = given["push"] or any(one.pushes for one in outputs)
    if pushes and not tags:
        raise click.UsageError("--push: the image has no name; set one with --tag")
    if iidfile and not tags and outputs and all(one.destination for one in outputs):
        raise click.UsageError("--iidfile: the local and tar outputs do not create an image")
    contexts = _read("--build-context", _named_context, given["build_context"])
    build = Build(
        context=context,
        dockerfile=dockerfile,
        tags=tags,
        outputs=outputs,
        args=_args(given["build_arg"], os.environ),
        labels=dict(_read("--label", arguments.label, given["label"])),
        target=given["target"],
        more=_parameters(given, contexts),
        directories={one.name: one.directory for one in contexts if one.directory},
        secrets=_secrets(given["secret"], given["ssh"]),
    )
    is_quiet = given["quiet"] or progress == "quiet"
    image_id = build_image(current_client(), build, _display("quiet" if is_quiet else progress))
    if pushes:
        _push(tags, out=None if is_quiet else sys.stderr)
    if iidfile is not None:
        iidfile.write_text(image_id)
    if not image_id or any(one.destination == STDOUT for one in outputs):
        return
    if given["quiet"]:
        click.echo(image_id)
        return
    click.echo(f"Built {image_id}")
    for tag in tags:
        click.echo(f"Tagged {tag}")


command.params += [
    _several("tag", "t", 'name and optionally a tag, as "name:tag"', "NAME"),
    _several("build-arg", "", "set build-time variables", "NAME=VALUE"),
    _several("label", "", "set metadata for an image", "KEY=VALUE"),
    _several("add-host", "", "add a custom host-to-IP mapping", "HOST:IP"),
    _several("cache-from", "", "images to consider as cache sources", "IMAGE"),
    _several(
        "build-context",
        "",
        "a directory or an image by the name that FROM and COPY --from use",
        "NAME=DIRECTORY|docker-image://IMAGE",
    ),
    _several(
        "output",
        "o",
        "write the result to a directory, a tar archive or a registry",
        "type=local|tar,dest=PATH|type=registry",
    ),
    _several("no-cache-filter", "", "stages that are built without the cache", "STAGE"),
    _several(
        "secret", "", "secret for RUN --mount=type=secret", "id=NAME[,src=PATH|,env=VARIABLE]"
    ),
    _several("ssh", "", "ssh agent for RUN --mount=type=ssh", "default|NAME=SOCKET"),
    _several("security-opt", "", "security options of the RUN instructions", "OPTION"),
    _several("ulimit", "", "ulimit options of the RUN instructions", "NAME=SOFT[:HARD]"),
    *(click.Option([f"--{name}"], help=text) for name, (_, text, _) in _TEXTS.items()),
    *(without_effect(name, why) for name, why in _WITHOUT_EFFECT.items()),
    *(not_yet(name, what) for name, what in _NOT_YET.items()),
]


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
    given: Mapping[str, Any], contexts: Sequence["_Named"]
) -> dict[str, str | Sequence[str]]:
    """The parameters of ``POST /build`` that have a flag each."""
    found: dict[str, str | Sequence[str]] = {}
    for flag, (name, _, read) in _TEXTS.items():
        text = given[flag.replace("-", "_")]
        if text is not None:
            found[name] = str(_read(f"--{flag}", read, [text])[0])
    if given["memory"]:
        found["memory"] = str(_read("--memory", arguments.size, [given["memory"]])[0])
    if given["cpu_shares"]:
        found["cpushares"] = str(given["cpu_shares"])
    for name, is_set in {"nocache": given["no_cache"], "pull": given["pull"]}.items():
        if is_set:
            found[name] = "1"
    lists = {
        "cachefrom": list(given["cache_from"]),
        "securityopt": list(given["security_opt"]),
        "ulimits": _read("--ulimit", arguments.ulimit, given["ulimit"]),
        "contexts": {name: image for name, image, _ in contexts if image},
    }
    found |= {name: json.dumps(values) for name, values in lists.items() if values}
    if given["add_host"]:
        found["extrahosts"] = _read("--add-host", extra_host, given["add_host"])
    if given["no_cache_filter"]:
        found["nocachefilter"] = list(given["no_cache_filter"])
    return found


def _read(flag: str, read: Callable[[str], T], texts: Sequence[str]) -> list[T]:
    try:
        return [read(text) for text in texts]
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint=flag) from None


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
        raise ValueError(f"{text!r}: directory {value} not found")
    return _Named(name, "", Path(value))


def _args(given: Sequence[str], environment: Mapping[str, str]) -> dict[str, str | None]:
    """Build arguments; one without a value takes that of this process."""
    pairs = (text.partition("=") for text in given)
    return {name: value if sign else environment.get(name) for name, sign, value in pairs}


def _secrets(secrets: Sequence[str], agents: Sequence[str]) -> Any:  # noqa: ANN401
    try:
        return build_secrets(secrets, agents, os.environ)
    except ValueError as error:
        raise click.UsageError(str(error)) from None


def _display(progress: str) -> Display:
    if progress == "quiet":
        return Quiet()
    if progress == "plain" or (progress == "auto" and not can_redraw(sys.stderr)):
        return PlainLines(sys.stderr)
    return Screen(sys.stderr)
