"""The options of BuildKit's Dockerfile frontend as ours. Pure."""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from common.errors import InvalidInputError, NotImplementedHereError
from common.model.container_spec import Ulimit
from common.text.numbers import digits
from worker.api.parse.build import with_outputs
from worker.api.parse.build_outputs import Exporter, FileOutput, parse_outputs
from worker.build.context.git import git_source
from worker.build.interfaces import BuildOptions

FRONTENDS: Final = ("dockerfile.v0", "gateway.v0")
"""The second runs an image that is a frontend; of those we know Docker's own, and are it ourselves."""
_OWN_IMAGES: Final = (
    "docker/dockerfile",
    "docker.io/docker/dockerfile",
    "docker/dockerfile-upstream",
)
_ARGUMENT: Final = "build-arg:"
_LABEL: Final = "label:"
_CONTEXT: Final = "context:"
_SESSION_FILES: Final = "local:"
_IMAGE: Final = "docker-image://"
_INPUT: Final = "input:"
_KNOWN: Final = frozenset(
    {
        "add-hosts",
        "cache-from",
        "cache-imports",
        "cgroup-parent",
        "cmdline",
        "context",
        "contextkey",
        "contextsubdir",
        "dockerfilekey",
        "filename",
        "force-network-mode",
        "frontend.caps",
        "image-resolve-mode",
        "no-cache",
        "platform",
        "shm-size",
        "source",
        "target",
        "ulimit",
    }
)
_KNOWN_PREFIXES: Final = (_ARGUMENT, _LABEL, _CONTEXT)
_HINT_PREFIXES: Final = ("input-metadata:", "local-sessionid:", "sharedkey:", "vcs:")
"""buildx adds these by itself, for BuildKit's caches and attestations. They do not change the result."""
_UNAVAILABLE: Final = {
    "requestid": "docker build --call and --check are",
    "frontend.subrequests": "docker build --call and --check are",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class FrontendOptions:
    """What a client wants built, and where its files are."""

    build: BuildOptions
    remote: str = ""
    """The address of the files; "" is a directory of the client."""
    directory: str = ""
    """The client's name of the directory with the files."""
    dockerfiles: str = ""
    """That of the one with the Dockerfile; "": the Dockerfile is among the remote files."""
    directories: Mapping[str, str] = field(default_factory=dict)
    """Named contexts that are directories of the client, too."""
    repositories: Mapping[str, str] = field(default_factory=dict)
    """Named contexts that are git repositories."""
    inputs: Mapping[str, str] = field(default_factory=dict)
    """Named contexts that are results of other builds, with the keys of the request's inputs."""
    files: tuple[FileOutput, ...] = ()
    warnings: tuple[str, ...] = ()
    asks_for_policy: bool = False
    """The client has a build policy. With a remote context it may say so without having one."""


def frontend_options(
    frontend: str,
    given: Mapping[str, str],
    *,
    exporters: Iterable[Exporter],
    cache_imports: Iterable[Exporter] = (),
    cache_exports: Iterable[Exporter] = (),
) -> FrontendOptions:
    """Reads the options.

    Raises:
        InvalidInputError: they cannot be.
        NotImplementedHereError: they could be, but not here.
    """
    _check_frontend(frontend, given)
    platform = given.get("platform", "")
    if "," in platform:
        raise NotImplementedHereError(
            f"multi-platform builds ({platform}) are not available",
            hint="build each platform separately",
        )
    uncached = [name.strip() for name in given.get("no-cache", "").split(",") if name.strip()]
    contexts = _contexts(given)
    outputs = parse_outputs(exporters, client_pushes=True)
    imports = [*cache_imports, *_cache_imports(given)]
    images = (one.get("ref", "") for kind, one in imports if kind == "registry")
    remote = _remote(given)
    build = BuildOptions(
        dockerfile=given.get("filename", "") or "Dockerfile",
        target=given.get("target", ""),
        args=_below(_ARGUMENT, given),
        labels=_below(_LABEL, given),
        platform=platform,
        contexts=contexts[_IMAGE],
        is_cached="no-cache" not in given or bool(uncached),
        uncached_stages=frozenset(name.lower() for name in uncached),
        cache_from=tuple(dict.fromkeys(filter(None, images))),
        pulls=given.get("image-resolve-mode", "") == "pull",
        network=given.get("force-network-mode", ""),
        extra_hosts=tuple(
            host.replace("=", ":", 1) for host in given.get("add-hosts", "").split(",") if host
        ),
        cgroup_parent=given.get("cgroup-parent", ""),
        shm_size_bytes=_number(given, "shm-size"),
        ulimits=_ulimits(given),
    )
    return FrontendOptions(
        build=with_outputs(build, outputs),
        remote=remote,
        directory=given.get("contextkey", "context"),
        dockerfiles=given.get("dockerfilekey", "" if remote else "dockerfile"),
        directories=contexts[_SESSION_FILES],
        repositories=contexts[""],
        inputs=contexts[_INPUT],
        files=outputs.files,
        warnings=(*outputs.warnings, *_warnings(given, imports, cache_exports)),
    )


def _warnings(
    given: Mapping[str, str], imports: Sequence[Exporter], exports: Iterable[Exporter]
) -> list[str]:
    """Every image carries its inline cache."""
    ignored = [
        *(
            f"the option {name}"
            for name, value in sorted(given.items())
            if name not in _KNOWN
            and not name.startswith(_KNOWN_PREFIXES + _HINT_PREFIXES)
            and not (name.startswith("attest:") and "disabled=true" in value)
        ),
        *(f"--cache-from type={kind}" for kind, _ in imports if kind != "registry"),
        *(f"--cache-to type={kind}" for kind, _ in exports if kind != "inline"),
    ]
    return [f"{what} is not supported and was ignored" for what in dict.fromkeys(ignored)]


def _remote(given: Mapping[str, str]) -> str:
    address, below = given.get("context", ""), given.get("contextsubdir", "").strip("/")
    if not below:
        return address
    source = git_source(address)
    if source is None:
        raise NotImplementedHereError("contextsubdir is only available for git repositories")
    return f"{address.partition('#')[0]}#{source.ref}:{source.subdir}/{below}"


def _check_frontend(frontend: str, given: Mapping[str, str]) -> None:
    if frontend not in FRONTENDS:
        raise NotImplementedHereError(
            f"the frontend {frontend or 'LLB'} is not available: only Dockerfile builds are supported"
        )
    source = given.get("source", "").partition("@")[0]
    if frontend == "gateway.v0" and source.rpartition(":")[0] not in _OWN_IMAGES:
        raise NotImplementedHereError(f"the frontend {source} is not available")
    for key, what in _UNAVAILABLE.items():
        if given.get(key):
            raise NotImplementedHereError(f"{what} not available")


def _below(prefix: str, given: Mapping[str, str]) -> dict[str, str]:
    return {
        name.removeprefix(prefix): value for name, value in given.items() if name.startswith(prefix)
    }


def _contexts(given: Mapping[str, str]) -> dict[str, dict[str, str]]:
    """Named contexts by the prefix of their kind; git repositories have none."""
    found: dict[str, dict[str, str]] = {_IMAGE: {}, _SESSION_FILES: {}, _INPUT: {}, "": {}}
    for name, value in _below(_CONTEXT, given).items():
        prefix = next(prefix for prefix in found if value.startswith(prefix))
        if "::" in name:
            raise NotImplementedHereError(
                f"platform-specific build contexts ({name}) are not available"
            )
        if not prefix and git_source(value) is None:
            raise NotImplementedHereError(
                f"the build context {name}={value} is not available",
                hint="use a directory, a git repository, docker-image://NAME or target:NAME",
            )
        found[prefix][name] = value.removeprefix(prefix)
    return found


def _cache_imports(given: Mapping[str, str]) -> list[Exporter]:
    found: list[Exporter] = [
        ("registry", {"ref": name}) for name in given.get("cache-from", "").split(",") if name
    ]
    try:
        for source in json.loads(given.get("cache-imports") or "null") or ():
            kind = str(source["Type"])
            found.append((kind, {"ref": str(source["Attrs"]["ref"])} if kind == "registry" else {}))
    except (ValueError, KeyError, TypeError, RecursionError):
        raise InvalidInputError("invalid cache-imports: not a list of sources") from None
    return found


def _number(given: Mapping[str, str], name: str) -> int:
    found = digits(given.get(name, "") or "0")
    if found is None:
        raise InvalidInputError(f"invalid {name} {given[name]!r}")
    return found


def _ulimits(given: Mapping[str, str]) -> tuple[Ulimit, ...]:
    """``nofile=1024:2048,nproc=…``; -1 is unlimited."""
    found = []
    for text in filter(None, given.get("ulimit", "").split(",")):
        name, _, limits = text.partition("=")
        soft, _, hard = limits.partition(":")
        numbers = [-1 if one == "-1" else digits(one) for one in (soft, hard or soft)]
        if not name or None in numbers:
            raise InvalidInputError(f"invalid ulimit {text!r}")
        found.append(Ulimit(name=name, soft=numbers[0] or 0, hard=numbers[1] or 0))
    return tuple(found)
