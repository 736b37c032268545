"""Builds the images of compose services that have a ``build`` section, on the node that the command talks to."""

import json
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path
from typing import Any, Final

from cli.swarmctl.build.build import Build, build_image
from cli.swarmctl.build.display import Display, PlainLines, Quiet, Screen
from cli.swarmctl.build.secrets import BuildSecrets, build_secrets
from cli.swarmctl.client import Client
from cli.swarmctl.compose.cluster import in_stack
from cli.swarmctl.compose.local_tags import image_id
from cli.swarmctl.compose.project import Project, build_contexts
from cli.swarmctl.compose.service_spec import ulimit
from cli.swarmctl.compose.shared_volumes import constraints
from cli.swarmctl.errors import failure
from cli.swarmctl.flags.list_flags import query
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.live import can_redraw
from cli.swarmctl.service_images import with_tag
from common.images.reference import parse_reference
from common.services.file_targets import SECRETS_DIRECTORY
from common.services.graph import depth_first

Json = Any
_DOCKERFILE: Final = "Dockerfile"
_IMAGE, _SERVICE = "docker-image://", "service:"
_ON_NODE: Final = "node.id=="


class When(StrEnum):
    """When an image is built."""

    ALWAYS = "always"
    MISSING = "missing"
    """The node does not have it."""
    NEVER = "never"


@dataclass(frozen=True, slots=True, kw_only=True)
class BuildOptions:
    """What the command line says of all builds."""

    no_cache: bool = False
    pull: bool = False
    args: Mapping[str, str | None] | None = None
    quiet: bool = False


def image_of(project: Project, name: str) -> str:
    """The image of a service: the one that its file names, else ``<project>-<service>``, as with ``docker compose``."""
    return str(project.services[name].get("image") or f"{project.name}-{name}")


def with_images(project: Project) -> Project:
    """The project, in which each service names its image."""
    services = {
        name: {**service, "image": image_of(project, name)}
        for name, service in project.services.items()
    }
    return replace(project, services=services)


def with_own_images(project: Project, source: str, when: When) -> Project:
    """The project for a clone of ``source``: its builds have only the clone's names, so no tag of production moves."""
    services, renamed = dict(project.services), {}
    for name in built_here(project, named_too=when is When.ALWAYS):
        service = services[name] = dict(services[name])
        renamed[with_tag(service.pop("image", f"{source}-{name}"))] = f"{project.name}-{name}"
        service["build"] = {**service["build"], "tags": []}
    for name, service in services.items():
        if image := renamed.get(with_tag(service.get("image", ""))):
            services[name] = {**service, "image": image}
    return replace(project, services=services)


def built_here(project: Project, *, named_too: bool) -> list[str]:
    """The services whose images are built, each after those whose images its build copies from.

    Args:
        project: The stack.
        named_too: Also those with a name of their own: elsewhere they are pulled, not built.
    """
    built = {name: service for name, service in project.services.items() if "build" in service}
    wanted = (name for name, service in built.items() if named_too or "image" not in service)
    return depth_first(
        wanted, lambda name: (one for one in build_contexts(built[name]) if one in built)
    )


def build_images(
    client: Client,
    project: Project,
    names: Iterable[str],
    when: When,
    options: BuildOptions | None = None,
) -> dict[str, str]:
    """Builds what must be built; gives the ids of the images by service, "" for one that is not there.

    Raises:
        BuildFailedError: a build failed.
    """
    ids = {}
    for name in names:
        image = image_of(project, name)
        ids[name] = "" if when is When.ALWAYS else image_id(client, image)
        is_forced = project.services[name].get("pull_policy") == "build" and when is not When.NEVER
        if (ids[name] or when is When.NEVER) and not is_forced:
            continue
        echo(f"Building {image}", err=True)
        ids[name] = build_image(client, build_of(project, name, options), _display(options))
    return ids


def check_builds(client: Client, project: Project, names: Iterable[str]) -> None:
    """For a plan: refuses a build that a deploy would need, and could not start.

    Raises:
        FailureError: its context, a secret or a further context is not available.
    """
    for name in names:
        if is_due(client, project, name, When.MISSING):
            context = build_of(project, name).context
            if Path(context).is_absolute() and not os.path.exists(context):  # noqa: PTH110 - never raises
                raise failure(f"services.{name}.build: context {context} not found")


def is_due(client: Client, project: Project, name: str, when: When) -> bool:
    """Whether the image of a service must be built although the newest build of any node would do."""
    if when is When.NEVER:
        return False
    if project.services[name].get("pull_policy") == "build":
        return True
    image = image_of(project, name)
    if image_id(client, image):
        return False
    wanted = query((), reference=[parse_reference(image).tagged().familiar])
    return not client.get("/swarmd/images", **wanted)["Images"]


def runs_elsewhere(client: Client, project: Project) -> bool:
    """Whether ``compose up`` last ran on another node, whose builds may be newer than those of this one."""
    services = client.get("/services", **in_stack(project.name))
    pins = {
        one for item in services for one in constraints(item["Spec"]) if one.startswith(_ON_NODE)
    }
    return bool(pins) and f"{_ON_NODE}{client.get('/info')['Swarm']['NodeID']}" not in pins


def _display(options: BuildOptions | None) -> Display:
    if options is not None and options.quiet:
        return Quiet()
    return Screen(sys.stderr) if can_redraw(sys.stderr) else PlainLines(sys.stderr)


def build_of(project: Project, name: str, options: BuildOptions | None = None) -> Build:
    """What the ``build`` section of a service asks for.

    Raises:
        FailureError: a secret or an ssh agent is not there, or a further context is no image.
    """
    given, options = project.services[name]["build"], options or BuildOptions()
    context, file = given["context"], given.get("dockerfile", _DOCKERFILE)
    is_here = Path(context).is_absolute()
    dockerfile = "" if file == _DOCKERFILE else file
    return Build(
        context=context,
        dockerfile=str(Path(context, dockerfile)) if is_here and dockerfile else dockerfile,
        dockerfile_text=given.get("dockerfile_inline"),
        tags=[image_of(project, name), *given.get("tags", [])],
        args={**given.get("args", {}), **(options.args or {})},
        labels=given.get("labels", {}),
        target=given.get("target", ""),
        more=dict(_parameters(project, name, given, options)),
        secrets=_secrets(project, given),
    )


_TEXTS: Final[Mapping[str, tuple[str, Callable[[Json], str]]]] = {
    "network": ("networkmode", str),
    "shm_size": ("shmsize", str),
    "cache_from": ("cachefrom", json.dumps),
    "platforms": ("platform", ",".join),
}
"""Keys whose values ``POST /build`` takes in one parameter."""


def _parameters(
    project: Project, name: str, given: Mapping[str, Json], options: BuildOptions
) -> Iterator[tuple[str, str | Sequence[str]]]:
    for key, (parameter, text) in _TEXTS.items():
        if given.get(key):
            yield parameter, text(given[key])
    if options.no_cache or given.get("no_cache"):
        yield "nocache", "1"
    if options.pull or given.get("pull"):
        yield "pull", "1"
    if hosts := given.get("extra_hosts"):
        yield "extrahosts", [host.replace("=", ":", 1) for host in hosts]
    if limits := given.get("ulimits"):
        yield "ulimits", json.dumps([ulimit(key, value) for key, value in limits.items()])
    if contexts := dict(_contexts(project, name, given)):
        yield "contexts", json.dumps(contexts)


def _contexts(project: Project, name: str, given: Mapping[str, Json]) -> Iterator[tuple[str, str]]:
    """The images that a Dockerfile knows by names of its own."""
    for key, value in given.get("additional_contexts", {}).items():
        other = value.removeprefix(_SERVICE)
        if value.startswith(_SERVICE) and other in project.services:
            yield key, image_of(project, other)
        elif value.startswith(_IMAGE):
            yield key, value.removeprefix(_IMAGE)
        else:
            raise failure(
                f"services.{name}.build.additional_contexts.{key}: {value} is not an image, and other contexts "
                f"are not supported: use {_IMAGE}NAME or {_SERVICE}NAME"
            )


def _secrets(project: Project, given: Mapping[str, Json]) -> BuildSecrets:
    files, texts = {}, {}
    for item in given.get("secrets", []):
        secret = project.secrets[item["source"]]
        name = item.get("target", item["source"]).removeprefix(f"{SECRETS_DIRECTORY}/")
        if "file" in secret:
            files[name] = Path(secret["file"])
        elif secret.get("environment") in project.variables:
            texts[name] = project.variables[secret["environment"]].encode()
        else:
            raise failure(
                f"build secret {item['source']} must set file or environment, and the variable must be set"
            )
    agents = given.get("ssh", [])
    words = (
        [f"{key}={value or ''}" for key, value in agents.items()]
        if isinstance(agents, dict)
        else agents
    )
    try:
        found = build_secrets((), [words] if isinstance(words, str) else words, os.environ)
    except ValueError as error:
        raise failure(str(error)) from None
    return replace(found, files=files, texts=texts)
